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

from place import Place, fails, given

BIGGEST = 2**63 - 1


def known_as(place: Place, password: str, netrc: Path) -> None:
    netrc.write_text(f"machine {place.host} login {place.user} password {password}\n")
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
    for number in (BIGGEST, -BIGGEST, 2**53 + 1):
        assert cursor.execute("SELECT ?", (number,)).results == [[number]]


def transactions(cursor: Cursor) -> None:
    pet = "INSERT INTO pets (name, owner_id) SELECT ?, id FROM owners WHERE uid = ?"
    done = cursor.executemany3((("INSERT INTO owners (uid) VALUES (?)", ("u3",)), (pet, ("Fido", "u3"))))
    assert [item.rows_affected for item in done.items] == [1, 1]
    undone = cursor.executemany3((("DELETE FROM pets", ()), (pet, (None, "u3"))), raise_on_error=False)
    assert undone.items[-1].error == "NOT NULL constraint failed: pets.name", undone.items
    both = cursor.executeunified3(((pet, ("Rex", "u1")), ("SELECT name FROM pets ORDER BY name", ())))
    assert both.items[1].results == [["Fido"], ["Rex"]], "a failed transaction changed the database"


def levels(place: Place, connection: Connection) -> None:
    for level in ("none", "weak", "linearizable", "strong"):
        result = connection.cursor(read_consistency=level, freshness="1m").execute("SELECT count(*) FROM owners")
        # Level none may return a stale result, so only the absence of an error is checked.
        assert result.results == [[3]] or level == "none", (level, result.results)
    assert "{}:{}".format(*connection.discover_leader()) == place.leader


def errors(cursor: Cursor) -> None:
    fails(DBError, "no such table: nowhere", lambda: cursor.execute("SELECT * FROM nowhere"))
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


def main(place: Place, folder: Path) -> None:
    netrc = folder / "netrc"
    known_as(place, place.password, netrc)
    connection = Connection([place.address], timeout=30, log=False)
    cursor = connection.cursor()
    for step in (definitions_and_rows, types, transactions):
        step(cursor)
    levels(place, connection)
    errors(cursor)
    explains(cursor)
    backups(connection, folder / "copy.db")
    known_as(place, "wrong", netrc)
    fails(UnexpectedResponse, "401", lambda: cursor.execute("SELECT 1"))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(given(), Path(folder))
