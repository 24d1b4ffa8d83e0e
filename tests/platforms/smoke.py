#!/usr/bin/env python3
"""Tries what must work on every platform: nodes, `cluster`, the shell, backups and `replicate`."""

import re
import signal
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from harness import (
    DEADLINE_SECONDS,
    SMALL_LOG,
    cluster,
    expect,
    file_rows,
    output,
    parse_paths,
    scenario,
    until,
    until_ready,
)

CREATE, INSERT, SELECT = (
    "CREATE TABLE t AS SELECT 1 n",
    "INSERT INTO t VALUES (2)",
    "SELECT n FROM t",
)
ROWS = [[1], [2]]


@contextmanager
def running(log: Path, *words: object) -> Iterator[None]:
    """Runs a command in the background. It must exit successfully after Ctrl-C."""
    with log.open("wb") as file:
        process = subprocess.Popen(list(map(str, words)), stdout=file, stderr=file)
    try:
        yield
        process.send_signal(signal.SIGINT)
        expect(process.wait(DEADLINE_SECONDS), 0)
    finally:
        process.kill()
        process.wait()


def try_cluster(program: Path, directory: Path) -> None:
    log, export = directory / "log", directory / "export.db"
    with running(log, program, "cluster", "--port=0", "--data-dir", directory / "demo"):
        until("the banner", lambda: "Ctrl-C" in log.read_text())
        urls = re.findall(r"^node .*?(http://\S+)", log.read_text(), re.MULTILINE)
        first, second, third = (f"--addr={url}" for url in urls)
        output(program, "shell", first, "-c", CREATE)
        output(program, "shell", second, "-c", INSERT)
        expect(output(program, "shell", third, "--format=csv", "-c", SELECT), ["n", "1", "2"])
        output(program, "backup", third, export)
        expect(file_rows(export, SELECT), ROWS)


def try_nodes(program: Path, directory: Path, mode: str) -> None:
    backup, restored = directory / "backup", directory / "restored.db"
    with cluster(program, directory, [SMALL_LOG, f"--mode={mode}", f"--backup={backup}"]) as nodes:
        until_ready(*nodes)
        nodes[0].sql(CREATE)
        *others, leader = sorted(nodes, key=lambda node: node.is_leader())
        leader.kill()
        until("a new leader", lambda: any(node.is_leader() for node in others))
        until_ready(*others)
        others[0].sql(INSERT, options="durable=backup")
        leader.start()
        until("the killed node's rows", lambda: leader.sql(SELECT, options="level=none") == ROWS)
        until_ready(leader)
        leader.run("check", "--cluster")
        leader.stop()
        output(program, "check", leader.home / "data")
    output(program, "restore", "-o", restored, backup.as_uri())
    expect(file_rows(restored, SELECT), ROWS)


def try_replicate(program: Path, directory: Path) -> None:
    source, backup, restored = (directory / name for name in ("app.db", "backup", "restored.db"))
    with closing(sqlite3.connect(source, isolation_level=None, timeout=DEADLINE_SECONDS)) as db:
        db.executescript(f"PRAGMA journal_mode = WAL; {CREATE}")
        with running(directory / "log", program, "replicate", source, backup.as_uri()):
            until("the first upload", lambda: any(backup.rglob("*.ltx")))
            db.execute(INSERT)
    output(program, "restore", "-o", restored, backup.as_uri())
    expect(file_rows(restored, SELECT), ROWS)


def main() -> None:
    (program,) = parse_paths(__doc__, program="sqlrep")
    with scenario("cluster, shell and backup") as directory:
        try_cluster(program, directory)
    for mode in ("page", "statement"):
        with scenario(f"failover and restore in {mode} mode") as directory:
            try_nodes(program, directory, mode)
    with scenario("replicate") as directory:
        try_replicate(program, directory)


if __name__ == "__main__":
    main()
