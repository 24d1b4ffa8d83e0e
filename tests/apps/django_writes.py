"""Compares the rates of writing requests on two Django servers, in alternating slices.

Arguments: the password of the user `admin`, and the addresses of a server with separate commits
and of one with chained commits.
"""

import statistics
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

from django_load import password, request, servers

CLIENTS = 16
ROUNDS = 5
SLICE_SECONDS = 3
PAGES = {"A view that creates a row": "/create/", "The admin's form": "/admin/auth/group/add/"}


def log_in(server: str) -> dict[str, str]:
    cookies: dict[str, str] = {}
    form = {"username": "admin", "password": password}
    assert request(server, "/admin/login/", cookies, None) == 200
    assert request(server, "/admin/login/", cookies, form) == 302
    return cookies


def rate(server: str, path: str, cookies: dict[str, str]) -> float:
    def client(_: int) -> int:
        count = 0
        while time.monotonic() < began + SLICE_SECONDS:
            assert request(server, path, dict(cookies), {"name": uuid.uuid4().hex}) == 302
            count += 1
        return count

    began = time.monotonic()
    with ThreadPoolExecutor(CLIENTS) as pool:
        return sum(pool.map(client, range(CLIENTS))) / (time.monotonic() - began)


def main() -> None:
    sessions = {server: log_in(server) for server in servers}
    print(f"Requests per second with separate and with chained commits, {ROUNDS} rounds")
    for title, path in PAGES.items():
        rounds = [[rate(it, path, sessions[it]) for it in servers] for _ in range(ROUNDS + 1)][1:]
        separate, chained = map(statistics.median, zip(*rounds, strict=True))
        ratios = sorted(on / off for off, on in rounds)
        ratio = f"{statistics.median(ratios):.2f}x ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        print(f"  {title:<28}{separate:6.0f}{chained:6.0f}  {ratio}")


main()
