"""Runs each migration on an ordinary file and on sqlrep, and compares the resulting databases.

`cargo xtask migrations` runs a copy of this directory that also contains the installed tools.
"""

import argparse
import difflib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import database
from cases import CASES, HERE, Case
from database import Failure


@dataclass(frozen=True)
class Target:
    """A way for a tool to reach a cluster."""

    mode: str
    access: str
    address: str
    # The URL or the path that the tool opens, and the command under which the tool runs.
    location: str
    wrapper: Sequence[str] = ()


def run(command: Sequence[str], directory: Path) -> None:
    result = subprocess.run(
        command,
        cwd=directory,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
        check=False,
    )
    if result.returncode != 0:
        raise Failure(f"{' '.join(command)} exited with {result.returncode}:\n{result.stdout}")


def expect_same(what: str, expected: list[str], found: list[str]) -> None:
    if expected != found:
        lines = difflib.unified_diff(expected, found, "expected", "found", n=0, lineterm="")
        raise Failure("\n".join([what, *lines]))


def migrate_file(case: Case, project: Path) -> None:
    """Creates `before.db` and `expected.db`, and checks that the migration is a valid test."""
    before, after = project / "before.db", project / "expected.db"
    for name, text in case.files.items():
        (project / name).write_text(text)
    if case.create:
        run([*case.create, str(before)], project)
    else:
        database.create(before)
    database.populate(before)
    shutil.copy(before, after)
    run([*case.command, str(after)], project)
    for parent, word in zip(database.PARENTS, case.words, strict=True):
        old, new = (database.definition(path, parent) for path in (before, after))
        if (word in old) == (word in new):
            raise Failure(f"the migration neither added nor removed {word!r}: {new}")
    expect_same("the file lost rows", database.kept_rows(before), database.kept_rows(after))


def migrate_cluster(case: Case, project: Path, target: Target) -> None:
    found = project / f"{target.mode}-{target.access}.db"
    database.upload(project / "before.db", target.address)
    run([*target.wrapper, *case.command, target.location], project)
    database.download(target.address, found)
    expected = database.dump(project / "expected.db")
    expect_same("the database differs from the file", expected, database.dump(found))


def test(case: Case, targets: list[Target]) -> list[bool]:
    """Returns whether the case passed on each of its targets."""
    passed = []
    with tempfile.TemporaryDirectory(dir=HERE) as directory:
        try:
            migrate_file(case, Path(directory))
        except Failure as failure:
            print(f"  {case.name}, on a file: FAILED: {failure}", flush=True)
            return [False]
        for target in (target for target in targets if target.access in case.access):
            try:
                migrate_cluster(case, Path(directory), target)
                outcome = "ok"
            except Failure as failure:
                outcome = f"FAILED: {failure}"
            print(f"  {case.name}, {target.access}, --mode={target.mode}: {outcome}", flush=True)
            passed.append(outcome == "ok")
    return passed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", required=True, help="the sqlrep binary")
    parser.add_argument("--statement", required=True, help="address of a node in statement mode")
    parser.add_argument("--page", required=True, help="address of a node in page mode")
    parser.add_argument("--mount", required=True, help="the mount of that node")
    parser.add_argument("tools", nargs="*", help="run the cases whose names start with these")
    options = parser.parse_args()
    prefixes = tuple(tool.lower() for tool in options.tools) or ("",)
    for prefix in prefixes:
        if not any(case.name.lower().startswith(prefix) for case in CASES):
            parser.error(f"no case starts with {prefix!r}")

    # `sqlrep run` extracts the library below this directory instead of the user's cache.
    os.environ["XDG_CACHE_HOME"] = str(HERE / "cache")
    program, mount, fused = options.program, options.mount, str(HERE / "fuse.db")
    targets = [
        Target(mode, scheme, address, f"{scheme}://{address}")
        for mode, address in [("statement", options.statement), ("page", options.page)]
        for scheme in ["http", "ws"]
    ] + [
        Target("page", "library", options.page, mount, [program, "run", "--"]),
        Target("page", "fuse", options.page, fused, [program, "mount", mount, fused, "--"]),
    ]
    cases = [case for case in CASES if case.name.lower().startswith(prefixes)]
    passed = [result for case in cases for result in test(case, targets)]
    print(f"  {sum(passed)} of {len(passed)} runs passed")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
