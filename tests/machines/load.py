"""HTTP requests to an application, and writes whose acknowledgements are remembered."""

import itertools
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection, HTTPException

from commands import CommandError, check_time, until


def request(host: str, path: str, body: bytes | None = None, kind: str = "text/plain") -> bytes:
    try:
        with closing(HTTPConnection(host, timeout=5)) as connection:
            connection.request(
                "GET" if body is None else "POST", path, body, {"Content-Type": kind}
            )
            response = connection.getresponse()
            content = response.read()
    except (OSError, HTTPException) as error:
        raise CommandError(f"{host}{path}: {error}") from error
    if response.status != 200:
        raise CommandError(f"{host}{path}: {response.status} {content[:300]!r}")
    return content


class Load:
    def __init__(
        self, write: Callable[[str, str], object], read: Callable[[str], set[str]]
    ) -> None:
        self.write = write
        self.read = read
        # The time at which each text was acknowledged.
        self.acknowledged: dict[str, float] = {}

    def _attempt(self, host: str) -> bool:
        text = uuid.uuid4().hex
        self.write(host, text)
        self.acknowledged[text] = time.monotonic()
        return True

    def add(self, *hosts: str) -> None:
        for host in hosts:
            until(f"a write through {host}", partial(self._attempt, host))

    def check(self, *hosts: str) -> None:
        for host in hosts:
            stored = until(f"the texts at {host}", partial(self.read, host))
            lost = self.acknowledged.keys() - stored
            assert not lost, f"{host} lacks {len(lost)} of {len(self.acknowledged)} writes"

    def _wait_for_writes(self, count: int) -> None:
        wanted = len(self.acknowledged) + count
        until(f"{count} writes", lambda: len(self.acknowledged) >= wanted)

    @contextmanager
    def running(self, hosts: list[str], pause_max: float) -> Iterator[None]:
        """Writes to all hosts before, during and after the block."""
        stop = threading.Event()
        began = time.monotonic()

        def keep_writing(host: str) -> None:
            while not stop.wait(0.1):
                try:
                    self._attempt(host)
                except CommandError as error:
                    print(f"  a write failed: {error}"[:150])
                    stop.wait(1)

        threads = [threading.Thread(target=keep_writing, args=[host]) for host in hosts]
        for thread in threads:
            thread.start()
        try:
            self._wait_for_writes(30)
            yield
            self._wait_for_writes(30)
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        times = sorted(at for at in self.acknowledged.values() if at > began)
        check_time("longest pause", max(b - a for a, b in itertools.pairwise(times)), pause_max)
