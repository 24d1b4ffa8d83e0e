#!/usr/bin/env python3
"""Measures the operations whose cost depends on the size of the database, while a client writes.

Fails if an operation fails, a write is lost or doubled, or a node exceeds --memory.

It needs nine times the database's size in TMPDIR.
"""

import argparse
import os
import shutil
import sqlite3
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from nodes import MIB, REQUEST_ERRORS, Client, Failure, Node, cluster, wait_until

SUMMARY = "SELECT count(*), sum(k) FROM big"
WRITES = "SELECT count(*), count(DISTINCT n) FROM writes"


def create_source(path: Path, mib: int) -> list[int]:
    """Writes rows that can't be compressed, four to a page, and returns their summary."""
    with closing(sqlite3.connect(path)) as database:
        database.executescript(f"""
            PRAGMA journal_mode = OFF;
            CREATE TABLE writes (n);
            CREATE TABLE big (id INTEGER PRIMARY KEY, k INTEGER, body BLOB);
            WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {mib * 1024})
            INSERT INTO big SELECT i, abs(random() % 1000000000), randomblob(1000) FROM n;
        """)
        return list(database.execute(SUMMARY).fetchone())


class Writer(threading.Thread):
    """Inserts 20 rows per second, and retries each with its key on the next node."""

    def __init__(self, nodes: list[Node]) -> None:
        super().__init__(daemon=True)
        self.clients = [Client(node.port) for node in nodes]
        self.acknowledged = 0
        self.longest_wait = 0.0
        self.is_done = threading.Event()

    def run(self) -> None:
        while not self.is_done.wait(0.05):
            started, number = time.monotonic(), self.acknowledged
            while True:
                try:
                    self.clients[0].sql(["INSERT INTO writes VALUES (?)", number], key=f"w{number}")
                    break
                except REQUEST_ERRORS:
                    self.clients.append(self.clients.pop(0))
                    time.sleep(0.05)
            self.longest_wait = max(self.longest_wait, time.monotonic() - started)
            self.acknowledged += 1

    def take_longest_wait(self) -> float:
        count = self.acknowledged
        wait_until("a write", lambda: self.acknowledged > count, 600)
        longest, self.longest_wait = self.longest_wait, 0
        return longest


def disk_mib(directory: Path) -> int:
    blocks = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            # The node deletes files meanwhile.
            with suppress(FileNotFoundError):
                blocks += os.stat(f"{parent}/{name}").st_blocks
    return blocks * 512 // MIB


class Report:
    """Prints a row for each operation."""

    def __init__(self) -> None:
        self.memory_mib = 0
        print("| Operation | Time | Longest write | Memory of a node | Disk of a node |")

    @contextmanager
    def measure(self, name: str, nodes: list[Node], writer: Writer | None) -> Iterator[None]:
        memory, disk, is_done = [0], [0], threading.Event()

        def sample() -> None:
            while not is_done.wait(0.25):
                memory.extend(node.resident_mib() for node in nodes)
                disk.extend(disk_mib(node.home) for node in nodes)

        threading.Thread(target=sample, daemon=True).start()
        started = time.monotonic()
        yield
        seconds = time.monotonic() - started
        wait = f"{writer.take_longest_wait():.1f} s" if writer else ""
        is_done.set()
        self.memory_mib = max(self.memory_mib, *memory)
        cells = f"{seconds:.1f} s | {wait} | {max(memory)} MiB | {max(disk) / 1024:.1f} GiB"
        print(f"| {name} | {cells} |", flush=True)


def expect(actual: object, expected: object) -> None:
    if actual != expected:
        raise Failure(f"expected {expected}, but found {actual}")


def check_and_delete(path: Path, summary: list[int]) -> None:
    with closing(sqlite3.connect(path)) as database:
        expect(list(database.execute(f"{SUMMARY} NOT INDEXED").fetchone()), summary)
    path.unlink()


def operate(nodes: list[Node], files: Path, summary: list[int], report: Report) -> object:
    """Runs the operations of a live cluster, and returns the summary of the client's writes."""
    for node in nodes:
        node.wait_until_ready()
    nodes[0].sql("CREATE TABLE writes (n)")
    writer = Writer(nodes)
    writer.start()
    with report.measure("`sqlrep load`", nodes, writer):
        nodes[0].run("load", files / "source.db")
    (files / "source.db").unlink()
    # The load has replaced the earlier writes.
    first = writer.acknowledged

    with report.measure("Restart of a killed leader", nodes, writer):
        node = next(node for node in nodes if node.is_leader())
        node.kill()
        node.start()
        node.wait_until_ready()
    node = next(node for node in nodes if not node.is_leader())
    node.kill()
    shutil.rmtree(node.home / "data")
    with report.measure("Replacement of a node", nodes, writer):
        node.start()
        node.wait_until_ready()
    with report.measure("CREATE INDEX", nodes, writer):
        node.sql("CREATE INDEX big_by_k ON big (k)", options="timeout=600s")
    with report.measure("`sqlrep backup`", nodes, writer):
        node.run("backup", files / "export.db")
    check_and_delete(files / "export.db", summary)

    backed_up = "durable=backup&timeout=600s"
    with report.measure("First upload of `--backup`", nodes, writer):
        for node in sorted(nodes, key=Node.is_leader):
            node.stop()
            node.flags.append(f"--backup={files}/backup")
            node.start()
            node.wait_until_ready()
        node.sql("CREATE TABLE first_upload (v)", options=backed_up)
    restored = node.home.parent / "restored.db"
    with report.measure("`sqlrep restore`", nodes, writer):
        subprocess.run([node.program, "restore", "-o", restored, files / "backup"], check=True)
    check_and_delete(restored, summary)

    writer.is_done.set()
    writer.join()
    expect(node.sql(f"{WRITES} WHERE n >= {first}"), [[writer.acknowledged - first] * 2])
    node.sql("CREATE TABLE last_upload (v)", options=backed_up)
    node.run("check", "--cluster")
    return node.sql(WRITES)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="a release build of sqlrep")
    parser.add_argument("--mib", type=int, default=1024, help="the size of the database")
    parser.add_argument("--memory-mib", type=int, default=512, help="--memory of each node")
    parser.add_argument("--mode", default="page")
    parser.add_argument("--files", help="a directory for the source, the export and the backup")
    arguments = parser.parse_args()
    program = arguments.program.resolve()
    flags = [f"--memory={arguments.memory_mib}MiB", f"--mode={arguments.mode}"]
    directory = Path(tempfile.mkdtemp(prefix="sqlrep-sizes-"))
    files = Path(tempfile.mkdtemp(dir=arguments.files or directory)).resolve()
    print(f"A failed run leaves its files in {directory} and {files}.")

    summary, report = create_source(files / "source.db", arguments.mib), Report()
    with cluster(program, directory / "first", flags) as nodes:
        writes = operate(nodes, files, summary, report)
        warnings = [line for node in nodes for line in node.warnings()]
    for node in nodes:
        shutil.rmtree(node.home / "data")
    flags.append(f"--restore-from={files}/backup")
    with cluster(program, directory / "restored", flags) as nodes:
        with report.measure("New cluster with `--restore-from`", nodes, None):
            for node in nodes:
                node.wait_until_ready()
        for node in nodes:
            expect(node.sql(SUMMARY, options="level=none"), [summary])
            expect(node.sql(WRITES, options="level=none"), writes)
            warnings += node.warnings()
    print("Warnings:", *warnings, sep="\n")
    if report.memory_mib > arguments.memory_mib:
        raise Failure(f"a node used {report.memory_mib} MiB")
    shutil.rmtree(files)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
