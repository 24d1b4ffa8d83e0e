#!/usr/bin/env python3
"""Runs a steady mixed load on mounts and named databases, with the feed and a backup to S3.

Fails on any problem, warning or failed request, if memory keeps growing, or if the feed or a
restored cluster differs from what the clients committed.
"""

import argparse
import hashlib
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import seaweedfs
import soak_client
from nodes import Failure, Node, cluster, wait_until

TENANTS = [f"tenant{number}" for number in range(20)]
DATABASES = ["default", *TENANTS]
FLAGS = ["--databases", "--change-feed", "--mount=app.db", "--mount-reads=lease"]
SAMPLE_SECONDS = 5
# The median of the last quarter of the run, relative to the quarter before it.
MEMORY_GROWTH_MAX = 1.1


def start_clients(
    nodes: list[Node], seconds: float, stack: ExitStack
) -> list[subprocess.Popen[bytes]]:
    client = [sys.executable, soak_client.__file__, str(seconds)]
    clients = []
    for node in nodes:
        for command in (
            [str(node.program), "run", "--", *client, "mount", f"{node.home}/app.db"],
            [*client, "http", str(node.port), *TENANTS, *["default"] * len(TENANTS)],
        ):
            clients.append(subprocess.Popen(command, stdout=subprocess.PIPE))
            stack.callback(clients[-1].kill)
    return clients


def watch(nodes: list[Node], clients: list[subprocess.Popen[bytes]]) -> list[str]:
    """Acts as a monitoring system until the clients end, and returns its findings."""
    findings, samples = [], list[list[int]]()
    while any(client.poll() is None for client in clients):
        samples.append([node.resident_mib() for node in nodes])
        for node in nodes:
            node.get("/metrics")
            for problem in json.loads(node.get("/status"))["sqlrep"]["problems"]:
                findings.append(f"{node.home.name}: {problem}")
        if len(samples) % (60 // SAMPLE_SECONDS) == 0:
            print(f"memory in MiB: {samples[-1]}; problems: {len(findings)}", flush=True)
        time.sleep(SAMPLE_SECONDS)
    length = max(1, len(samples) // 4)
    for node, sizes in zip(nodes, zip(*samples, strict=True), strict=True):
        quarters = [median(sizes[length * number :][:length] or sizes) for number in range(4)]
        print(f"{node.home.name}: median MiB in each quarter {quarters}, at most {max(sizes)}")
        if quarters[3] > MEMORY_GROWTH_MAX * quarters[2]:
            findings.append(f"{node.home.name}: memory is still growing")
    return findings


def commits_in(node: Node, name: str) -> int:
    total = "SELECT total(commits) FROM account"
    return int(node.sql(total, database=name, options="level=linearizable")[0][0])


def digests(node: Node) -> list[bytes]:
    dumps = (node.get(f"/dbs/{name}/db/backup?fmt=sql") for name in DATABASES)
    return [hashlib.sha256(dump).digest() for dump in dumps]


def count_events(path: Path) -> Counter[str]:
    with path.open() as lines:
        return Counter(json.loads(line)["type"] for line in lines if line.endswith("\n"))


def run_load(nodes: list[Node], seconds: float, feed: Path) -> list[str]:
    first = nodes[0]
    for name in TENANTS:
        first.run("db", "create", name)
    for name in DATABASES:
        first.sql(*soak_client.SCHEMA, database=name)
    with ExitStack() as stack:
        follow = nodes[2].command("changes", "--after=beginning")
        stack.callback(subprocess.Popen(follow, stdout=stack.enter_context(feed.open("w"))).kill)
        clients = start_clients(nodes, seconds, stack)
        findings = watch(nodes, clients)
        findings += [f"{client.args!r} failed" for client in clients if client.returncode]
        acknowledged = sum(int(client.communicate()[0] or 0) for client in clients)
        stored = sum(commits_in(first, name) for name in DATABASES)
        reads = acknowledged * soak_client.READS_PER_COMMIT
        print(f"{acknowledged} commits acknowledged, {stored} stored; {reads} reads")
        if stored != acknowledged:
            findings.append("the databases don't have exactly the acknowledged commits")
        # The schema is an event too.
        events = Counter(transaction=commits_in(first, "default") + 1)
        wait_until(f"the feed to have {events}", lambda: count_events(feed) == events, 60)
    return findings


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="a release build of sqlrep")
    parser.add_argument("--minutes", type=float, default=30)
    arguments = parser.parse_args()
    program = arguments.program.resolve()
    directory = Path(tempfile.mkdtemp(prefix="sqlrep-soak-"))
    print(f"A failed run leaves its files in {directory}.", flush=True)

    with seaweedfs.bucket(directory / "s3") as url:
        with cluster(program, directory / "first", [*FLAGS, f"--backup={url}"]) as nodes:
            for node in nodes:
                node.wait_until_ready()
            findings = run_load(nodes, 60 * arguments.minutes, directory / "feed")
            nodes[0].sql("CREATE TABLE finished (v)", options="durable=backup")
            nodes[0].run("check", "--cluster")
            expected = digests(nodes[0])
            findings += [line for node in nodes for line in node.warnings()]
        with cluster(program, directory / "restored", [f"--restore-from={url}"]) as nodes:
            nodes[0].wait_until_ready()
            if digests(nodes[0]) != expected:
                findings.append("the restored cluster differs")
    if findings:
        raise Failure("\n".join(dict.fromkeys(findings)))
    print(f"No problem, warning or failed request. All {len(DATABASES)} restores are equal.")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
