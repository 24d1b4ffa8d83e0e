"""Drives client.py, and checks that no acknowledged write is lost."""

import json
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import NamedTuple

from commands import HERE, check_time, run, until

# The time that a successor has after the loss of a machine. No planned event may take longer.
FAILOVER_SECONDS = 20


class Write(NamedTuple):
    began: float
    ended: float
    text: str
    outcome: str


class Writes:
    def __init__(self) -> None:
        self.all: list[Write] = []

    def collect(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.all.append(Write(*json.loads(line)))

    def acknowledged(self, since: float = 0) -> list[Write]:
        return [write for write in self.all if write.outcome == "ok" and write.began > since]

    def wait_for_next(self) -> None:
        now = time.time()
        until("an acknowledged write", lambda: self.acknowledged(now), 60)

    def check_none_refused(self) -> None:
        assert all(write.outcome != "ConnectionRefusedError" for write in self.all), "refused"


class Client:
    def __init__(self, enter: list[str], program: str, *hosts: str) -> None:
        """`enter` runs a command in the client's container, with standard input."""
        self.script = [*enter, "python3", "-c", (HERE / "client.py").read_text()]
        self.program = program
        self.hosts = hosts

    def read(self) -> set[str]:
        command = [*self.script, "read", self.program, *self.hosts]
        return set(until("the stored texts", lambda: run(*command).split(), 60))

    def check_stored(self, texts: set[str]) -> None:
        lost = texts - self.read()
        assert not lost, f"{len(lost)} of {len(texts)} writes are lost"

    def fill(self) -> set[str]:
        """Adds a few texts, and returns all that are stored."""
        with self.writing():
            return self.read()

    @contextmanager
    def writing(self, pause_max: float = FAILOVER_SECONDS) -> Iterator[Writes]:
        """Writes before, during and after the block. Then checks those and all earlier writes."""
        writes, pipe = Writes(), subprocess.PIPE
        command = [*self.script, "write", self.program, *self.hosts]
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
            reader = threading.Thread(target=writes.collect, args=[process.stdout])
            reader.start()
            try:
                writes.wait_for_next()
                earlier = self.read()
                yield writes
                writes.wait_for_next()
            finally:
                assert process.stdin
                process.stdin.close()
                reader.join(10)
                process.kill()
                print(f"  {self.program}: {dict(Counter(write.outcome for write in writes.all))}")
        self.check_stored(earlier | {write.text for write in writes.acknowledged()})
        pause = max(b.ended - a.ended for a, b in pairwise(writes.acknowledged()))
        check_time("longest pause", pause, pause_max)
