"""Compares the replication and restore speed of sqlrep and Litestream, in alternating runs.

| measurement | method |
| --- | --- |
| commit-to-file latency | one row every 0.2 to 0.4 s, to a directory, with a 50 ms sync interval |
| restore time | 200 MB of incompressible data, from each program's own replica directory |
| storage for a new database | size of that replica directory after 40 s |
| wake-ups | counted in an idle process for 10 s |
| restore over SFTP | the same 200 MB, relative to OpenSSH's `sftp` fetching the largest file |
"""

import json
import os
import pathlib
import random
import re
import sqlite3
import statistics
import subprocess
import time

from programs import ENVIRONMENT, DIRECTORY, LITESTREAM, SQLREP, running, wait_until
from servers import client, sftp

RANDOM = random.Random(5)
ROUNDS = 3
COMMITS = 30
MEGABYTES = 200
NAMES = {SQLREP: "sqlrep", LITESTREAM: "Litestream"}


class Replica:
    """A database and its replica in a directory."""

    def __init__(self, name, program):
        self.program, self.directory = program, DIRECTORY / f"{name}-{NAMES[program]}"
        self.directory.mkdir()
        self.database, self.config = self.directory / "app.db", self.directory / "litestream.yml"
        self.changes = self.directory / "replica/ltx/0"
        replica = json.dumps({"path": str(self.directory / "replica"), "sync-interval": "50ms"})
        self.config.write_text(f"dbs:\n  - path: {self.database}\n    monitor-interval: 50ms\n    replica: {replica}\n")
        self.connection = sqlite3.connect(self.database, isolation_level=None, timeout=10)
        self.connection.execute("PRAGMA journal_mode = wal")
        self.connection.execute("CREATE TABLE t (x BLOB)")

    def replicating(self):
        args = [self.program, "replicate", "-config", str(self.config)]
        return running(*args, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def files(self):
        return len(os.listdir(self.changes)) if self.changes.exists() else 0

    def is_quiet(self):
        before = self.files()
        time.sleep(0.3)
        return before > 0 and self.files() == before

    def stored_ms(self):
        """Commits a row, and returns the milliseconds until its file appears in the replica."""
        time.sleep(RANDOM.uniform(0.2, 0.4))
        before = self.files()
        began = time.monotonic()
        self.connection.execute("INSERT INTO t VALUES (randomblob(100))")
        while self.files() == before:
            time.sleep(0.0005)
        return (time.monotonic() - began) * 1000

    def restore(self):
        """Restores the database. Returns the duration in seconds and the peak memory in MB."""
        to = self.directory / "restored.db"
        args = [self.program, "restore", "-config", str(self.config), "-o", str(to), str(self.database)]
        began = time.monotonic()
        child = subprocess.Popen(args, env=ENVIRONMENT, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        _, status, used = os.wait4(child.pid, 0)
        took = time.monotonic() - began
        assert status == 0 and to.stat().st_size > MEGABYTES * 1_000_000
        to.unlink()
        return took, used.ru_maxrss / 1000


def report(name, unit, values):
    for program, measured in values.items():
        print(f"  {name}, {NAMES[program]}: {statistics.median(measured):.2f} {unit} ({min(measured):.2f} to {max(measured):.2f})")


def commits():
    times = {SQLREP: [], LITESTREAM: []}
    replicas = [Replica("commits", program) for program in times]
    for _ in range(ROUNDS):
        for replica in replicas:
            with replica.replicating():
                wait_until("the replica is up to date", replica.is_quiet)
                times[replica.program] += [replica.stored_ms() for _ in range(COMMITS)]
    report("commit-to-file latency", "ms", times)


def restores():
    times, memory = {SQLREP: [], LITESTREAM: []}, {SQLREP: [], LITESTREAM: []}
    replicas = [Replica("restores", program) for program in times]
    for replica in replicas:
        for _ in range(MEGABYTES):
            replica.connection.execute("INSERT INTO t VALUES (randomblob(1000000))")
        with replica.replicating():
            wait_until("the replica is up to date", replica.is_quiet)
            time.sleep(40)
            stored = sum(file.stat().st_size for file in (replica.directory / "replica").rglob("*.ltx"))
            report("storage for a new database", "x its size", {replica.program: [stored / replica.database.stat().st_size]})
    for _ in range(ROUNDS):
        for replica in replicas:
            took, peak = replica.restore()
            times[replica.program].append(took)
            memory[replica.program].append(peak)
    report(f"restoring {MEGABYTES} MB", "s", times)
    report("peak memory of the restore", "MB", memory)


def switches(process):
    """Returns the number of voluntary context switches of each thread of a process."""
    statuses = {thread.name: (thread / "status").read_text() for thread in pathlib.Path(f"/proc/{process}/task").iterdir()}
    return {thread: int(re.search(r"^voluntary_ctxt_switches:\s*(\d+)", status, re.M)[1]) for thread, status in statuses.items()}


def wake_ups():
    for program in (SQLREP, LITESTREAM):
        replica = Replica("idle", program)
        with replica.replicating() as child:
            wait_until("the replica is up to date", replica.is_quiet)
            time.sleep(5)
            before = switches(child.pid)
            time.sleep(10)
            since = sum(count - before.get(thread, 0) for thread, count in switches(child.pid).items())
            report("wake-ups when idle", "/s", {program: [since / 10]})


def over_sftp():
    """Both clients download the same file. sqlrep also verifies it and writes a database."""
    with sftp() as destination:
        replica = Replica("sftp", SQLREP)
        for _ in range(MEGABYTES):
            replica.connection.execute("INSERT INTO t VALUES (randomblob(1000000))")
        replica.config.write_text(f"dbs:\n  - path: {replica.database}\n    replica: {json.dumps(destination)}\n")
        subprocess.run([SQLREP, "replicate", "-once", "-config", str(replica.config)], env=ENVIRONMENT, check=True)
        largest = max(pathlib.Path(destination["path"]).rglob("*.ltx"), key=lambda file: file.stat().st_size)
        host, port = destination["host"].split(":")
        get = [client(), "-q", "-P", port, "-i", destination["key-path"], "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"]
        get += [f"{destination['user']}@{host}:{largest}", str(replica.directory / "got")]
        ratios = []
        for _ in range(ROUNDS):
            began = time.monotonic()
            subprocess.run(get, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            got = time.monotonic() - began
            ratios.append(replica.restore()[0] / got)
        report("restoring over SFTP / sftp get", "x", {SQLREP: ratios})


commits()
wake_ups()
restores()
over_sftp()
