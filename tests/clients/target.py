"""The target node and the error assertion that the Python tests of `cargo xtask clients` share."""

import os
import sys
from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Target:
    """A node of a cluster with TLS and authentication."""

    host: str
    port: int
    leader: str
    user: str
    password: str

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"


def parse_target() -> Target:
    """Parses the arguments: the node and the leader, both as host:port."""
    address, leader = sys.argv[1:]
    host, port = address.rsplit(":", 1)
    return Target(host, int(port), leader, os.environ["CLIENT_USER"], os.environ["CLIENT_PASSWORD"])


def assert_fails(kind: type[Exception], message: str, action: Callable[[], object]) -> None:
    try:
        action()
    except kind as error:
        assert message in str(error), f"expected {message!r} in the error: {error}"
        return
    raise AssertionError(f"expected an error containing {message!r}")
