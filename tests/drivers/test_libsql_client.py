"""Tests libsql-client against a cluster with authentication.

The argument is the URL (http:, ws:, https:, wss: or libsql:), and CLIENT_TOKEN contains the token.
Over HTTP the client uses version 1 of the protocol, which has no interactive transactions.
"""

import os
import sys
from collections.abc import Callable

from libsql_client import ClientSync, LibsqlError, Statement, create_client_sync

INT64_MAX = 2**63 - 1


def assert_fails(code: str, message: str, action: Callable[[], object]) -> None:
    try:
        action()
    except LibsqlError as error:
        assert error.code == code and message in str(error), (error.code, str(error))
        return
    raise AssertionError(f"expected the error {code}")


def migration(client: ClientSync) -> None:
    client.batch(
        [
            "DROP TABLE IF EXISTS book",
            "DROP TABLE IF EXISTS author",
            "CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT UNIQUE NOT NULL)",
            "CREATE TABLE book (id INTEGER PRIMARY KEY, title TEXT, author INTEGER REFERENCES author, cover BLOB, printed DATE, sold INTEGER)",
        ]
    )
    client.batch(["ALTER TABLE book ADD COLUMN price REAL", "CREATE INDEX book_author ON book (author)"])


def values(client: ClientSync) -> None:
    insert = "INSERT INTO book (title, cover, printed, sold, price) VALUES (?, ?, ?, ?, ?)"
    added = client.execute(insert, ["Émile \N{SNOWMAN}", b"\x00\xff", "2024-02-29", INT64_MAX, 7.5])
    assert (added.rows_affected, added.last_insert_rowid) == (1, 1)
    found = client.execute("SELECT title, cover, printed, sold, price, author FROM book WHERE sold = :sold", {"sold": INT64_MAX})
    assert found.columns == ("title", "cover", "printed", "sold", "price", "author")
    assert found.rows[0].astuple() == ("Émile \N{SNOWMAN}", b"\x00\xff", "2024-02-29", INT64_MAX, 7.5, None)


def batches(client: ClientSync) -> None:
    insert = "INSERT INTO author (name) VALUES (?)"
    client.batch([Statement(insert, ["ann"]), Statement(insert, ["bob"])])
    assert_fails("SQLITE_CONSTRAINT", "UNIQUE", lambda: client.batch([Statement(insert, ["eve"]), Statement(insert, ["ann"])]))
    assert client.execute("SELECT count(*) FROM author").rows[0][0] == 2


def transactions(client: ClientSync) -> None:
    with client.transaction() as kept:
        kept.execute("INSERT INTO author (name) VALUES ('cid')")
        kept.execute("SAVEPOINT inner")
        kept.execute("DELETE FROM author")
        kept.execute("ROLLBACK TO inner")
        kept.execute("RELEASE inner")
        assert_fails("SQLITE_CONSTRAINT", "author.name", lambda: kept.execute("INSERT INTO author (name) VALUES ('ann')"))
        kept.commit()
    with client.transaction() as rolled_back:
        rolled_back.execute("DELETE FROM author")
        rolled_back.rollback()
    assert client.execute("SELECT count(*) FROM author").rows[0][0] == 3


def errors(client: ClientSync) -> None:
    assert_fails("SQLITE_ERROR", "no such table: nowhere", lambda: client.execute("SELECT * FROM nowhere"))


def main(url: str) -> None:
    with create_client_sync(url, auth_token=os.environ["CLIENT_TOKEN"]) as client:
        migration(client)
        values(client)
        batches(client)
        if url.startswith("ws"):
            transactions(client)
        errors(client)


main(sys.argv[1])
