"""A client of the soak, which prints its number of commits. Any failure ends it.

usage: soak_client.py SECONDS RATE mount FILE | SECONDS RATE http PORT DATABASE...
"""

import random
import secrets
import sqlite3
import sys
import time
from collections.abc import Callable

from nodes import Client

SCHEMA = [
    "CREATE TABLE account (id INTEGER PRIMARY KEY, commits INTEGER NOT NULL)",
    "CREATE TABLE event (id INTEGER PRIMARY KEY, account INTEGER, body BLOB)",
    "CREATE INDEX event_by_account ON event (account)",
]
READS_PER_COMMIT = 4
SHARE_OF_RETRIES = 0.1


def transaction(database: str) -> list[str]:
    """Old rows are deleted, so that growing memory can't be explained by growing data."""
    account, kept = random.randrange(1000), 20000 if database == "default" else 200
    return [
        f"INSERT OR IGNORE INTO account VALUES ({account}, 0)",
        f"UPDATE account SET commits = commits + 1 WHERE id = {account}",
        f"INSERT INTO event VALUES (NULL, {account}, randomblob({random.randrange(20, 2000)}))",
        f"DELETE FROM event WHERE id < (SELECT max(id) FROM event) - {kept}",
    ]


def query() -> str:
    return f"SELECT id, length(body) FROM event WHERE account = {random.randrange(1000)}"


def on_mount(path: str) -> Callable[[], None]:
    # A writer on a paused disk keeps the write lock, and others are queued ahead.
    database = sqlite3.connect(path, timeout=30)

    def step() -> None:
        with database:
            for statement in transaction("default"):
                database.execute(statement)
        for _ in range(READS_PER_COMMIT):
            database.execute(query()).fetchall()

    return step


def over_http(port: str, *databases: str) -> Callable[[], None]:
    client = Client(int(port))

    def step() -> None:
        database = random.choice(databases)
        statements = transaction(database)
        key = secrets.token_hex(16)
        client.sql(*statements, database=database, key=key)
        if random.random() < SHARE_OF_RETRIES:
            # The soak finds a second execution when it counts the commits.
            client.sql(*statements, database=database, key=key)
        for _ in range(READS_PER_COMMIT):
            level = random.choice(["none", "weak", "linearizable"])
            client.sql(query(), database=random.choice(databases), options=f"level={level}")

    return step


def main() -> None:
    seconds, rate, kind, *target = sys.argv[1:]
    step = on_mount(*target) if kind == "mount" else over_http(*target)
    started, commits = time.monotonic(), 0
    while (elapsed := time.monotonic() - started) < float(seconds):
        time.sleep(max(0, commits / float(rate) - elapsed))
        step()
        commits += 1
    print(commits)


if __name__ == "__main__":
    main()
