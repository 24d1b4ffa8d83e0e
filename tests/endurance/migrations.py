#!/usr/bin/env python3
"""Measures an application's migrations on a follower's mount, next to those of a plain file.

Another client reads and writes on the other follower. The run fails if a statement fails, a row
differs from the source, a write is lost or doubled, or a node exceeds --memory.

It needs FUSE, and up to 35 times the database's size in TMPDIR.
"""

import argparse
import json
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
import zlib
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from nodes import MIB, Failure, Node, cluster, peak_mib
from sizes import create_source, disk_mib, expect

CLIENT = [sys.executable, "-B", str(Path(__file__).with_name("migration_client.py"))]
INDEX = "CREATE INDEX big_by_k ON big (k)"
OPERATIONS = {
    "CREATE INDEX": INDEX,
    "Rebuild of a table": f"""
        BEGIN IMMEDIATE;
        CREATE TABLE new (id INTEGER PRIMARY KEY, k INTEGER NOT NULL, body BLOB);
        INSERT INTO new SELECT id, k, body FROM big;
        DROP TABLE big;
        ALTER TABLE new RENAME TO big;
        {INDEX};
        COMMIT
    """,
    "VACUUM": "VACUUM",
}


def create_database(path: Path, mib: int) -> None:
    """Creates a database in WAL mode, 95% of which is the table that is migrated."""
    create_source(path, mib * 95 // 100)
    rows = (mib * MIB - path.stat().st_size) // 1024
    with closing(sqlite3.connect(path)) as database:
        database.execute("CREATE TABLE other AS SELECT * FROM big LIMIT ?", [rows])
        database.execute("PRAGMA journal_mode = WAL")


def checksum(path: Path) -> int:
    total = 0
    with closing(sqlite3.connect(path)) as database:
        for number, k, body in database.execute("SELECT * FROM big UNION ALL SELECT * FROM other"):
            total = zlib.crc32(b"%d %d %b" % (number, k, body), total)
    return total


def verify(path: Path, rows: int, writes: int) -> None:
    expect(checksum(path), rows)
    with closing(sqlite3.connect(path)) as database:
        for sql, value in {
            "PRAGMA integrity_check": "ok",
            "PRAGMA freelist_count": 0,
            "SELECT name FROM pragma_index_list('big')": "big_by_k",
            "SELECT name FROM pragma_table_info('big') WHERE \"notnull\"": "k",
            "SELECT count(*) FROM writes": writes,
        }.items():
            expect(database.execute(sql).fetchall(), [(value,)])
    path.unlink()


def migrate(application: list[str], neighbor: list[str], script: str) -> Any:
    """Runs a script next to the other client, and returns the results of both."""
    with subprocess.Popen(neighbor, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        try:
            result = json.loads(subprocess.check_output([*application, script]))
        finally:
            output, _ = other.communicate()
    expect(other.returncode, 0)
    return result | json.loads(output)


@dataclass
class Peaks:
    """The highest values of any node, in MiB."""

    memory: int = 0
    added_disk: int = 0


@contextmanager
def watch(nodes: list[Node]) -> Iterator[Peaks]:
    peaks, is_done = Peaks(), threading.Event()
    before = {node: disk_mib(node.home / "data") for node in nodes}
    processes = [node.process.pid for node in nodes if node.process]
    for process in processes:
        # This resets the peak of the resident memory.
        Path(f"/proc/{process}/clear_refs").write_text("5")

    def sample() -> None:
        while not is_done.wait(0.25):
            added = (disk_mib(node.home / "data") - before[node] for node in nodes)
            peaks.added_disk = max(peaks.added_disk, *added)

    threading.Thread(target=sample, daemon=True).start()
    yield peaks
    for node in nodes:
        node.wait_until_ready()
    is_done.set()
    peaks.memory = max(map(peak_mib, processes))


class Run:
    def __init__(self, directory: Path, mib: int) -> None:
        self.source, self.copy = directory / "source.db", directory / "copy.db"
        create_database(self.source, mib)
        self.rows = checksum(self.source)
        self.plain: dict[str, Any] = {}
        self.memory_mib = 0

    def measure_file(self) -> None:
        shutil.copy(self.source, self.copy)
        client = [*CLIENT, str(self.copy)]
        self.plain = {name: migrate(client, client, script) for name, script in OPERATIONS.items()}
        verify(self.copy, self.rows, sum(result["writes"] for result in self.plain.values()))

    def report(self, name: str, access: str, result: Any, peaks: Peaks) -> None:
        self.memory_mib = max(self.memory_mib, peaks.memory)
        plain = self.plain.get(name, {})
        times = [result["seconds"], plain.get("seconds"), result.get("read"), result.get("write")]
        daemon = result["parent"] if access == "fuse" else None
        sizes = [peaks.memory, result["memory"], plain.get("memory"), daemon, peaks.added_disk]
        cells = ["" if value is None else f"{value:.1f} s" for value in times]
        cells += ["" if value is None else f"{value} MiB" for value in sizes]
        print(f"| {name} | {access} | {' | '.join(cells)} |", flush=True)

    def measure_mount(self, nodes: list[Node], access: str) -> None:
        for node in nodes:
            node.wait_until_ready()
        own, other, leader = sorted(nodes, key=Node.is_leader)
        program, marker = str(own.program), str(own.home / "db")
        preloaded = [program, "run", "--", *CLIENT]
        if access == "fuse":
            path = str(shutil.copy(self.source, own.home / "app.db"))
            application = [program, "mount", marker, path, "--", *CLIENT, path]
            with watch(nodes) as peaks:
                started = time.monotonic()
                result = json.loads(subprocess.check_output([*application, "SELECT 1"]))
                result["seconds"] = time.monotonic() - started
            self.report("Moving in", access, result, peaks)
        else:
            application = [*preloaded, marker]
            leader.run("load", self.source)
            for node in nodes:
                node.wait_until_ready()
        writes = 0
        for name, script in OPERATIONS.items():
            with watch(nodes) as peaks:
                result = migrate(application, [*preloaded, str(other.home / "db")], script)
            self.report(name, access, result, peaks)
            if own.is_leader():
                print("The application's node has become the leader.")
            writes += result["writes"]
        other.run("backup", self.copy)
        verify(self.copy, self.rows, writes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="a release build of sqlrep")
    parser.add_argument("--mib", type=int, default=1024, help="the size of the database")
    parser.add_argument("--memory-mib", type=int, default=512, help="--memory of each node")
    parser.add_argument("--access", choices=["library", "fuse"], help="default: both")
    parser.add_argument("--flag", action="append", default=[], help="another flag for the nodes")
    arguments = parser.parse_args()
    if arguments.mib < 2:
        parser.error("--mib must be at least 2")
    flags = [f"--memory={arguments.memory_mib}MiB", "--mount=db", *arguments.flag]
    directory = Path(tempfile.mkdtemp(prefix="sqlrep-migrations-"))
    print(f"A failed run leaves its files in {directory}.")

    run, warnings = Run(directory, arguments.mib), []
    run.measure_file()
    print(
        "| Operation | Access | Time | On a file | Longest read | Longest write | Memory of a node "
        "| Of the application | On a file | Of the daemon | Added disk of a node |"
    )
    for access in [arguments.access] if arguments.access else ["library", "fuse"]:
        with cluster(arguments.program.resolve(), directory / access, flags) as nodes:
            run.measure_mount(nodes, access)
            warnings += [line for node in nodes for line in node.warnings()]
        shutil.rmtree(directory / access)
    print("Warnings:", *warnings, sep="\n")
    if run.memory_mib > arguments.memory_mib:
        raise Failure(f"a node used {run.memory_mib} MiB")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
