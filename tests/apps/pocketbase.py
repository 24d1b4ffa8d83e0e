#!/usr/bin/env python3
"""Measures PocketBase on a FUSE mount and on plain files, in alternating rounds.

The mount is on the leader of three local nodes with read leases, and has both of PocketBase's
databases. Of the requests, 60% get a record, 20% list 20 records, 10% create one and 10% update
one. PocketBase keeps its defaults, so it logs each request and doesn't sync a plain file's commits.
The nodes report that the database `aux` is missing until its file has moved in.

The script needs FUSE, and a binary of PocketBase:

  CGO_ENABLED=0 GOBIN=$PWD/target go install github.com/pocketbase/pocketbase/examples/base@v0.40.4
  tests/apps/pocketbase.py target/release/sqlrep target/base
"""

import argparse
import json
import random
import socket
import sqlite3
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

ROWS = 10_000
TOPICS = 200
RECORDS = "/api/collections/posts/records"
MIGRATION = """migrate((app) => app.save(new Collection({
    name: "posts", type: "base", listRule: "", viewRule: "", createRule: "", updateRule: "",
    fields: [{name: "topic", type: "number"}, {name: "body", type: "text"}],
    indexes: ["CREATE INDEX by_topic ON posts(topic)"],
})))"""


def connect(address: str) -> closing[HTTPConnection]:
    return closing(HTTPConnection(address, timeout=60))


def call(server: HTTPConnection, method: str, path: str, body: object = None) -> bytes:
    data = None if body is None else json.dumps(body).encode()
    server.request(method, path, data, {"Content-Type": "application/json"})
    response = server.getresponse()
    content = response.read()
    if response.status != 200:
        raise OSError(f"{method} {path} returned {response.status}: {content!r}")
    return content


def get(address: str, path: str) -> Any:
    with connect(address) as server:
        return json.loads(call(server, "GET", path))


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(OSError):
            if condition():
                return
        time.sleep(0.1)
    raise SystemExit(f"timed out waiting until {what}")


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        return [f"127.0.0.1:{each.getsockname()[1]}" for each in sockets]


def start(stack: ExitStack, command: list[str]) -> None:
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
    stack.callback(process.terminate)


def start_cluster(stack: ExitStack, sqlrep: str, root: Path) -> Path:
    """Returns the directory with the leader's mounts."""
    addresses = free_addresses(6)
    http, raft = addresses[:3], addresses[3:]
    for node in range(3):
        home = root / str(node)
        home.mkdir()
        flags = [f"--node-id={node + 1}", f"--data-dir={home}/node", "--log-level=error"]
        flags += [f"--http-addr={http[node]}", f"--raft-addr={raft[node]}"]
        flags += ["--bootstrap-expect=3", f"--join={','.join(raft)}", "--mount-reads=lease"]
        flags += [f"--mount={home}/data", "--databases", f"--mount-database=aux={home}/aux"]
        start(stack, [sqlrep, "node", *flags])

    def roles() -> list[str]:
        return [get(node, "/status")["store"]["raft"]["state"] for node in http]

    wait_until("a node leads", lambda: "Leader" in roles())
    return root / str(roles().index("Leader"))


def start_pocketbase(stack: ExitStack, wrapper: list[str], program: str, data: Path) -> str:
    """Creates the databases as plain files, starts the server, and returns its address."""
    # With a superuser, the server doesn't open a browser.
    for step in ["migrate", "up"], ["superuser", "create", "a@example.com", "benchmark"]:
        subprocess.run([program, *step, f"--dir={data}"], check=True, stdout=subprocess.DEVNULL)
    with closing(sqlite3.connect(data / "data.db")) as db, db:
        rows = ((f"{row:015}", row % TOPICS, "x" * 200) for row in range(ROWS))
        db.executemany("INSERT INTO posts(id, topic, body) VALUES(?, ?, ?)", rows)
    [address] = free_addresses(1)
    start(stack, [*wrapper, program, "serve", f"--dir={data}", f"--http={address}"])
    wait_until("PocketBase has its records", lambda: get(address, RECORDS)["totalItems"] == ROWS)
    return address


def request(server: HTTPConnection, dice: random.Random) -> None:
    record, topic = f"{RECORDS}/{dice.randrange(ROWS):015}", dice.randrange(TOPICS)
    match dice.randrange(10):
        case 0:
            call(server, "POST", RECORDS, {"topic": topic, "body": dice.randbytes(100).hex()})
        case 1:
            call(server, "PATCH", record, {"body": dice.randbytes(100).hex()})
        case 2 | 3:
            call(server, "GET", f"{RECORDS}?perPage=20&filter=topic%3D{topic}")
        case _:
            call(server, "GET", record)


def run_round(address: str, clients: int, seconds: float, seed: int) -> tuple[float, list[float]]:
    """Returns the requests per second, and the duration of each request."""
    begun = time.monotonic()

    def client(number: int) -> list[float]:
        dice, durations = random.Random(seed * clients + number), []
        with connect(address) as server:
            while (sent := time.monotonic()) < begun + seconds:
                request(server, dice)
                durations.append(time.monotonic() - sent)
        return durations

    with ThreadPoolExecutor(clients) as threads:
        durations = [each for own in threads.map(client, range(clients)) for each in own]
    return len(durations) / (time.monotonic() - begun), durations


def compare(servers: dict[str, str], clients: int, rounds: int, seconds: float) -> None:
    results = [
        {name: run_round(address, clients, seconds, seed) for name, address in servers.items()}
        for seed in range(rounds + 1)
    ]
    for name in servers:
        # The first round opens the connections and fills the caches.
        rates = [result[name][0] for result in results[1:]]
        durations = [each * 1000 for result in results[1:] for each in result[name][1]]
        rate = f"{statistics.median(rates):.0f} ({min(rates):.0f} to {max(rates):.0f})"
        p99 = statistics.quantiles(durations, n=100, method="inclusive")[98]
        print(f"| {clients} | {name} | {rate} | {p99:.1f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sqlrep", help="the path of a release build")
    parser.add_argument("pocketbase", help="the path of PocketBase 0.36")
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 8])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2, help="the length of a round")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        root = Path(directory)
        (root / "pb_migrations").mkdir()
        (root / "pb_migrations/2000000000_posts.js").write_text(MIGRATION)
        leader, data = start_cluster(stack, options.sqlrep, root), root / "mounted"
        mount = [options.sqlrep, "mount", "--log-level=warn", f"{leader}/data", f"{data}/data.db"]
        mount += [f"{leader}/aux", f"{data}/auxiliary.db", "--"]
        servers = {
            "Plain file": start_pocketbase(stack, [], options.pocketbase, root / "plain"),
            "FUSE mount": start_pocketbase(stack, mount, options.pocketbase, data),
        }
        print("| Clients | Database | Requests/s | p99, ms |\n| ---: | --- | ---: | ---: |")
        for clients in options.clients:
            compare(servers, clients, options.rounds, options.seconds)


if __name__ == "__main__":
    main()
