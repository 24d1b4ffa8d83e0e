"""Process helpers for the scripts in this directory.

`cargo xtask backups` passes the paths of sqlrep, Litestream, an empty directory and the storage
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

SQLREP, LITESTREAM, DIRECTORY = *sys.argv[1:3], pathlib.Path(sys.argv[3])
SERVERS = sys.argv[4:]

# Use dummy credentials for the local S3 server, never the host's own credentials.
# .cargo/without-cloud has removed those, and has disabled the metadata services.
assert os.environ.get("AWS_EC2_METADATA_DISABLED") == "true", "run this script with cargo xtask backups"
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("LITESTREAM_")}
ENVIRONMENT |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def wait_until(what, condition, seconds=60):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"timed out after {seconds} s waiting until {what}"
        time.sleep(0.02)


def is_listening(port):
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1):
        return True
    return False


@contextlib.contextmanager
def running(*args, **options):
    """Runs a program during the block, then interrupts it and checks that it exits cleanly."""
    child = subprocess.Popen(args, env=ENVIRONMENT, **options)
    try:
        yield child
        child.send_signal(signal.SIGINT)
        assert child.wait(timeout=60) in (0, -signal.SIGINT, 255), f"{args}: {child.returncode}"
    finally:
        child.kill()
        child.wait()


def run(*args, fails=False):
    done = subprocess.run(args, env=ENVIRONMENT, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode != 0) == fails, f"{args}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout
