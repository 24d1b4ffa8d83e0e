"""Reads the code that loads the library from the manual, so that the tests run what it says."""

import re
from pathlib import Path

MANUAL = Path(__file__).parents[3] / "docs/reference/mounts.md"


def _section() -> str:
    return MANUAL.read_text().split("\n## Loading the library\n")[1].split("\n## ")[0]


def code_for(program: str) -> list[str]:
    """Returns the code spans in the table's row for a program."""
    rows = [line.split("|") for line in _section().splitlines() if line.startswith("|")]
    found = [row[2] for row in rows if program in row[1]]
    assert len(found) == 1, f"{MANUAL} has {len(found)} rows for {program}"
    return re.findall("`(.+?)`", found[0])


def python_code(connect: str) -> str:
    """Returns the line for Python's `sqlite3`, with another function that opens a connection."""
    [line] = re.findall("```python\n(.+)\n```", _section())
    return line.replace("sqlite3.connect", connect)
