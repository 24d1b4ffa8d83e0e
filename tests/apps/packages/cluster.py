"""Three nodes, each with a mount, and the `sqlrep mount` daemons in front of them."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from network import Network
from processes import TIMEOUT, Command, Server, host_port, new_address, output_of, serve, wait_until

NODES = range(3)


def request(
    address: tuple[str, int], path: str, body: object = None, **headers: str
) -> tuple[int, str]:
    """Returns the status and the body of the response. The status is 0 if there was none."""
    with closing(HTTPConnection(*address, timeout=TIMEOUT)) as connection:
        method, data = ("GET", None) if body is None else ("POST", json.dumps(body))
        try:
            connection.request(method, path, data, {"Content-Type": "application/json"} | headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, HTTPException) as error:
            return 0, str(error)


class Cluster:
    """The processes stop when `stack` closes, in the reverse order of their start."""

    def __init__(self, program: Path, directory: Path, stack: ExitStack, databases: bool) -> None:
        self.program, self.directory, self.stack = program, directory, stack
        self.http = [new_address() for _ in NODES]
        self.raft = [new_address() for _ in NODES]
        self.dqlite = [new_address() for _ in NODES]
        self.backup = directory / "backup"
        self.network = Network()
        proxies = [host_port(self.network.add_proxy(address)) for address in self.raft]
        self.nodes: list[Server] = []
        for node in NODES:
            self.database(node).parent.mkdir()
            flags = {
                "mode": "page",
                "data-dir": directory / f"data-{node}",
                "http-addr": host_port(self.http[node]),
                "raft-addr": host_port(self.raft[node]),
                "raft-adv-addr": proxies[node],
                "join": ",".join(proxies),
                "bootstrap-expect": len(NODES),
                "log-segment-size": "4MiB",
                # Long election timeouts keep the leader stable on a busy machine.
                "profile": "wide",
                "mount": self.marker(node),
                # Apache's workers run as another user.
                "mount-mode": "0666",
            }
            if databases:
                self.files(node).mkdir()
                flags |= {
                    "databases": "true",
                    "mount-dir": self.files(node),
                    "mount-begin": "immediate",
                    "dqlite-addr": host_port(self.dqlite[node]),
                    "backup": self.backup,
                }
            command = [program, "node", *(f"--{name}={value}" for name, value in flags.items())]
            self.nodes.append(self.serve(f"node-{node}", command))
        for node in NODES:
            self._wait_until_ready(node)

    def marker(self, node: int) -> Path:
        """Returns the path that a program opens under `sqlrep run`."""
        return self.directory / f"mount-{node}"

    def database(self, node: int) -> Path:
        """Returns the path that a program opens through `sqlrep mount`."""
        return self.directory / f"app-{node}/app.sqlite"

    def files(self, node: int) -> Path:
        """Returns the mounted directory of a cluster with several databases."""
        return self.directory / f"files-{node}"

    def names(self) -> set[str]:
        """Returns the names of the live databases other than the default one."""
        command = [self.program, "db", "list", "--json", f"--addr={host_port(self.http[0])}"]
        rows = json.loads(output_of(command))
        return {row["name"] for row in rows if not row["deleted"]} - {"default"}

    def serve(self, name: str, command: Command) -> Server:
        return self.stack.enter_context(serve(command, self.directory / f"{name}.log"))

    def mount(self, node: int, command: Command = ()) -> Server:
        """Starts `sqlrep mount`, and waits until the database can be opened."""
        paths = self.marker(node), self.database(node)
        daemon = self.serve(f"daemon-{node}", [self.program, "mount", *paths, "--", *command])
        path = self.database(node)
        daemon.wait_until("the mount", lambda: path.is_symlink() and os.access(path, os.R_OK))
        return daemon

    def query(self, node: int, sql: str, name: str = "default") -> list[list[Any]]:
        """Runs a statement over HTTP, and returns its rows."""
        prefix = "" if name == "default" else f"/dbs/{name}"
        status, body = request(self.http[node], f"{prefix}/db/request?level=linearizable", [sql])
        assert status == 200, (sql, status, body)
        [result] = json.loads(body)["results"]
        assert "error" not in result, (sql, result)
        return result.get("values", [])

    def check_integrity(self) -> None:
        for node in NODES:
            result = self.query(node, "PRAGMA integrity_check")
            assert result == [["ok"]], (node, result)

    def leader(self) -> int:
        """Waits until exactly one node is the leader, and returns that node."""
        leaders: list[int] = []

        def is_settled() -> bool:
            leaders[:] = filter(self._is_leader, NODES)
            return len(leaders) == 1

        wait_until("a leader", is_settled)
        return leaders[0]

    @contextmanager
    def killed(self, node: int) -> Iterator[None]:
        """Kills a node, and restarts it after the block."""
        self.nodes[node].kill()
        yield
        self.nodes[node].start()
        self._wait_until_ready(node)

    @contextmanager
    def isolated(self, node: int) -> Iterator[None]:
        """Drops all traffic between a node and its peers during the block."""
        self.network.isolated = self.nodes[node].process.pid, self.raft[node]
        try:
            wait_until("the node to lose its quorum", lambda: not self._is_ready(node))
            yield
        finally:
            self.network.isolated = None
        self._wait_until_ready(node)

    def _is_leader(self, node: int) -> bool:
        status, body = request(self.http[node], "/status")
        return status == 200 and json.loads(body)["store"]["raft"]["state"] == "Leader"

    def _is_ready(self, node: int) -> bool:
        return request(self.http[node], "/readyz?sync&timeout=2s")[0] == 200

    def _wait_until_ready(self, node: int) -> None:
        self.nodes[node].wait_until(
            f"node {node}", lambda: self._is_ready(node) and self.marker(node).exists()
        )
