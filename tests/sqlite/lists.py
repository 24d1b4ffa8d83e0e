"""Selects test files, and reads the lists of explained differences."""

import re
import tomllib
from dataclasses import dataclass
from pathlib import Path

from workspaces import Access

TEST_DIRECTORIES = ["test", "ext/fts5/test", "ext/rtree", "ext/session"]

# Patterns for the names of the files that never run.
EXCLUDED = [
    # Fuzzing, damaged files, crashes, injected faults and security features
    r"fuzz|corrupt|crash|malloc|fault|err$|err\d|oom|diskfull|cksumvfs|userauth|secur",
    # These repeat their tests with failing allocations.
    r"^(e_fts3|fts3cov|fts3snippet)$",
    # Benchmarks and huge files
    r"speed|soak|perf|^big(file|mmap|sort)",
    # Other programs, platforms and VFSes
    r"^(analyzer|async|loadext|multiplex|quota|recover|server|shell|sqldiff|sqllog|win32|zipfile)",
    # Files that only run other files
    r"^(all|extraquick|fts3|fts5|full|memleak|permutations|quick|rbu|rtree|session|veryquick)$",
    # It waits forever for a journal file.
    r"^lock4$",
    # These don't finish within minutes even on a plain file.
    r"^incrvacuum2?$",
]


@dataclass(frozen=True)
class TestList:
    # The files that run by default.
    files: list[str]
    # For each file, the tests whose results may differ.
    explained: dict[str, set[str]]


def read_list(access: Access) -> TestList:
    path = Path(__file__).with_name(f"{access}.toml")
    contents = tomllib.loads(path.read_text())
    explained: dict[str, set[str]] = {}
    for group in contents["differences"]:
        for file, tests in group["tests"].items():
            explained.setdefault(file, set()).update(tests.split())
    return TestList(contents["files"].split(), explained)


def find_test_files(source: Path) -> dict[str, Path]:
    """Returns all files that may run, by their names without the extension."""
    return {
        path.stem: path
        for directory in TEST_DIRECTORIES
        for path in sorted((source / directory).glob("*.test"))
        if not is_excluded(path)
    }


def is_excluded(path: Path) -> bool:
    simulates_crashes = b"crashsql" in path.read_bytes()
    return simulates_crashes or any(re.search(pattern, path.stem) for pattern in EXCLUDED)
