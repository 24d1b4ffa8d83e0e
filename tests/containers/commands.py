"""Runs commands, and waits for conditions."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

HERE = Path(__file__).resolve().parent
DEPLOY = HERE.parents[1] / "deploy"

T = TypeVar("T")


class CommandError(Exception):
    pass


def run_binary(*command: str | Path, stdin: bytes = b"", timeout: float = 330) -> bytes:
    name = " ".join(str(word).partition("\n")[0] for word in command)
    try:
        done = subprocess.run(
            command, input=stdin, capture_output=True, timeout=timeout, check=False
        )
    except subprocess.TimeoutExpired:
        raise CommandError(f"{name} timed out") from None
    if done.returncode:
        raise CommandError(f"{name}: {(done.stdout + done.stderr).decode(errors='replace')}")
    return done.stdout


def run(*command: str | Path, stdin: str = "", timeout: float = 330) -> str:
    return run_binary(*command, stdin=stdin.encode(), timeout=timeout).decode()


def until(what: str, condition: Callable[[], T | None], seconds: float = 120) -> T:
    """Returns the first true result. A command that fails counts as false."""
    deadline, cause = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except CommandError as error:
            cause = f"; last error: {error}"
        time.sleep(1)
    raise AssertionError(f"timed out waiting for {what}{cause}")


def check_time(what: str, seconds: float, limit: float) -> None:
    print(f"  {what}: {seconds:.1f} s")
    assert seconds <= limit, f"{what} exceeds {limit} s"
