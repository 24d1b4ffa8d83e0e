"""Process helpers for the scripts in this directory.

`cargo xtask replicas` passes the paths of sqlrep, Litestream, an empty directory and the storage
emulators.
"""

import contextlib
import os
import pathlib
import signal
import socket
import subprocess
import sys
import time

SQLREP, LITESTREAM, FOLDER = *sys.argv[1:3], pathlib.Path(sys.argv[3])
SERVERS = sys.argv[4:]

# Use dummy credentials for the local S3 server, never the host's own credentials.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "LITESTREAM_"))}
ENVIRONMENT |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}


def free_port():
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        return taken.getsockname()[1]


def until(what, holds, seconds=60):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"timed out after {seconds} s waiting until {what}"
        time.sleep(0.02)


def answers(port):
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1):
        return True
    return False


@contextlib.contextmanager
def running(*words, **more):
    """Runs a program during the block, then interrupts it and checks that it exits cleanly."""
    child = subprocess.Popen(words, env=ENVIRONMENT, **more)
    try:
        yield child
        child.send_signal(signal.SIGINT)
        assert child.wait(timeout=60) in (0, -signal.SIGINT, 255), f"{words}: {child.returncode}"
    finally:
        child.kill()
        child.wait()


def run(*words, fails=False):
    done = subprocess.run(words, env=ENVIRONMENT, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode != 0) == fails, f"{words}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout
