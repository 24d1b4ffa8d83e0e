#!/usr/bin/env python3
"""Runs a steady mixed load on mounts and named databases, with the feed and a backup to S3.

The nodes have small limits, their disks pause, and slow clients download from a singleton. Fails on
any problem, election, failed request or unexpected warning, if memory keeps growing, or if the feed
or a restored cluster differs from what the clients committed.

A run of 20 minutes or more also fails if a limit was never reached. The script needs cc, a
dynamically linked binary, and weed or micromamba.
"""

import argparse
import hashlib
import json
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import disk_pauses
import seaweedfs
import soak_client
import soak_download
from nodes import Client, Failure, Node, cluster, free_port, wait_until

TENANTS = [f"tenant{number}" for number in range(20)]
DATABASES = ["default", *TENANTS]
FLAGS = ["--databases", "--change-feed", "--mount=app.db", "--mount-reads=lease"]
SAMPLE_SECONDS = 5
# The median of the last quarter of the run, relative to the quarter before it.
MEMORY_GROWTH_MAX = 1.1
# Each node has one client on its mount, and one that sends keyed writes over HTTP.
CLIENTS = 6
KEY_EXPIRY_SECONDS = 300
# A shorter run needn't reach all limits, so its memory may still be growing.
LONG_MINUTES = 20
# The leader is right to report a follower whose disk is paused.
EXPECTED_WARNINGS = (
    "heartbeats to a connected node keep timing out",
    "a node with a read lease is delaying writes",
)


@dataclass
class Load:
    seconds: float
    commits_per_second: float
    pause_interval: float

    def is_long(self) -> bool:
        return self.seconds >= 60 * LONG_MINUTES


def small_limits(load: Load) -> list[str]:
    """Returns limits that a node reaches within minutes, and then stays at."""
    # The log is purged every second only if it reaches back beyond the last checkpoint.
    entries = int(70 * load.commits_per_second)
    # The keys of five minutes fit, but only their expiry keeps the table from filling up.
    # A key takes about 130 bytes, and expiry begins at three times the size, after 12 minutes.
    keys = int(KEY_EXPIRY_SECONDS * load.commits_per_second / 2)
    return [
        f"--log-retention-entries={entries}",
        "--log-segment-size=1MiB",
        "--version-memory=4MiB",
        f"--key-table-bytes={max(100 * keys, 65536)}",
        f"--change-feed-size={max(int(50_000 * load.commits_per_second), 1 << 20)}",
        "--backup-snapshot-interval=2m",
        "--backup-retention=5m",
    ]


def write_with_probe_key(node: Node, table: str) -> None:
    """Fails if the key is still stored with another table."""
    with closing(Client(node.port)) as client:
        client.sql(f"CREATE TABLE {table} (v)", database=TENANTS[0], key="probe")


def check_limits_were_reached(nodes: list[Node]) -> list[str]:
    findings = []
    for node in nodes:
        if (node.home / "data/log/0000000000000001.seg").exists():
            findings.append(f"{node.home.name}: the log still has its first segment")
        if (node.home / "data/changes/0000000000000001.seg").exists():
            findings.append(f"{node.home.name}: the feed still has its first segment")
    if not any(node.metric("backup_retention_successes_total") for node in nodes):
        findings.append("the backup's retention never ran")
    try:
        write_with_probe_key(nodes[0], "late_probe")
    except Failure as error:
        findings.append(f"the first key wasn't evicted: {error}")
    return findings


def start_supervisor(node: Node, program_port: int, stack: ExitStack) -> int:
    """Returns the port that it forwards to the singleton."""
    port = free_port()
    command = [str(node.program), "run", "--singleton=files", f"--mount={node.home}/app.db"]
    command += [f"--forward=127.0.0.1:{port}:{program_port}", "--"]
    command += [sys.executable, soak_download.__file__, "serve", str(program_port)]
    log = node.home / "supervisor.log"
    with log.open("wb") as output:
        supervisor = subprocess.Popen(command, stdout=output, stderr=output)
    stack.callback(supervisor.wait)
    stack.callback(supervisor.terminate)
    wait_until("a supervisor", lambda: re.search("serving|standing by", log.read_text()), 60)
    return port


def start_downloads(
    nodes: list[Node], load: Load, stack: ExitStack
) -> list[subprocess.Popen[bytes]]:
    """Downloads through the active supervisor, and through the standbys."""
    program_port = free_port()
    downloads = []
    for node in nodes:
        port = start_supervisor(node, program_port, stack)
        command = [sys.executable, soak_download.__file__, "download", str(port), str(load.seconds)]
        downloads.append(subprocess.Popen(command))
        stack.callback(downloads[-1].kill)
    return downloads


def check_supervisors(nodes: list[Node]) -> list[str]:
    logs = [node.home / "supervisor.log" for node in nodes]
    lines = [line for log in logs for line in log.read_text().splitlines()]
    expected = "serving|singleton files: (starting the program|standing by)"
    findings = [f"a supervisor: {line}" for line in lines if not re.match(expected, line)]
    if (starts := lines.count("serving")) != 1:
        findings.append(f"the singleton started {starts} times")
    return findings


def start_clients(nodes: list[Node], load: Load, stack: ExitStack) -> list[subprocess.Popen[bytes]]:
    rate = load.commits_per_second / CLIENTS
    client = [sys.executable, soak_client.__file__, str(load.seconds), str(rate)]
    clients = []
    for node in nodes:
        for command in (
            [str(node.program), "run", "--", *client, "mount", f"{node.home}/app.db"],
            [*client, "http", str(node.port), *TENANTS, *["default"] * len(TENANTS)],
        ):
            clients.append(subprocess.Popen(command, stdout=subprocess.PIPE))
            stack.callback(clients[-1].kill)
    return clients


