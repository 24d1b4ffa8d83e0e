#!/usr/bin/env python3
"""Tests an emulated aarch64 node in a cluster with two native nodes, in both modes."""

import json
import shlex
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from harness import (
    DEADLINE_SECONDS,
    SMALL_LOG,
    Client,
    Failure,
    Node,
    expect,
    file_rows,
    output,
    parse_paths,
    scenario,
    until,
    until_ready,
)

QEMU = "qemu-aarch64"
# Where Debian's cross compiler has its C library.
SYSROOT = "/usr/aarch64-linux-gnu"
PATIENT = f"timeout={DEADLINE_SECONDS}s"

SCHEMA = [
    "CREATE TABLE item (id INTEGER PRIMARY KEY, float, math, formatted, date, day, noise)",
    "CREATE INDEX item_float ON item (float)",
    "CREATE VIRTUAL TABLE document USING fts5 (body)",
    "CREATE TABLE result (id, value)",
    "CREATE TABLE note (text, data)",
]
# Results that could depend on the processor: rounding, the formatting of numbers, and the sign of
# `char`. In statement mode, every node computes them.
BATCH_ROWS = 100
BATCH = [
    f"""WITH RECURSIVE n (i) AS (
            SELECT count(*) + 1 FROM item UNION ALL SELECT i + 1 FROM n LIMIT {BATCH_ROWS})
        INSERT INTO item SELECT i, i / 7.0 * 1.1 + 0.3, ln(i) * sin(i) + pow(i, 0.37),
            printf('%!.20g ', 1e-3 / i) || (1e300 / i),
            strftime('%Y-%m-%d %H:%M:%f', 2451545.0 + i * 1.2345678, (i / 9.0) || ' hours'),
            julianday(1e9 + i * 98765.4321, 'unixepoch'), random() FROM n""",
    """INSERT INTO document (rowid, body)
        SELECT id, format('größe%d 語%d', id % 5, id % 13)
            || replace(hex(zeroblob(id % 47)), '00', ' word')
        FROM item WHERE id > (SELECT count(*) FROM document)""",
    "INSERT INTO result SELECT rowid, rank FROM document ('größe1 OR 語2')",
    "INSERT INTO result SELECT NULL, sum(float * math) + avg(day) FROM item",
]
QUERIES = [
    f"SELECT * FROM {table} ORDER BY rowid" for table in ("item", "document_content", "result")
]


def metric(node: Node, name: str) -> float:
    lines = node.get("/metrics").decode().splitlines()
    (value,) = (line.split()[-1] for line in lines if line.startswith(f"sqlrep_{name}"))
    return float(value)


def local_rows(node: Node) -> list[Any]:
    return [node.sql(query, options="level=none") for query in QUERIES]


