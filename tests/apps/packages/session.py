"""Connections in a client process, with the protocol that clients/session.py describes."""

import json
import os
import subprocess
from typing import Any

from processes import TIMEOUT, Command


class StatementError(Exception):
    def __init__(self, code: int, message: str) -> None:
        super().__init__(code, message)
        self.code = code


class Session:
    def __init__(self, command: Command) -> None:
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def execute(self, sql: str, connection: str = "main") -> list[tuple[Any, ...]]:
        print(connection, *sql.split(), file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        assert line, f"{self.process.args} exited with {self.process.wait()} in {sql}"
        code, _, result = line.strip().partition(" ")
        if code != "0":
            raise StatementError(int(code), f"{result} in {sql}")
        return list(map(tuple, json.loads(result)))

    def close(self) -> None:
        self.process.communicate(timeout=TIMEOUT)
        assert self.process.returncode == 0, self.process


def connect(uri: str) -> Session:
    """Opens a connection for fuse_differential.py, with the command in `SESSION_CLIENT`."""
    return Session([*json.loads(os.environ["SESSION_CLIENT"]), uri])
