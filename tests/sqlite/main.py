"""Runs SQLite's own tests on a plain file and on a mount, and fails on an unexplained difference.

By default, it runs the files that library.toml and fuse.toml list, and mptest, each with the
library and with FUSE. Each file gets an empty cluster. A TMPDIR in memory makes the run faster.

The lists belong to SQLite 3.40.1, so the suite fails if the distribution has another version. They
explain only the listed files, so review the other differences that --all reports.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import mptest
import tcl_tests
from build import Sqlite, build_sqlite
from clusters import Cluster
from lists import find_test_files, read_list
from nodes import Failure
from workspaces import Access, Workspaces

MPTEST = "mptest"

Totals = tcl_tests.Totals | mptest.Totals


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask sqlite", description=__doc__)
    parser.add_argument("--program", type=Path, required=True, help="the sqlrep binary")
    parser.add_argument("--cache", type=Path, required=True, help="directory for SQLite and logs")
    parser.add_argument(
        "--only", type=Access, choices=list(Access), help="use only the library, or only FUSE"
    )
    parser.add_argument("--follower", action="store_true", help="run on a follower of three nodes")
    parser.add_argument(
        "--node-flag",
        action="append",
        default=[],
        metavar="FLAG",
        help="a flag for the nodes, as in --node-flag=--mount-commits=separate; may be repeated",
    )
    parser.add_argument(
        "--timeout", type=float, default=300, metavar="SECONDS", help="limit for one run of a file"
    )
    selection = parser.add_mutually_exclusive_group()
    selection.add_argument(
        "--all",
        action="store_true",
        help="also run the files that aren't listed, whose differences have no explanations",
    )
    selection.add_argument(
        "names", nargs="*", default=[], metavar="NAME", help=f"a file without .test, or {MPTEST}"
    )
    return parser.parse_args()


def run_parts(
    options: argparse.Namespace, sqlite: Sqlite, workspaces: Workspaces, logs: Path
) -> Iterator[tuple[str, Totals]]:
    """Runs the selected tests with one way of access, and yields the totals of each part."""
    test_list = read_list(workspaces.access)
    available = find_test_files(sqlite.source)
    names = options.names or [*(available if options.all else test_list.files), MPTEST]
    if unknown := set(names) - {*available, MPTEST}:
        raise Failure(f"unknown or excluded test files: {' '.join(sorted(unknown))}")

    if files := [available[name] for name in names if name != MPTEST]:
        tests = tcl_tests.TclTests(sqlite, workspaces, test_list, logs, options.timeout)
        yield "Tcl tests", tests.run(files)
    if MPTEST in names:
        yield MPTEST, mptest.run_mptest(sqlite, workspaces, logs, options.timeout)


def run_suite(options: argparse.Namespace, scratch: Path) -> None:
    cache = options.cache.resolve()
    sqlite = build_sqlite(cache)
    size = 3 if options.follower else 1
    cluster = Cluster(options.program.resolve(strict=True), scratch, size, options.node_flag)

    summary = []
    has_failed = False
    for access in [options.only] if options.only else list(Access):
        print(f"== {access}")
        logs = cache / "logs" / access
        if logs.exists():
            shutil.rmtree(logs)
        logs.mkdir(parents=True)
        began = time.monotonic()
        for part, totals in run_parts(options, sqlite, Workspaces(access, cluster, scratch), logs):
            summary.append(f"{access}, {part}: {totals}, {time.monotonic() - began:.0f} s")
            summary += [f"  {problem}" for problem in totals.problems]
            has_failed |= bool(totals.problems)
            began = time.monotonic()

    print("== totals", *summary, sep="\n")
    if has_failed:
        raise Failure(f"a mount has unexplained results; see the logs in {cache / 'logs'}")


def main() -> None:
    options = parse_options()
    # The caller's settings must neither reach these nodes nor direct a load to another cluster.
    for name in [name for name in os.environ if name.startswith("SQLREP_")]:
        del os.environ[name]
    # Unwinding stops the nodes and removes the FUSE mount.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with tempfile.TemporaryDirectory(prefix="sqlite-") as scratch:
            run_suite(options, Path(scratch).resolve())
    except Failure as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
