"""The target node and the error assertion that the Python tests of `cargo xtask clients` share."""

import os
import sys
from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Place:
    """A node of a cluster with TLS and authentication."""

    host: str
    port: int
    leader: str
    user: str
    password: str

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"


def given() -> Place:
    """Parses the arguments: the node and the leader, both as host:port."""
    address, leader = sys.argv[1:]
    host, port = address.rsplit(":", 1)
    return Place(host, int(port), leader, os.environ["CLIENT_USER"], os.environ["CLIENT_PASSWORD"])


def fails(kind: type[Exception], says: str, action: Callable[[], object]) -> None:
    try:
        action()
    except kind as error:
        assert says in str(error), f"expected {says!r} in the error: {error}"
        return
    raise AssertionError(f"expected an error containing {says!r}")
