"""What the tests of the platforms share. Their nodes are those of the endurance tests."""

import argparse
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "endurance"))

from nodes import Client, Failure, Node, cluster, wait_until
from sizes import expect

__all__ = ["Client", "Failure", "Node", "cluster", "expect"]

# Enough for an unoptimized binary under emulation, on a busy machine.
DEADLINE_SECONDS = 300
SMALL_LOG = "--log-segment-size=1MiB"


def parse_paths(description: str | None, **helps: str) -> list[Path]:
    """Returns the script's arguments as absolute paths."""
    parser = argparse.ArgumentParser(description=description)
    for name, text in helps.items():
        parser.add_argument(name, type=Path, help=text)
    arguments = parser.parse_args()
    return [getattr(arguments, name).resolve(strict=True) for name in helps]


@contextmanager
def scenario(name: str) -> Iterator[Path]:
    """Provides a temporary directory, and prints the end of each log in it after a failure."""
    # On macOS, TMPDIR leaves little room in the path of a socket.
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        try:
            yield Path(directory)
        except Exception:
            for log in sorted(Path(directory).rglob("log")):
                if log.is_file():
                    print(f"== {log}", *log.read_text().splitlines()[-40:], sep="\n")
            raise
    print(f"{name}: ok", flush=True)


def until(what: str, condition: Callable[[], object]) -> None:
    wait_until(what, condition, DEADLINE_SECONDS)


def until_ready(*nodes: Node) -> None:
    until("the nodes to be ready", lambda: [node.get("/readyz?sync") for node in nodes])


def output(*words: object) -> list[str]:
    """Runs a command, and returns the lines that it prints."""
    command = list(map(str, words))
    done = subprocess.run(
        command, check=False, capture_output=True, text=True, timeout=DEADLINE_SECONDS
    )
    if done.returncode:
        raise Failure(f"{command} exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout.splitlines()


def file_rows(path: Path, sql: str) -> list[list[object]]:
    """Queries an ordinary database with Python's SQLite."""
    with closing(sqlite3.connect(path)) as db:
        return [list(row) for row in db.execute(sql)]