def watch(nodes: list[Node], clients: list[subprocess.Popen[bytes]], load: Load) -> list[str]:
    """Acts as a monitoring system until the clients end, and returns its findings."""
    findings, samples = [], list[list[int]]()
    while any(client.poll() is None for client in clients):
        samples.append([node.resident_mib() for node in nodes])
        for node in nodes:
            node.get("/metrics")
            with disk_pauses.FOLLOWER_PAUSE:
                problems = json.loads(node.get("/status"))["sqlrep"]["problems"]
            for problem in problems:
                findings.append(f"{node.home.name}: {problem}")
                print(findings[-1], flush=True)
        if len(samples) % (60 // SAMPLE_SECONDS) == 0:
            print(f"memory in MiB: {samples[-1]}; problems: {len(findings)}", flush=True)
        time.sleep(SAMPLE_SECONDS)
    length = max(1, len(samples) // 4)
    for node, sizes in zip(nodes, zip(*samples, strict=True), strict=True):
        quarters = [median(sizes[length * number :][:length] or sizes) for number in range(4)]
        print(f"{node.home.name}: median MiB in each quarter {quarters}, at most {max(sizes)}")
        if load.is_long() and quarters[3] > MEMORY_GROWTH_MAX * quarters[2]:
            findings.append(f"{node.home.name}: memory is still growing")
    return findings


def watch_and_pause(
    nodes: list[Node], clients: list[subprocess.Popen[bytes]], load: Load
) -> list[str]:
    stop = threading.Event()
    with ThreadPoolExecutor() as threads:
        pauses = threads.submit(disk_pauses.pause_repeatedly, nodes, load.pause_interval, stop)
        try:
            findings = watch(nodes, clients, load)
        finally:
            stop.set()
        findings += pauses.result()
    return findings + [f"{client.args!r} failed" for client in clients if client.returncode]


def commits_in(node: Node, name: str) -> int:
    total = "SELECT total(commits) FROM account"
    return int(node.sql(total, database=name, options="level=linearizable")[0][0])


def digests(node: Node) -> list[bytes]:
    dumps = (node.get(f"/dbs/{name}/db/backup?fmt=sql") for name in DATABASES)
    return [hashlib.sha256(dump).digest() for dump in dumps]


def count_events(path: Path) -> Counter[str]:
    with path.open() as lines:
        return Counter(json.loads(line)["type"] for line in lines if line.endswith("\n"))


def run_load(nodes: list[Node], load: Load, feed: Path) -> list[str]:
    first = nodes[0]
    for name in TENANTS:
        first.run("db", "create", name)
    for name in DATABASES:
        first.sql(*soak_client.SCHEMA, database=name)
    write_with_probe_key(first, "early_probe")
    with ExitStack() as stack:
        follow = nodes[2].command("changes", "--after=beginning")
        stack.callback(subprocess.Popen(follow, stdout=stack.enter_context(feed.open("w"))).kill)
        downloads = start_downloads(nodes, load, stack)
        clients = start_clients(nodes, load, stack)
        term = first.metric("raft_term")
        findings = watch_and_pause(nodes, [*clients, *downloads], load)
        if elections := max(node.metric("raft_term") for node in nodes) - term:
            findings.append(f"the term rose by {elections:.0f}")
        findings += check_supervisors(nodes)
        acknowledged = sum(int(client.communicate()[0] or 0) for client in clients)
        stored = sum(commits_in(first, name) for name in DATABASES)
        reads = acknowledged * soak_client.READS_PER_COMMIT
        print(f"{acknowledged} commits acknowledged, {stored} stored; {reads} reads")
        if stored != acknowledged:
            findings.append("the databases don't have exactly the acknowledged commits")
        # The schema is an event too.
        events = Counter(transaction=commits_in(first, "default") + 1)
        wait_until(f"the feed to have {events}", lambda: count_events(feed) == events, 60)
    if load.is_long():
        findings += check_limits_were_reached(nodes)
    return findings


def unexpected_warnings(nodes: list[Node]) -> list[str]:
    lines = [line for node in nodes for line in node.warnings()]
    return [line for line in lines if not any(text in line for text in EXPECTED_WARNINGS)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="a release build of sqlrep")
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--rate", type=float, default=120, help="commits per second")
    parser.add_argument("--pause-interval", type=float, default=20, help="seconds between pauses")
    arguments = parser.parse_args()
    load = Load(60 * arguments.minutes, arguments.rate, arguments.pause_interval)
    program = arguments.program.resolve()
    directory = Path(tempfile.mkdtemp(prefix="sqlrep-soak-"))
    print(f"A failed run leaves its files in {directory}.", flush=True)

    with seaweedfs.bucket(directory / "s3") as url:
        flags = [*FLAGS, *small_limits(load), f"--backup={url}"]
        library = disk_pauses.build_library(directory)
        with cluster(program, directory / "first", flags, preload=library) as nodes:
            for node in nodes:
                node.wait_until_ready()
            findings = run_load(nodes, load, directory / "feed")
            nodes[0].sql("CREATE TABLE finished (v)", options="durable=backup")
            nodes[0].run("check", "--cluster")
            expected = digests(nodes[0])
            findings += unexpected_warnings(nodes)
        with cluster(program, directory / "restored", [f"--restore-from={url}"]) as nodes:
            nodes[0].wait_until_ready()
            if digests(nodes[0]) != expected:
                findings.append("the restored cluster differs")
    if findings:
        raise Failure("\n".join(dict.fromkeys(findings)))
    print(
        "No problem, unexpected warning, election or failed request. "
        f"All {len(DATABASES)} restores are equal."
    )
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
