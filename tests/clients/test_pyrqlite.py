"""Tests pyrqlite against a node of a cluster with TLS and authentication.

Like all Python programs, the client trusts the CA in SSL_CERT_FILE. Its `ssl_context` option can
select another CA. Each call is a separate transaction: `commit` and `rollback` do nothing, and
`executemany` is atomic.
"""

import datetime
import json
import logging

from pyrqlite import dbapi2
from pyrqlite.connections import Connection
from pyrqlite.cursors import Cursor

from target import Target, assert_fails, parse_target

INT64_MAX = 2**63 - 1


def connect(target: Target, password: str) -> Connection:
    return dbapi2.connect(
        scheme="https",
        host=target.host,
        port=target.port,
        user=target.user,
        password=password,
        timeout=30,
        detect_types=dbapi2.PARSE_DECLTYPES,
    )


def definitions_and_rows(cursor: Cursor) -> None:
    cursor.execute("DROP TABLE IF EXISTS person")
    cursor.execute(
        "CREATE TABLE person (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, weight REAL, active BOOL, photo BLOB, born DATE,"
        " seen TIMESTAMP, account INTEGER)"
    )
    cursor.execute("INSERT INTO person (name, weight, active) VALUES (?, ?, ?)", ("O'Brien", 71.5, True))
    assert cursor.lastrowid == 1, cursor.lastrowid
    cursor.execute(
        "INSERT INTO person (name, weight) VALUES (:name, :weight)", {"name": "Zoë \N{SNOWMAN}", "weight": 2}
    )
    assert cursor.lastrowid == 2, cursor.lastrowid
    cursor.executemany("INSERT INTO person (name) VALUES (?)", [(f"p{n}",) for n in range(1000)])
    assert cursor.rowcount == 1000, cursor.rowcount
    cursor.execute("UPDATE person SET weight = ? WHERE id > ?", (1.25, 2))
    assert cursor.rowcount == 1000, cursor.rowcount
    cursor.execute("DELETE FROM person WHERE id > 12")
    assert cursor.rowcount == 990, cursor.rowcount


def types(cursor: Cursor) -> None:
    cursor.execute("SELECT id, name, weight, active, photo FROM person WHERE id <= 2 ORDER BY id")
    assert [column[0] for column in cursor.description] == ["id", "name", "weight", "active", "photo"]
    first, second = cursor.fetchall()
    assert tuple(first) == (1, "O'Brien", 71.5, True, None), tuple(first)
    assert tuple(second) == (2, "Zoë \N{SNOWMAN}", 2.0, None, None), tuple(second)
    assert first["name"] == "O'Brien"
    assert [type(first[at]) for at in (0, 2, 3)] == [int, float, bool]
    seen = datetime.datetime(2024, 2, 29, 23, 59, 58, 120000)
    cursor.execute(
        "UPDATE person SET photo = ?, born = ?, seen = ? WHERE id = 1",
        (b"\x00\xff'", datetime.date(1999, 12, 31), seen),
    )
    cursor.execute("SELECT photo, born, seen FROM person WHERE id = 1")
    row = tuple(cursor.fetchone())
    assert row == (b"\x00\xff'", datetime.date(1999, 12, 31), seen), row


def big_integers(cursor: Cursor) -> None:
    for number in (INT64_MAX, -INT64_MAX, 2**53 + 1):
        cursor.execute("UPDATE person SET account = ? WHERE id = 1", (number,))
        cursor.execute("SELECT account FROM person WHERE account = ?", (number,))
        assert tuple(cursor.fetchone()) == (number,)


def fetching(cursor: Cursor) -> None:
    cursor.execute("SELECT name FROM person WHERE id > 1000")
    assert cursor.fetchall() == [] and cursor.fetchone() is None
    cursor.execute("SELECT id FROM person ORDER BY id")
    assert [row[0] for row in cursor.fetchmany(3)] == [1, 2, 3]
    assert [row[0] for row in cursor] == list(range(4, 13))


def levels(cursor: Cursor) -> None:
    for level in ("none", "weak", "linearizable", "strong"):
        cursor.execute("SELECT count(*) FROM person", consistency=level)
        (count,) = cursor.fetchone()
        # Level none may return a stale result, so only the absence of an error is checked.
        assert count == 12 or level == "none", (level, count)


def errors(cursor: Cursor) -> None:
    assert_fails(dbapi2.Error, "syntax error", lambda: cursor.execute("SELEC 1"))
    assert_fails(dbapi2.Error, "no such table: nowhere", lambda: cursor.execute("SELECT * FROM nowhere"))
    taken = "INSERT INTO person (name) VALUES (?)"
    assert_fails(dbapi2.Error, "UNIQUE constraint failed: person.name", lambda: cursor.execute(taken, ("O'Brien",)))
    # The client logs the error of `executemany` instead of raising it.
    cursor.executemany("INSERT INTO person (name) VALUES (?)", [("fresh",), ("O'Brien",)])
    cursor.execute("SELECT count(*) FROM person")
    assert tuple(cursor.fetchone()) == (12,), "a rejected write changed the database"


def queued(cursor: Cursor) -> None:
    cursor.execute("INSERT INTO person (name) VALUES (?)", ("q",), queue=True, wait=True)
    cursor.execute("DELETE FROM person WHERE name = 'q'")
    assert cursor.rowcount == 1, "the queued write was not applied, despite `wait`"


def redirects(connection: Connection, leader: str) -> None:
    """Checks that the client follows a 301 redirect to the leader and keeps using that node."""
    body = json.dumps(["INSERT INTO person (name) VALUES ('redirected')"])
    response = connection._fetch_response(
        "POST", "/db/execute?redirect", body=body, headers={"Content-Type": "application/json"}
    )
    assert response.status == 200, response.status
    results = json.loads(response.read())["results"]
    assert results[0]["rows_affected"] == 1, results
    assert f"{connection.host}:{connection.port}" == leader, (connection.host, connection.port, leader)


def main(target: Target) -> None:
    # The client also logs the errors that it raises.
    logging.getLogger("pyrqlite").setLevel(logging.CRITICAL)
    connection = connect(target, target.password)
    with connection.cursor() as cursor:
        for step in (definitions_and_rows, types, big_integers, fetching, levels, errors, queued):
            step(cursor)
    redirects(connection, target.leader)
    unauthorized = connect(target, "wrong").cursor()
    assert_fails(dbapi2.Error, "401", lambda: unauthorized.execute("SELECT 1"))


if __name__ == "__main__":
    main(parse_target())
