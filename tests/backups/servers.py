"""Replica destinations: emulators of S3, Azure and Google Cloud Storage, and OpenSSH's server.

Each context manager yields the Litestream replica configuration for its server.
"""

import base64
import contextlib
import datetime
import hashlib
import hmac
import os
import shutil
import socket
import subprocess
import sys
import threading
import urllib.request

from programs import ENVIRONMENT, DIRECTORY, SERVERS, is_listening, free_port, running, wait_until

# Azurite's well-known default account, from its documentation.
ACCOUNT = "devstoreaccount1"
KEY = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="


@contextlib.contextmanager
def s3():
    port = free_port()
    serve = f"from moto.server import main; main(['-H', '127.0.0.1', '-p', '{port}'])"
    with running(sys.executable, "-c", serve, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        wait_until("the S3 emulator is listening", lambda: is_listening(port))
        urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{port}/bucket", method="PUT"), timeout=10)
        yield {"url": f"s3://bucket/app?endpoint=http://127.0.0.1:{port}&region=us-east-1"}


@contextlib.contextmanager
def google():
    port = free_port()
    with running(SERVERS[1], str(port)):
        wait_until("the Google Cloud Storage emulator is listening", lambda: is_listening(port))
        ENVIRONMENT["STORAGE_EMULATOR_HOST"] = f"http://127.0.0.1:{port}"
        yield {"url": "gs://bucket/app"}


@contextlib.contextmanager
def azure():
    port = free_port()
    args = [SERVERS[0], "--inMemoryPersistence", "--skipApiVersionCheck", "--disableTelemetry", "--blobHost=127.0.0.1", f"--blobPort={port}"]
    with running(*args, stdout=subprocess.DEVNULL):
        wait_until("the Azure emulator is listening", lambda: is_listening(port))
        endpoint = f"http://127.0.0.1:{port}/{ACCOUNT}"
        urllib.request.urlopen(new_container(f"{endpoint}/box?restype=container"), timeout=10)
        yield {"type": "abs", "endpoint": endpoint, "account-name": ACCOUNT, "account-key": KEY, "bucket": "box", "path": "app"}


def new_container(url):
    """Returns a request that creates the container, signed as in "Authorize with Shared Key"."""
    now = datetime.datetime.now(datetime.timezone.utc).strftime("%a, %d %b %Y %H:%M:%S GMT")
    headers = {"x-ms-date": now, "x-ms-version": "2021-08-06"}
    signed = "PUT" + "\n" * 12 + "".join(f"{name}:{value}\n" for name, value in headers.items())
    signed += f"/{ACCOUNT}/{ACCOUNT}/box\nrestype:container"
    signature = base64.b64encode(hmac.digest(base64.b64decode(KEY), signed.encode(), hashlib.sha256)).decode()
    headers["Authorization"] = f"SharedKey {ACCOUNT}:{signature}"
    return urllib.request.Request(url, method="PUT", headers=headers)


def openssh():
    """Returns sshd, ssh-keygen and their environment, unpacking Debian's packages if necessary."""
    found = [shutil.which(name, path="/usr/sbin:/usr/local/sbin:" + os.environ["PATH"]) for name in ("sshd", "ssh-keygen")]
    if all(found):
        return *found, {}
    packages = DIRECTORY / "packages"
    packages.mkdir()
    download = ["apt-get", "download", "-qq", "openssh-server", "openssh-client", "libwrap0"]
    if subprocess.run(download, cwd=packages, stderr=subprocess.DEVNULL).returncode != 0:
        # A fresh host has no package lists yet.
        subprocess.run(["apt-get", "update", "-qq"], check=True)
        subprocess.run(download, cwd=packages, check=True, stderr=subprocess.DEVNULL)
    for package in packages.glob("*.deb"):
        subprocess.run(["dpkg-deb", "-x", package, packages], check=True)
    libraries = next(packages.glob("usr/lib/*/libwrap.so.0")).parent
    return str(packages / "usr/sbin/sshd"), str(packages / "usr/bin/ssh-keygen"), {"LD_LIBRARY_PATH": str(libraries)}


def client():
    """Returns the path of OpenSSH's `sftp`, and adds the `ssh` that it needs to PATH."""
    unpacked = str(DIRECTORY / "packages/usr/bin")
    os.environ["PATH"] += os.pathsep + unpacked
    return shutil.which("sftp")


@contextlib.contextmanager
def sftp():
    program, keygen, environment = openssh()
    directory, port = DIRECTORY / "sshd", free_port()
    (directory / "data").mkdir(parents=True)
    for key in ("host", "user"):
        subprocess.run([keygen, "-q", "-t", "ed25519", "-N", "", "-f", directory / key], check=True)
    user, as_user = os.environ.get("USER", ""), []
    if os.getuid() == 0:
        # As root, sshd would require a dedicated user and directory for privilege separation.
        user, as_user = "nobody", ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
        DIRECTORY.chmod(0o755)
        for path in (directory / "data", directory / "host"):
            shutil.chown(path, "nobody")
    (directory / "config").write_text(
        f"Port {port}\nListenAddress 127.0.0.1\nHostKey {directory}/host\nAuthorizedKeysFile {directory}/user.pub\nPidFile none\n"
        "StrictModes no\nUsePAM yes\nPasswordAuthentication no\nKbdInteractiveAuthentication no\nSubsystem sftp internal-sftp\n"
    )
    args = [*as_user, program, "-D", "-e", "-f", str(directory / "config")]
    child = subprocess.Popen(args, env=os.environ | environment, stderr=(directory / "log").open("w"))
    try:
        wait_until("the SFTP server is listening", lambda: is_listening(port))
        yield {
            "type": "sftp",
            "host": f"127.0.0.1:{port}",
            "user": user,
            "path": str(directory / "data"),
            "key-path": str(directory / "user"),
            "host-key": " ".join((directory / "host.pub").read_text().split()[:2]),
        }
    finally:
        child.terminate()
        child.wait()


@contextlib.contextmanager
def cutting_proxy(port, cuts, rng):
    """Runs a TCP proxy that cuts `cuts` connections, each at a random offset in the client's data.

    Yields the proxy's port and the list of cut connections.
    """
    lost = []

    def forward(source, to, length):
        with contextlib.suppress(OSError):
            while length > 0 and (chunk := source.recv(min(length, 65536))):
                to.sendall(chunk)
                length -= len(chunk)
            if length == 0:
                lost.append(to)
        for end in (source, to):
            # Shut the socket down, so that a blocked peer notices immediately.
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def serve():
        with contextlib.suppress(OSError):
            while True:
                client, _ = listener.accept()
                server = socket.create_connection(("127.0.0.1", port))
                length = rng.randrange(1, 200_000) if len(lost) < cuts else sys.maxsize
                for way in ((client, server, length), (server, client, sys.maxsize)):
                    threading.Thread(target=forward, args=way, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield listener.getsockname()[1], lost
        listener.shutdown(socket.SHUT_RDWR)
