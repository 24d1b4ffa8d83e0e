"""Runs programs, waits for conditions and allocates addresses."""

import itertools
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

Command = Sequence[str | Path]

# Seconds. Only a failing test waits this long.
TIMEOUT = 300

# Each run has its own loopback address, so no other process takes the port of a killed node.
HOST = socket.inet_ntoa((127 << 24 | 1 << 23 | os.getpid()).to_bytes(4))
_PORTS = itertools.count(7000)


def new_address() -> tuple[str, int]:
    return HOST, next(_PORTS)


def host_port(address: tuple[str, int]) -> str:
    return f"{address[0]}:{address[1]}"


def is_listening(address: tuple[str, int]) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(address) == 0


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


def attempt(command: Command, directory: Path | None = None) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        cwd=directory,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )


def output_of(command: Command, directory: Path | None = None) -> str:
    """Returns the standard output of a command, which must succeed."""
    result = attempt(command, directory)
    assert result.returncode == 0, result
    return result.stdout.strip()


class Server:
    """A process in the background, with its own process group and a log file."""

    def __init__(self, command: Command, log: Path) -> None:
        self.command, self.log = command, log
        self.start()

    def start(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        def check() -> object:
            self._assert_running()
            return condition()

        wait_until(what, check)

    def kill(self) -> None:
        self._assert_running()
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait(TIMEOUT)

    def stop(self) -> None:
        self.process.terminate()
        try:
            self.process.wait(TIMEOUT)
        except subprocess.TimeoutExpired:
            self.kill()
            raise

    def _assert_running(self) -> None:
        assert self.process.poll() is None, f"{self.process} exited; see {self.log}"


@contextmanager
def serve(command: Command, log: Path) -> Iterator[Server]:
    server = Server(command, log)
    try:
        yield server
    finally:
        server.stop()
