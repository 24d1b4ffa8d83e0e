#!/usr/bin/env python3
"""Runs three processes of examples/notes, as the embedding guide does. usage: notes.py BINARY"""

import contextlib
import json
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        servers = [
            stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)
        ]
        return [f"127.0.0.1:{server.getsockname()[1]}" for server in servers]


def call(address: str, text: str | None = None) -> object:
    """Lists the notes, or adds one. Waits until the process listens."""
    deadline = time.monotonic() + 120
    body = None if text is None else text.encode()
    while True:
        try:
            with OPENER.open(f"http://{address}/notes", body, timeout=60) as response:
                return json.load(response)
        except urllib.error.URLError as error:
            if not isinstance(error.reason, ConnectionRefusedError) or time.monotonic() > deadline:
                raise
            time.sleep(0.1)


@contextlib.contextmanager
def start(data: Path, http: list[str], raft: list[str]) -> Iterator[list[subprocess.Popen[bytes]]]:
    processes = []
    (data / "backup").mkdir(exist_ok=True)
    try:
        for node in range(3):
            arguments = [f"nodes/{node}", http[node], raft[node], ",".join(raft), "backup"]
            processes.append(subprocess.Popen([sys.argv[1], *arguments], cwd=data))
        yield processes
    finally:
        for process in processes:
            process.kill()
            process.wait()


def main(data: Path) -> None:
    addresses = free_addresses(6)
    http, raft = addresses[:3], addresses[3:]
    with start(data, http, raft) as processes:
        assert call(http[0], "first") == 1
        assert [call(address) for address in http] == [["first"]] * 3
        processes[0].kill()
        assert call(http[1], "second") == 2
        for process in processes[1:]:
            process.send_signal(signal.SIGINT)
            assert process.wait(60) == 0
    shutil.rmtree(data / "nodes")
    with start(data, http, raft):
        assert [call(address) for address in http] == [["first", "second"]] * 3


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(Path(directory))
