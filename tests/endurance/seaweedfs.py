"""A SeaweedFS server on loopback, as a real S3 destination."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from nodes import Client, free_port, wait_until


def find_or_install(directory: Path) -> str:
    if program := shutil.which("weed"):
        return program
    create = ["micromamba", "create", "--quiet", "--yes", "--channel=conda-forge"]
    subprocess.run([*create, f"--prefix={directory}", "seaweedfs"], check=True)
    return f"{directory}/bin/weed"


@contextmanager
def bucket(directory: Path) -> Iterator[str]:
    """Returns the URL of an empty destination. The server has no users, and accepts any key."""
    directory.mkdir()
    ports = {part: free_port() for part in ("master", "volume", "filer", "s3")}
    command = [find_or_install(directory / "package"), "server", "-s3", "-dir=.", "-ip=127.0.0.1"]
    command += ["-master.telemetry=false", "-s3.port.iceberg=0", "-s3.iam=false"]
    command += ["-master.volumeSizeLimitMB=512", "-volume.max=32"]
    for part, port in ports.items():
        command += [f"-{part}.port={port}", f"-{part}.port.grpc={free_port()}"]
    with (directory / "log").open("wb") as log:
        server = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
    try:
        with closing(Client(ports["s3"])) as client:
            wait_until("a bucket", lambda: client.request("PUT", "/soak") == b"", 120)
            wait_until("a volume", lambda: client.request("PUT", "/soak/probe", "x") == b"", 120)
        keys = "access-key-id=any&secret-access-key=any"
        yield f"s3://soak/app?endpoint=http://127.0.0.1:{ports['s3']}&{keys}"
    finally:
        server.kill()
        server.wait()
