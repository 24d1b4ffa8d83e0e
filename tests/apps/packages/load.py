"""Writers that run in the background while a test injects faults."""

import itertools
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Literal

from processes import wait_until

Outcome = Literal["acknowledged", "rejected", "unknown"]


@dataclass
class Writer:
    name: str
    node: int
    # Attempts one write, which stores the unique ID that it is given.
    write: Callable[[str], Outcome]
    ids: dict[Outcome, set[str]] = field(
        default_factory=lambda: {"acknowledged": set(), "rejected": set(), "unknown": set()}
    )


class Load:
    def __init__(self, writers: Sequence[Writer], pool: ThreadPoolExecutor) -> None:
        self.writers, self.stop = writers, threading.Event()
        self.tasks = [pool.submit(self._repeat, writer) for writer in writers]

    def wait_for_writes(self, except_node: int | None = None) -> None:
        """Waits until each writer has had further writes acknowledged."""
        # The first of these writes may have been committed before the latest fault.
        counts = [len(writer.ids["acknowledged"]) + 3 for writer in self.writers]
        for writer, wanted in zip(self.writers, counts, strict=True):
            if writer.node != except_node:
                self._wait_for(writer, wanted)

    def _wait_for(self, writer: Writer, wanted: int) -> None:
        def has_written() -> bool:
            for task in self.tasks:
                if task.done():
                    task.result()
            return len(writer.ids["acknowledged"]) >= wanted

        wait_until(f"writes of {writer.name}", has_written)

    def _repeat(self, writer: Writer) -> None:
        for number in itertools.count():
            unique = f"{writer.name}-{number}"
            outcome = writer.write(unique)
            writer.ids[outcome].add(unique)
            if self.stop.wait(0.02 if outcome == "acknowledged" else 0.2):
                return


@contextmanager
def running(writers: Sequence[Writer]) -> Iterator[Load]:
    with ThreadPoolExecutor(len(writers)) as pool:
        load = Load(writers, pool)
        try:
            yield load
        finally:
            load.stop.set()
    for task in load.tasks:
        task.result()


def check_stored(writers: Sequence[Writer], stored: Iterable[str]) -> None:
    """Checks that the stored IDs agree with the outcomes that the writers saw."""
    rows = list(stored)
    remaining = set(rows)
    assert len(remaining) == len(rows), "a write was applied twice"
    for writer in writers:
        lost = writer.ids["acknowledged"] - remaining
        assert not lost, f"acknowledged writes are lost: {lost}"
        remaining -= writer.ids["acknowledged"] | writer.ids["unknown"]
    assert not remaining, f"rejected writes are stored: {remaining}"


def print_outcomes(writers: Sequence[Writer]) -> None:
    for writer in writers:
        counts = ", ".join(f"{len(ids)} {outcome}" for outcome, ids in writer.ids.items())
        print(f"  {writer.name}: {counts}")
