"""Runs mptest, SQLite's test of several processes that write to one database."""

import re
from dataclasses import dataclass, field
from pathlib import Path

from build import Sqlite
from nodes import REQUEST_ERRORS, Failure
from workspaces import Workspaces

# The other scripts simulate crashes, or change the page size.
SCRIPT = "mptest/multiwrite01.test"
JOURNAL_MODES = ["DELETE", "WAL", "PERSIST", "TRUNCATE"]


@dataclass
class Totals:
    checks: int = 0
    commits: int = 0
    problems: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return (
            f"{len(JOURNAL_MODES)} journal modes, {self.checks} checks, {self.commits} commits,"
            f" {len(self.problems)} failed runs"
        )


def run_mptest(sqlite: Sqlite, workspaces: Workspaces, logs: Path, timeout: float) -> Totals:
    """The script has its own expected results, so it needs no run on a plain file."""
    totals = Totals()
    command = [str(sqlite.mptester), "test.db", str(sqlite.source / SCRIPT), "--repeat", "2"]
    for mode in JOURNAL_MODES:
        log = logs / f"mptest-{mode}.mount.log"
        try:
            with workspaces.mounted(logs / f"mptest-{mode}.nodes.log") as workspace:
                code = workspace.run([*command, "--journalmode", mode], log, timeout)
                commits = workspace.count_commits()
            checks = count_passed_checks(code, log)
            if not commits:
                raise Failure("no commit has passed through the mount")
        except REQUEST_ERRORS as error:
            print(f"mptest {mode}: FAILED: {error}")
            totals.problems.append(f"{mode}: {error}")
        else:
            print(f"mptest {mode}: {checks} checks, {commits} commits")
            totals.checks += checks
            totals.commits += commits
    return totals


def count_passed_checks(code: int | None, log: Path) -> int:
    """Fails unless all checks have passed."""
    if code is None:
        raise Failure("mptester timed out")
    summary = re.search(r"(\d+) errors out of (\d+) tests", log.read_text(errors="replace"))
    if summary is None:
        raise Failure(f"mptester exited with {code}, and printed no summary")
    if code or int(summary[1]):
        raise Failure(f"mptester exited with {code}, and reported {summary[0]}")
    return int(summary[2])
