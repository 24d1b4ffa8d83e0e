"""usage: client.py write|read isso|pocketbase|sqlrep HOST:PORT...

Runs in a container. `write` stores unique texts until its input ends, and prints each outcome.
`read` prints the stored texts. Requests are those of the user admin if ADMIN_PASSWORD is set.
"""

import base64
import itertools
import json
import os
import select
import sys
import threading
import time
import uuid
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any

NOTES = "/api/collections/notes/records"
TABLE = "CREATE TABLE IF NOT EXISTS written (text)"


def request(host: str, path: str, body: object = None) -> Any:
    with closing(HTTPConnection(host, timeout=3)) as connection:
        connection.connect()
        # A supervisor holds a connection for up to 30 s.
        connection.sock.settimeout(40)
        headers = {"Content-Type": "application/json"}
        if password := os.environ.get("ADMIN_PASSWORD"):
            pair = base64.b64encode(f"admin:{password}".encode()).decode()
            headers["Authorization"] = f"Basic {pair}"
        if body is None:
            connection.request("GET", path, headers=headers)
        else:
            connection.request("POST", path, json.dumps(body), headers)
        response = connection.getresponse()
        if response.status not in (200, 201):
            raise HTTPException(f"status {response.status}")
        return json.load(response)


def write(program: str, host: str, text: str) -> None:
    if program == "isso":
        request(host, "/new?uri=/", {"text": text, "title": "Notes"})
    elif program == "pocketbase":
        request(host, NOTES, {"text": text})
    else:
        statements = [[TABLE], ["INSERT INTO written VALUES (?)", text]]
        reply = request(host, "/db/execute", statements)
        if "error" in json.dumps(reply):
            raise HTTPException(reply)


def read(program: str, host: str) -> list[str]:
    if program == "isso":
        return [row["text"] for row in request(host, "/?uri=/&plain=1")["replies"]]
    if program == "pocketbase":
        pages = (request(host, f"{NOTES}?perPage=1000&page={n}") for n in itertools.count(1))
        filled = itertools.takewhile(lambda page: page["items"], pages)
        return [row["text"] for page in filled for row in page["items"]]
    reply = request(host, "/db/query?level=linearizable", ["SELECT text FROM written"])
    return [text for [text] in reply["results"][0]["values"]]


def attempt(program: str, host: str) -> None:
    began, text, outcome = time.time(), uuid.uuid4().hex, "ok"
    try:
        write(program, host, text)
    except OSError as error:
        outcome = type(error).__name__
    except (HTTPException, ValueError) as error:
        outcome = str(error)
    # One call for each line keeps the threads' lines apart.
    os.write(1, f"{json.dumps([began, time.time(), text, outcome])}\n".encode())


def main(action: str, program: str, *hosts: str) -> None:
    if action == "read":
        print(*read(program, hosts[0]))
        return
    for host in itertools.cycle(hosts):
        # A write that waits must not hide the connections that would be refused meanwhile.
        threading.Thread(target=attempt, args=(program, host), daemon=True).start()
        if select.select([sys.stdin], [], [], 0.2)[0]:
            return


if __name__ == "__main__":
    main(*sys.argv[1:])
