"""ntfy from Debian's package, with a cache of messages and a database of accounts."""

import json

from load import Load, request
from machine import HOSTS, Machine

CACHE = "/var/cache/ntfy/cache.db"
ACCOUNTS = "/var/lib/ntfy/user.db"
FLAGS = f"--service ntfy --mount {CACHE} --port 2586"
ADDRESSES = [f"{address}:4080" for address in HOSTS.values()]
CONFIG = "/etc/ntfy/server.yml"
SETTINGS = f"""
listen-http: ":2586"
cache-file: {CACHE}
auth-file: {ACCOUNTS}
visitor-request-limit-burst: 100000
"""


def install(machine: Machine) -> None:
    machine.install("ntfy")
    machine.write(CONFIG, SETTINGS)
    machine.run("install -d -o _ntfy -g _ntfy /var/cache/ntfy /var/lib/ntfy")


def _read(host: str) -> set[str]:
    lines = request(host, "/notes/json?poll=1&since=all").splitlines()
    return {json.loads(line)["message"] for line in lines}


def new_load() -> Load:
    return Load(lambda host, text: request(host, "/notes", text.encode()), _read)
