"""The applications of migrations.py. Each takes a database's path, and prints its result as JSON.

With a script as its second argument, it runs that script. Otherwise it reads and writes until its
standard input is closed.
"""

import json
import os
import sqlite3
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from nodes import peak_mib


def connect(path: str) -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(path, isolation_level=None, timeout=3600))


def migrate(path: str, script: str) -> dict[str, float]:
    with connect(path) as database:
        # Debian's default is the harder case, because DROP TABLE overwrites all its pages.
        database.execute("PRAGMA secure_delete = ON")
        started = time.monotonic()
        database.executescript(script)
        seconds = time.monotonic() - started
    return {"seconds": seconds, "memory": peak_mib(os.getpid()), "parent": peak_mib(os.getppid())}


def repeat(path: str, sql: str, rows: list[tuple[int]], is_done: threading.Event) -> list[float]:
    """Runs a statement ten times per second, and returns the duration of each run."""
    durations: list[float] = []
    with connect(path) as database:
        while not durations or not is_done.wait(0.1):
            started = time.monotonic()
            found = database.execute(sql).fetchall()
            durations.append(time.monotonic() - started)
            if found != rows:
                raise ValueError(f"{sql} returned {found}")
    return durations


def read_and_write(path: str) -> dict[str, float]:
    is_done = threading.Event()
    with ThreadPoolExecutor() as threads:
        query = "SELECT length(body) FROM big WHERE id = (SELECT 1 + abs(random() % 900))"
        reads = threads.submit(repeat, path, query, [(1000,)], is_done)
        writes = threads.submit(repeat, path, "INSERT INTO writes VALUES (1)", [], is_done)
        sys.stdin.read()
        is_done.set()
    waits = writes.result()
    return {"read": max(reads.result()), "write": max(waits), "writes": len(waits)}


if __name__ == "__main__":
    print(json.dumps(migrate(*sys.argv[1:]) if sys.argv[2:] else read_and_write(sys.argv[1])))
