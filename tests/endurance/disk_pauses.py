"""Pauses the disk of one node at a time, which needs `cc` and a dynamically linked binary."""

import random
import subprocess
import threading
import time
from pathlib import Path

from nodes import Node

PAUSE_SECONDS = (2, 3)
# Held while a follower's disk is paused. That follower can't answer heartbeats, so it and its
# leader are right to report problems.
FOLLOWER_PAUSE = threading.Lock()
RECONNECT_SECONDS = 2


def build_library(directory: Path) -> Path:
    library = directory / "disk_pause.so"
    source = Path(__file__).with_name("disk_pause.c")
    subprocess.run(["cc", "-shared", "-fPIC", source, "-ldl", "-o", library], check=True)
    return library


def pause(node: Node) -> bool:
    """Returns whether a sync had to wait."""
    paused = node.home / "disk-paused"
    held = node.home / "sync-held"
    held.unlink(missing_ok=True)
    paused.touch()
    try:
        time.sleep(random.uniform(*PAUSE_SECONDS))
    finally:
        paused.unlink()
    return held.exists()


def pause_follower(node: Node) -> bool:
    with FOLLOWER_PAUSE:
        has_waited = pause(node)
        time.sleep(RECONNECT_SECONDS)
    return has_waited


def pause_repeatedly(nodes: list[Node], interval: float, stop: threading.Event) -> list[str]:
    """Pauses the leader's disk and a follower's in turn until `stop`, and returns its findings."""
    held = {"leader": 0, "follower": 0}
    role = "leader"
    while not stop.wait(interval):
        candidates = [node for node in nodes if node.is_leader() == (role == "leader")]
        if candidates:
            node = random.choice(candidates)
            held[role] += pause(node) if role == "leader" else pause_follower(node)
        role = "follower" if role == "leader" else "leader"
    print(f"pauses that held a sync: {held}")
    return [f"no pause held a sync of a {role}" for role, count in held.items() if not count]
