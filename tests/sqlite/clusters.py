"""A cluster that returns to its empty state for each test file."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from build import PAGE_SIZE
from nodes import Failure, Node, wait_until

DEADLINE_SECONDS = 60
# A node allocates whole segments, which are copied for each test file.
FLAGS = [f"--page-size={PAGE_SIZE}", "--log-segment-size=2MiB"]


class Cluster:
    """Forming a cluster takes longer than most test files, so it is formed once and copied."""

    def __init__(self, program: Path, directory: Path, size: int, flags: list[str]) -> None:
        self.nodes = [Node(program, directory / f"node{number + 1}") for number in range(size)]
        self.flags = [*FLAGS, *flags]
        if size > 1:
            addresses = ",".join(node.raft_address for node in self.nodes)
            self.flags += [f"--bootstrap-expect={size}", f"--join={addresses}"]
        with self._running([]):
            for node in self.nodes:
                node.stop()
        for node in self.nodes:
            (node.home / "data").rename(node.home / "empty-data")

    @contextmanager
    def start(self, directory_name: str, mount: str) -> Iterator[Node]:
        """Starts empty nodes, and provides a follower if there is one.

        Each node has a new directory of the given name, and a mount. Both paths are relative to the
        node's home, and nothing else remains there from earlier runs.
        """
        for node in self.nodes:
            empty_data = node.home / "empty-data"
            for path in set(node.home.iterdir()) - {empty_data}:
                remove(path)
            shutil.copytree(empty_data, node.home / "data")
            (node.home / directory_name).mkdir()
        with self._running([f"--mount={mount}", "--mount-reads=lease"]):
            yield next((node for node in self.nodes if not node.is_leader()), self.nodes[0])
            for node in self.nodes:
                check_survived(node)

    def read_logs(self) -> str:
        return "".join(f"== {node.home.name}\n{read_log(node)}" for node in self.nodes)

    @contextmanager
    def _running(self, flags: list[str]) -> Iterator[None]:
        try:
            for number, node in enumerate(self.nodes, 1):
                node.flags = [f"--node-id={number}", *self.flags, *flags]
                node.start()
            for node in self.nodes:
                wait_until_ready(node)
            yield
        finally:
            for node in self.nodes:
                node.kill()


def wait_until_ready(node: Node) -> None:
    def is_ready_or_gone() -> bool:
        return has_exited(node) or bool(node.get("/readyz?sync"))

    wait_until(f"{node.home.name} to be ready", is_ready_or_gone, DEADLINE_SECONDS)
    check_survived(node)


def check_survived(node: Node) -> None:
    log = read_log(node)
    if has_exited(node) or "panicked" in log:
        raise Failure(f"{node.home.name} has exited or panicked:\n{log[-2000:]}")


def has_exited(node: Node) -> bool:
    return node.process is None or node.process.poll() is not None


def read_log(node: Node) -> str:
    return (node.home / "log").read_text(errors="replace")


def remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink()
