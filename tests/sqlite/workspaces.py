"""The directories in which tests run. Their test.db is a plain file or a mount."""

import os
import shutil
import signal
import sqlite3
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from build import PAGE_SIZE
from clusters import DEADLINE_SECONDS, Cluster
from nodes import Failure, Node, wait_until

DIRECTORY_NAME = "testdir"


class Access(StrEnum):
    """The way in which SQLite reaches a mount."""

    LIBRARY = "library"
    FUSE = "fuse"


@dataclass(frozen=True)
class Workspace:
    directory: Path
    # The variables that files.tcl describes.
    environment: dict[str, str]
    # The words that precede a command.
    launcher: list[str]
    # The node that serves test.db, unless that is a plain file.
    node: Node | None = None

    def run(self, command: list[str], log: Path, timeout: float, **variables: str) -> int | None:
        """Returns the command's exit code, or None after a timeout."""
        # Some tests expect a file's permissions to apply, which root can otherwise override.
        unprivileged = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]
        with log.open("wb") as output:
            process = subprocess.Popen(
                [*(unprivileged if os.getuid() == 0 else []), *self.launcher, *command],
                cwd=self.directory,
                env=os.environ | self.environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            return process.wait(timeout)
        except subprocess.TimeoutExpired:
            return None
        finally:
            kill_group(process)

    def count_commits(self) -> int:
        """Returns the number of commits that have passed through the mount."""
        return int(self.node.metric("mount_commits_total")) if self.node else 0


class Workspaces:
    """Creates plain and mounted workspaces that can be compared, for one way of access."""

    def __init__(self, access: Access, cluster: Cluster, scratch: Path) -> None:
        self.access = access
        self.cluster = cluster
        self.scratch = scratch
        self.empty = scratch / f"empty-{access}.db"
        with closing(sqlite3.connect(self.empty)) as db:
            db.executescript(f"PRAGMA page_size={PAGE_SIZE}; VACUUM")
            # A FUSE mount is always in WAL mode.
            if access is Access.FUSE:
                db.execute("PRAGMA journal_mode=WAL")
        self.environment = {
            "SUITE_EMPTY": str(self.empty),
            "SUITE_COPY": str(scratch / "copy.db"),
            "SUITE_VFS": "unix",
        }

    @contextmanager
    def plain(self) -> Iterator[Workspace]:
        with tempfile.TemporaryDirectory(dir=self.scratch) as parent:
            directory = Path(parent) / DIRECTORY_NAME
            directory.mkdir()
            shutil.copy(self.empty, directory / "test.db")
            yield Workspace(directory, self.environment, launcher=[])

    @contextmanager
    def mounted(self, node_log: Path) -> Iterator[Workspace]:
        """Provides a workspace on an empty cluster, whose logs are then saved in `node_log`."""
        marker = f"{DIRECTORY_NAME}/test.db" if self.access is Access.LIBRARY else "marker"
        with ExitStack() as stack:
            stack.callback(lambda: node_log.write_text(self.cluster.read_logs()))
            node = stack.enter_context(self.cluster.start(DIRECTORY_NAME, marker))
            directory = node.home / DIRECTORY_NAME
            environment = self.environment | {
                "SUITE_PROGRAM": str(node.program),
                "SUITE_ADDRESS": f"http://127.0.0.1:{node.port}",
            }
            if self.access is Access.LIBRARY:
                environment["SUITE_VFS"] = "sqlrep"
                launcher = [str(node.program), "run", "--"]
            else:
                stack.enter_context(fuse_daemon(node, node.home / marker, directory / "test.db"))
                launcher = []
            yield Workspace(directory, environment, launcher, node)


@contextmanager
def fuse_daemon(node: Node, marker: Path, path: Path) -> Iterator[None]:
    """Runs `sqlrep mount`, which shares the node's log."""
    with (node.home / "log").open("ab") as log:
        daemon = subprocess.Popen([node.program, "mount", marker, path], stdout=log, stderr=log)

    def is_ready_or_gone() -> bool:
        return daemon.poll() is not None or path.exists()

    def check_survived() -> None:
        if daemon.poll() is not None:
            raise Failure(f"sqlrep mount has exited with {daemon.returncode}")

    try:
        wait_until("sqlrep mount to be ready", is_ready_or_gone, DEADLINE_SECONDS)
        check_survived()
        yield
        check_survived()
    finally:
        # Only a graceful shutdown removes the mount.
        daemon.terminate()
        try:
            daemon.wait(DEADLINE_SECONDS)
        finally:
            daemon.kill()


def kill_group(leader: subprocess.Popen[bytes]) -> None:
    """Kills a process that has its own group, and the processes that it has left behind."""
    try:
        os.killpg(leader.pid, signal.SIGKILL)
    except ProcessLookupError:
        # All of them have exited already.
        return
    leader.wait()
