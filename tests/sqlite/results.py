"""Reads the reports of driver.tcl, and compares two runs of a test file."""

from collections import Counter
from dataclasses import dataclass
from pathlib import Path

# The driver's name for an error between two tests, which the number of its line follows.
LINE_ERROR = "line-"


@dataclass(frozen=True)
class Run:
    # The names of all tests that began. A repeated name has a suffix, such as "#2".
    tests: set[str]
    # The results of the tests that failed, and the errors between tests. Some tests also fail on a
    # plain file, for example because they assume another page size or journal mode.
    failures: dict[str, str]
    is_complete: bool


@dataclass(frozen=True)
class Difference:
    """A test's results on both sides. None means that the test passed."""

    test: str
    plain: str | None
    mounted: str | None

    def __str__(self) -> str:
        def describe(result: str | None) -> str:
            return "passes" if result is None else f"returns {result[:200]!r}"

        return f"{self.test}: file {describe(self.plain)}, mount {describe(self.mounted)}"


def read_run(log: Path) -> Run:
    occurrences: Counter[str] = Counter()
    tests = set()
    failures = {}
    is_complete = False
    current = "start"
    for line in log.read_text(errors="replace").split("\n"):
        match line.split("\t"):
            case ["@@", "test", name]:
                occurrences[name] += 1
                current = name if occurrences[name] == 1 else f"{name}#{occurrences[name]}"
                if not name.startswith(LINE_ERROR):
                    tests.add(current)
            case ["@@", "fail", result]:
                failures[current] = result
            case ["@@", "end"]:
                is_complete = True
    return Run(tests, failures, is_complete)


def find_differences(plain: Run, mounted: Run) -> list[Difference]:
    """Omits the tests that the mount didn't reach, because the error before them is reported."""
    not_reached = plain.tests - mounted.tests
    differences = [
        Difference(test, plain.failures.get(test), mounted.failures.get(test))
        for test in mounted.failures | plain.failures
        if test not in not_reached
    ]
    return [it for it in differences if it.plain != it.mounted]
