"""Tests rqdb against a node that requires authentication and accepts both HTTP and HTTPS.

The client connects to its configured nodes without TLS, and has no options for TLS or credentials.
However, it uses the requests library, which reads credentials from the file in NETRC. On a
follower, the client requests redirects and follows them to the leader over TLS, trusting the CA in
REQUESTS_CA_BUNDLE. Its asynchronous connection uses aiohttp and can't authenticate at all.
"""

import contextlib
import os
import sqlite3
import tempfile
from pathlib import Path

from rqdb.connection import Connection
from rqdb.cursor import Cursor
from rqdb.errors import DBError, UnexpectedResponse

from target import Target, assert_fails, parse_target

INT64_MAX = 2**63 - 1


def set_credentials(target: Target, password: str, netrc: Path) -> None:
    netrc.write_text(f"machine {target.host} login {target.user} password {password}\n")
    os.environ["NETRC"] = str(netrc)


def definitions_and_rows(cursor: Cursor) -> None:
    cursor.executemany2(
        (
            "DROP TABLE IF EXISTS pets",
            "DROP TABLE IF EXISTS owners",
            "CREATE TABLE owners (id INTEGER PRIMARY KEY, uid TEXT UNIQUE NOT NULL, name TEXT, weight REAL)",
            "CREATE TABLE pets (id INTEGER PRIMARY KEY, name TEXT NOT NULL, owner_id INTEGER NOT NULL REFERENCES owners(id))",
        )
    )
    cursor.execute("INSERT INTO owners (uid, name, weight) VALUES (?, ?, ?)", ("u1", "O'Brien \N{SNOWMAN}", 71.5))
    assert (cursor.rows_affected, cursor.last_insert_id) == (1, 1)
    cursor.execute("INSERT INTO owners (uid, name) VALUES (?, ?)", ("u2", None))
    many = cursor.executemany3([("INSERT INTO owners (uid) VALUES (?)", (f"m{n}",)) for n in range(1000)])
    assert sum(item.rows_affected or 0 for item in many.items) == 1000
    cursor.execute("DELETE FROM owners WHERE uid LIKE ?", ("m%",))
    assert cursor.rows_affected == 1000


def types(cursor: Cursor) -> None:
    cursor.execute("SELECT id, uid, name, weight FROM owners ORDER BY id")
    assert cursor.rowcount == 2
    assert cursor.fetchone() == [1, "u1", "O'Brien \N{SNOWMAN}", 71.5]
    assert cursor.fetchall() == [[2, "u2", None, None]]
    for number in (INT64_MAX, -INT64_MAX, 2**53 + 1):
        assert cursor.execute("SELECT ?", (number,)).results == [[number]]


def transactions(cursor: Cursor) -> None:
    pet = "INSERT INTO pets (name, owner_id) SELECT ?, id FROM owners WHERE uid = ?"
    done = cursor.executemany3((("INSERT INTO owners (uid) VALUES (?)", ("u3",)), (pet, ("Fido", "u3"))))
    assert [item.rows_affected for item in done.items] == [1, 1]
    rolled_back = cursor.executemany3((("DELETE FROM pets", ()), (pet, (None, "u3"))), raise_on_error=False)
    assert rolled_back.items[-1].error == "NOT NULL constraint failed: pets.name", rolled_back.items
    both = cursor.executeunified3(((pet, ("Rex", "u1")), ("SELECT name FROM pets ORDER BY name", ())))
    assert both.items[1].results == [["Fido"], ["Rex"]], "a failed transaction changed the database"


def levels(target: Target, connection: Connection) -> None:
    for level in ("none", "weak", "linearizable", "strong"):
        result = connection.cursor(read_consistency=level, freshness="1m").execute("SELECT count(*) FROM owners")
        # Level none may return a stale result, so only the absence of an error is checked.
        assert result.results == [[3]] or level == "none", (level, result.results)
    assert "{}:{}".format(*connection.discover_leader()) == target.leader


def errors(cursor: Cursor) -> None:
    assert_fails(DBError, "no such table: nowhere", lambda: cursor.execute("SELECT * FROM nowhere"))
    for sql, kind in (("SELEC 1", "is_syntax"), ("INSERT INTO owners (uid) VALUES ('u1')", "is_unique")):
        try:
            cursor.execute(sql)
        except DBError as error:
            assert getattr(error, kind), error
        else:
            raise AssertionError(f"{sql} should have failed")


def explains(cursor: Cursor) -> None:
    plan = cursor.explain("SELECT name FROM owners WHERE uid = ?", ("u1",))
    assert "SEARCH owners USING INDEX" in plan, plan


def backups(connection: Connection, file: Path) -> None:
    with file.open("wb") as copy:
        connection.backup(copy)
    with contextlib.closing(sqlite3.connect(file)) as database:
        assert database.execute("SELECT count(*) FROM pets").fetchone() == (2,)


def main(target: Target, directory: Path) -> None:
    netrc = directory / "netrc"
    set_credentials(target, target.password, netrc)
    connection = Connection([target.address], timeout=30, log=False)
    cursor = connection.cursor()
    for step in (definitions_and_rows, types, transactions):
        step(cursor)
    levels(target, connection)
    errors(cursor)
    explains(cursor)
    backups(connection, directory / "copy.db")
    set_credentials(target, "wrong", netrc)
    assert_fails(UnexpectedResponse, "401", lambda: cursor.execute("SELECT 1"))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(parse_target(), Path(directory))
