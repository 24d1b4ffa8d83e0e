"""Runs SQLite's Tcl tests on a plain file and on a mount, and reports the differences."""

import time
from dataclasses import dataclass, field
from pathlib import Path

from build import Sqlite
from lists import TestList
from nodes import REQUEST_ERRORS, Failure
from results import Run, find_differences, read_run
from workspaces import Access, Workspace, Workspaces

DRIVER = Path(__file__).with_name("driver.tcl")


@dataclass
class Totals:
    files: int = 0
    skipped_files: int = 0
    tests: int = 0
    not_reached: int = 0
    commits: int = 0
    explained: int = 0
    problems: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return (
            f"{self.files} files ({self.skipped_files} more skipped), {self.tests} tests"
            f" ({self.not_reached} more not reached), {self.commits} commits,"
            f" {self.explained} explained differences, {len(self.problems)} unexplained"
        )


@dataclass
class TclTests:
    sqlite: Sqlite
    workspaces: Workspaces
    test_list: TestList
    logs: Path
    timeout: float
    totals: Totals = field(default_factory=Totals)

    def run(self, files: list[Path]) -> Totals:
        for file in files:
            try:
                self._compare(file)
            except REQUEST_ERRORS as error:
                self._report_problem(file, str(error))
        if not self.totals.commits:
            self.totals.problems.append("no commit has passed through the mount")
        return self.totals

    def _compare(self, file: Path) -> None:
        plain = self._run_plain(file)
        if plain is None:
            return
        began = time.monotonic()
        with self.workspaces.mounted(self.logs / f"{file.stem}.nodes.log") as workspace:
            mounted = self._run_driver(workspace, file, "mount")
            commits = workspace.count_commits()
        seconds = time.monotonic() - began

        differences = find_differences(plain, mounted)
        tests = len(plain.tests & mounted.tests)
        print(
            f"{file.stem}: {tests} tests, {len(differences)} differ, {commits} commits,"
            f" {seconds:.1f} s"
        )
        self.totals.files += 1
        self.totals.tests += tests
        self.totals.not_reached += len(plain.tests - mounted.tests)
        self.totals.commits += commits

        explained = self.test_list.explained.get(file.stem, set())
        for difference in differences:
            if difference.test in explained:
                self.totals.explained += 1
            else:
                self._report_problem(file, str(difference))
        # This isn't a failure, because some results depend on timing or on the nodes' flags.
        if obsolete := explained - {difference.test for difference in differences}:
            print(f"  listed, but no longer different: {' '.join(sorted(obsolete))}")

    def _run_plain(self, file: Path) -> Run | None:
        """Returns None for a file that gives nothing to compare, unless the list requires it."""
        try:
            with self.workspaces.plain() as workspace:
                run = self._run_driver(workspace, file, "file")
            if not run.tests:
                raise Failure("no test applies to this build of SQLite")
        except Failure as error:
            if file.stem in self.test_list.files:
                raise
            print(f"{file.stem}: skipped: {error}")
            self.totals.skipped_files += 1
            return None
        return run

    def _run_driver(self, workspace: Workspace, file: Path, side: str) -> Run:
        log = self.logs / f"{file.stem}.{side}.log"
        code = workspace.run(
            [str(self.sqlite.testfixture), str(DRIVER)],
            log,
            self.timeout,
            SUITE_FILE=str(file),
            SUITE_HARNESS=str(self.sqlite.source / "test"),
            # Most applications set that mode. With FUSE, the database has it from the start.
            SUITE_SET_WAL="1" if self.workspaces.access is Access.LIBRARY else "0",
        )
        if code is None:
            raise Failure(f"the run on the {side} timed out after {self.timeout:.0f} s")
        run = read_run(log)
        # A positive code only says that some test has failed.
        if code < 0 or not run.is_complete:
            raise Failure(f"the run on the {side} ended abnormally, with code {code}")
        return run

    def _report_problem(self, file: Path, text: str) -> None:
        problem = f"{file.stem}: {text}"
        print(f"  UNEXPLAINED {problem}")
        self.totals.problems.append(problem)
