"""A cluster of three processes on loopback, and a client of its HTTP API."""

import http.client
import json
import os
import secrets
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

MIB = 1 << 20
_used_ports: set[int] = set()


class Failure(Exception):
    """A request or a check has failed."""


REQUEST_ERRORS = (OSError, http.client.HTTPException, Failure)


def free_port() -> int:
    """Returns an unused port below the range that outgoing connections use."""
    while True:
        port = 12000 + secrets.randbelow(20000)
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        if port not in _used_ports:
            _used_ports.add(port)
            return port


def wait_until(what: str, condition: Callable[[], object], seconds: float = 3600) -> None:
    deadline, cause = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except REQUEST_ERRORS as error:
            cause = error
        time.sleep(0.1)
    raise Failure(f"timed out waiting for {what}") from cause


def peak_mib(process: int) -> int:
    """Returns the peak of a process's resident memory."""
    lines = Path(f"/proc/{process}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) // 1024


class Client:
    """One connection, which is opened again after a failure."""

    def __init__(self, port: int) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=700)

    def close(self) -> None:
        self.connection.close()

    def request(self, method: str, path: str, body: str | None = None, key: str = "") -> bytes:
        try:
            self.connection.request(method, path, body, {"Idempotency-Key": key} if key else {})
            response = self.connection.getresponse()
            text = response.read()
        except REQUEST_ERRORS:
            self.close()
            raise
        if response.status != 200:
            raise Failure(f"{path}: {response.status} {text[:300]!r}")
        return text

    def sql(
        self, *statements: object, database: str = "default", options: str = "", key: str = ""
    ) -> Any:
        """Runs a transaction, and returns the rows of its last statement."""
        path = f"/dbs/{database}/db/request?transaction&{options}"
        reply = json.loads(self.request("POST", path, json.dumps(statements), key))
        if any("error" in part for part in [reply, *reply.get("results", [])]):
            raise Failure(f"{statements}: {reply}")
        return reply["results"][-1].get("values", [])


class Node:
    def __init__(self, program: Path, home: Path) -> None:
        home.mkdir(parents=True)
        self.program, self.home = program, home
        self.port, self.raft_address = free_port(), f"127.0.0.1:{free_port()}"
        self.flags: list[str] = []
        self.environment = dict(os.environ)
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        addresses = [f"--http-addr=127.0.0.1:{self.port}", f"--raft-addr={self.raft_address}"]
        command = [str(self.program), "node", "--data-dir=data", *addresses, *self.flags]
        with (self.home / "log").open("ab") as log:
            self.process = subprocess.Popen(
                command, cwd=self.home, env=self.environment, stdout=log, stderr=log
            )

    def kill(self) -> None:
        process, self.process = self.process, None
        if process:
            process.kill()
            process.wait()

    def stop(self) -> None:
        assert self.process
        self.process.terminate()
        if code := self.process.wait(120):
            raise Failure(f"{self.home} exited with {code}")
        self.process = None

    def get(self, path: str) -> bytes:
        assert self.process and self.process.poll() is None, f"{self.home} has exited"
        with closing(Client(self.port)) as client:
            return client.request("GET", path)

    def sql(self, *statements: object, database: str = "default", options: str = "") -> Any:
        with closing(Client(self.port)) as client:
            return client.sql(*statements, database=database, options=options)

    def command(self, *words: object) -> list[str]:
        return [str(self.program), *map(str, words), f"--addr=127.0.0.1:{self.port}"]

    def run(self, *words: object) -> None:
        subprocess.run(self.command(*words), check=True, stdout=subprocess.DEVNULL)

    def wait_until_ready(self) -> None:
        wait_until(f"{self.home} to be ready", lambda: self.get("/readyz?sync"))

    def is_leader(self) -> bool:
        return bool(json.loads(self.get("/status"))["store"]["raft"]["state"] == "Leader")

    def metric(self, name: str) -> float:
        lines = self.get("/metrics").decode().splitlines()
        values = (line.split()[1] for line in lines if line.startswith(f"sqlrep_{name} "))
        return float(next(values, 0))

    def resident_mib(self) -> int:
        """Returns 0 for a node that isn't running."""
        process = self.process
        try:
            lines = Path(f"/proc/{process.pid}/status").read_text().splitlines() if process else []
        except (FileNotFoundError, ProcessLookupError):
            return 0
        return sum(int(line.split()[1]) for line in lines if line.startswith("VmRSS:")) // 1024

    def warnings(self) -> list[str]:
        lines = (self.home / "log").read_text().splitlines()
        return [f"{self.home.name}: {line}" for line in lines if "WARN" in line or "ERROR" in line]


@contextmanager
def cluster(
    program: Path, directory: Path, flags: list[str], preload: Path | None = None
) -> Iterator[list[Node]]:
    """Starts three nodes. A relative path in `flags` is a different one for each of them."""
    nodes = [Node(program, directory / f"node{number}") for number in (1, 2, 3)]
    join = ",".join(node.raft_address for node in nodes)
    try:
        for number, node in enumerate(nodes, 1):
            node.flags = [f"--node-id={number}", "--bootstrap-expect=3", f"--join={join}", *flags]
            if preload:
                node.environment["LD_PRELOAD"] = str(preload)
            node.start()
        yield nodes
    finally:
        for node in nodes:
            node.kill()
