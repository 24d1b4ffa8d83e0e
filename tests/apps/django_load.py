"""Adds groups through Django's admin on several servers, while one of the servers is killed.

Arguments: the password of the user `admin`, and the address of each server. The script prints a
line when every server has acknowledged writes. It then reads the index of the server that is about
to be killed, continues until the other servers have acknowledged more writes, and prints the
acknowledged names as JSON.
"""

import http.client
import itertools
import json
import sys
import threading
import urllib.parse
from http.cookies import SimpleCookie

CLIENTS_PER_SERVER = 2
WRITES_PER_PHASE = 40
TIMEOUT_SECONDS = 120

password, servers = sys.argv[1], sys.argv[2:]
acknowledged: list[list[str]] = [[] for _ in servers]
failures = [0 for _ in servers]
progress = threading.Condition()
finished = threading.Event()


def request(server: str, path: str, cookies: dict[str, str], form: dict[str, str] | None) -> int:
    """Sends a GET, or a POST if there is a form. Updates the cookies and returns the status."""
    connection = http.client.HTTPConnection(server, timeout=TIMEOUT_SECONDS)
    headers = {"Cookie": "; ".join(f"{name}={value}" for name, value in cookies.items())}
    try:
        if form is None:
            connection.request("GET", path, headers=headers)
        else:
            body = urllib.parse.urlencode({**form, "csrfmiddlewaretoken": cookies["csrftoken"]})
            headers["Content-Type"] = "application/x-www-form-urlencoded"
            connection.request("POST", path, body, headers)
        response = connection.getresponse()
        response.read()
    finally:
        connection.close()
    for header in response.headers.get_all("Set-Cookie") or []:
        cookies.update({name: cookie.value for name, cookie in SimpleCookie(header).items()})
    return response.status


def add_groups(server: int, client: int, cookies: dict[str, str]) -> None:
    for number in itertools.count():
        name = f"group-{server}-{client}-{number}"
        try:
            status = request(servers[server], "/admin/auth/group/add/", cookies, {"name": name})
        except (OSError, http.client.HTTPException):
            status = None
        with progress:
            if status == 302:
                acknowledged[server].append(name)
            else:
                failures[server] += 1
            progress.notify_all()
        if finished.wait(0 if status == 302 else 0.05):
            return


def wait_for_more_writes(on: list[int]) -> None:
    with progress:
        goals = {server: len(acknowledged[server]) + WRITES_PER_PHASE for server in on}
        reached = progress.wait_for(
            lambda: all(len(acknowledged[server]) >= goal for server, goal in goals.items()),
            TIMEOUT_SECONDS,
        )
    assert reached, f"acknowledged: {list(map(len, acknowledged))}, failed: {failures}"


def main() -> None:
    # The session is stored in the database, so a login on one server is valid on all of them.
    cookies: dict[str, str] = {}
    assert request(servers[0], "/admin/login/", cookies, None) == 200
    login = {"username": "admin", "password": password}
    assert request(servers[0], "/admin/login/", cookies, login) == 302
    for server in servers:
        assert request(server, "/admin/", cookies, None) == 200

    everywhere = list(range(len(servers)))
    clients = [
        threading.Thread(target=add_groups, args=(server, client, dict(cookies)), daemon=True)
        for server in everywhere
        for client in range(CLIENTS_PER_SERVER)
    ]
    for client in clients:
        client.start()
    wait_for_more_writes(everywhere)
    assert not any(failures), f"requests failed before any server was killed: {failures}"
    print("under load", flush=True)

    killed = int(input())
    survivors = [server for server in everywhere if server != killed]
    wait_for_more_writes(survivors)
    finished.set()
    for client in clients:
        client.join()
    assert failures[killed] > 0, "the killed server did not fail"
    names = [name for of_server in acknowledged for name in of_server]
    print(json.dumps({"acknowledged": names, "failed": sum(failures[at] for at in survivors)}))


if __name__ == "__main__":
    main()