class MixedCluster:
    def __init__(self, native: Path, foreign: Path, directory: Path, mode: str) -> None:
        # Without binfmt, the kernel can't start the binary by itself.
        emulated = directory / "sqlrep"
        emulated.write_text(f'#!/bin/sh\nexec {QEMU} {shlex.quote(str(foreign))} "$@"\n')
        emulated.chmod(0o755)
        self.directory, self.backup = directory, (directory / "backup").as_uri()
        self.flags = [f"--mode={mode}", "--profile=wide", SMALL_LOG]
        self.natives = [Node(native, directory / name) for name in ("first", "second")]
        self.first, self.arm = self.natives[0], Node(emulated, directory / "arm")
        self.nodes = [*self.natives, self.arm]
        self.rows = 0
        join = ",".join(node.raft_address for node in self.natives)
        for node in self.nodes:
            node.flags = [*self.flags, f"--node-id={node.home.name}", f"--join={join}"]
            node.flags += [f"--backup={self.backup}"]
        for node in self.natives:
            node.flags += ["--bootstrap-expect=2"]
        if mode == "page":
            self.arm.flags += ["--mount=app.db", "--mount-reads=lease"]

    def write(self, node: Node) -> None:
        node.sql(*BATCH, options=f"durable=backup&{PATIENT}")
        self.rows += BATCH_ROWS

    def elect(self, node: Node) -> None:
        def transfer() -> bool:
            if not node.is_leader():
                output(*self.first.command("nodes", "transfer", node.home.name))
            return node.is_leader()

        until(f"{node.home.name} to lead", transfer)
        until_ready(*self.nodes)

    def snapshot_bytes(self) -> float:
        return sum(metric(node, "snapshot_sent_bytes_total") for node in self.natives)

    def verify(self, step: str) -> None:
        """Checks that all nodes have the same bytes, and that no repair has made them so."""

        def compare() -> bool:
            checksums = [n["checksum"] for n in json.loads(self.first.get("/v1/check"))["nodes"]]
            assert len(set(checksums) - {None}) <= 1, f"the checksums differ: {checksums}"
            return len(checksums) == len(self.nodes) and all(checksums)

        until("the checksums of all nodes", compare)
        expected = local_rows(self.first)
        expect(len(expected[0]), self.rows)
        for node in self.nodes:
            expect(local_rows(node), expected)
            for name in ("checksum_mismatches_total", "state_repairs_total"):
                if count := metric(node, name):
                    raise Failure(f"{name} is {count} on {node.home.name}")
        print(f"  the emulated node {step}", flush=True)

    def prepare(self) -> None:
        """Leaves the native nodes with data that is no longer in their logs."""
        for node in self.natives:
            node.flags.append("--log-retention-entries=1")
            node.start()
        until_ready(*self.natives)
        self.first.sql(*SCHEMA)
        self.write(self.first)

        def purge(node: Node) -> bool:
            node.sql("INSERT INTO note VALUES ('filler', NULL)")
            with closing(Client(node.port)) as client:
                client.request("POST", "/snapshot")
            return bool(json.loads(node.get("/status"))["sqlrep"]["purged_index"])

        until("the logs to be purged", lambda: all(map(purge, self.natives)))
        # A later snapshot would spare the slow node from applying the entries itself.
        for node in self.natives:
            node.stop()
            node.flags.pop()
            node.start()
            until_ready(*self.natives)

    def join(self) -> None:
        before = self.snapshot_bytes()
        self.arm.start()
        until_ready(self.arm)
        until("a snapshot", lambda: self.snapshot_bytes() > before)
        self.verify("joins from a snapshot")

    def follow(self) -> None:
        self.elect(self.first)
        before = self.snapshot_bytes()
        self.write(self.arm)
        self.verify("follows")
        expect(self.snapshot_bytes(), before)

    def lead(self) -> None:
        self.elect(self.arm)
        self.write(self.first)
        expect(self.arm.is_leader(), True)
        self.verify("leads")

    def serve_mount(self, client: Path) -> None:
        library = self.directory / "libsqlrep.so"
        output(self.arm.program, "library", "--libc", "glibc", library)
        start = [QEMU, "-L", SYSROOT, "-E", f"LD_PRELOAD={library}", client]
        sql = "UPDATE note SET text = text || ' and arm', data = randomblob(100000) RETURNING text"
        for leader in (self.first, self.arm):
            self.elect(leader)
            self.first.sql(
                "DELETE FROM note", "INSERT INTO note (text) VALUES ('x86')", options=PATIENT
            )
            expect(output(*start, self.arm.home / "app.db", sql), ["x86 and arm"])
            expect(self.first.sql("SELECT text, length(data) FROM note"), [["x86 and arm", 100000]])
        self.verify("serves a mount")

    def survive_kill(self) -> None:
        self.elect(self.arm)
        self.arm.kill()
        until("a new leader", lambda: any(node.is_leader() for node in self.natives))
        until_ready(*self.natives)
        self.write(self.first)
        self.arm.start()
        until_ready(self.arm)
        self.verify("recovers from SIGKILL")

    def restore(self) -> None:
        expected, file = local_rows(self.first), self.directory / "restored.db"
        for node in self.nodes:
            node.kill()
        output(self.arm.program, "restore", "--integrity-check=full", "-o", file, self.backup)
        expect([file_rows(file, query) for query in QUERIES], expected)
        node = Node(self.arm.program, self.directory / "restored")
        node.flags = [*self.flags, f"--restore-from={self.backup}"]
        try:
            node.start()
            until_ready(node)
            expect(local_rows(node), expected)
        finally:
            node.kill()
        print("  the emulated node restores the backup", flush=True)


def main() -> None:
    native, foreign, client = parse_paths(
        __doc__,
        native="sqlrep for this machine",
        foreign="the static sqlrep for aarch64",
        client="client.c, built for aarch64 with glibc",
    )
    for mode in ("page", "statement"):
        with scenario(f"mixed cluster in {mode} mode") as directory, ExitStack() as cleanup:
            cluster = MixedCluster(native, foreign, directory, mode)
            for node in cluster.nodes:
                cleanup.callback(node.kill)
            cluster.prepare()
            cluster.join()
            cluster.follow()
            cluster.lead()
            if mode == "page":
                cluster.serve_mount(client)
            cluster.survive_kill()
            cluster.restore()


if __name__ == "__main__":
    main()
