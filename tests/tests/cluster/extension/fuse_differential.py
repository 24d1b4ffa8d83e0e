"""Runs the same statements on a plain database and on the mounts of two nodes, and compares them.

usage: fuse_differential.py BINDING PATH_ON_ONE_NODE PATH_ON_ANOTHER_NODE

The binding is `sqlite3`, `apsw`, or another module with a function `connect(uri)`.
"""

import importlib
import os
import random
import sys

BINDING, HERE, THERE = sys.argv[1:]
RANDOM = random.Random(1)
MMAP_SIZE = os.environ.get("MMAP_SIZE", "100000000")


def connect(path, options=""):
    uri = f"file:{path}?{options}"
    if BINDING == "sqlite3":
        import sqlite3

        return sqlite3.connect(uri, uri=True, isolation_level=None, timeout=60)
    if BINDING != "apsw":
        return importlib.import_module(BINDING).connect(uri)
    import apsw

    flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_URI
    connection = apsw.Connection(uri, flags=flags)
    connection.set_busy_timeout(60_000)
    return connection


PLAIN, WITNESS = connect(":memory:"), connect(THERE)


def run(connection, *statements):
    """Runs statements on a mount and on the plain database, and checks the other node."""
    for sql in statements:
        assert list(connection.execute(sql)) == list(PLAIN.execute(sql)), sql
    for sql in "SELECT * FROM t", "PRAGMA user_version":
        assert list(WITNESS.execute(sql)) == list(PLAIN.execute(sql)), statements


def configure(connection, *pragmas):
    for pragma in pragmas:
        list(connection.execute(f"PRAGMA {pragma}"))


def change():
    key, length = RANDOM.randrange(60), RANDOM.randrange(12_000)
    return RANDOM.choice(
        [
            f"REPLACE INTO t VALUES ({key}, printf('%.*c', {length}, 'a'))",
            f"REPLACE INTO t VALUES ({key}, printf('%.*c', {length}, 'b'))",
            f"DELETE FROM t WHERE k BETWEEN {key} AND {key + 3}",
            f"UPDATE t SET v = v || 'x' WHERE k > {key}",
            f"PRAGMA user_version = {length}",
        ]
    )


def transaction():
    statements = ["BEGIN IMMEDIATE"]
    for _ in range(RANDOM.randrange(8)):
        end = RANDOM.choice([None, "ROLLBACK TO s", "RELEASE s"])
        statements += ["SAVEPOINT s", change(), end] if end else [change()]
    return [*statements, RANDOM.choice(["COMMIT", "COMMIT", "COMMIT", "ROLLBACK"])]


run(connect(HERE), "DROP TABLE IF EXISTS t", "PRAGMA user_version = 0",
    "CREATE TABLE t (k INTEGER PRIMARY KEY, v)", "CREATE INDEX by_v ON t (v)")

# Without powersafe overwrite, SQLite pads each commit.
for options in "", "psow=0":
    for mode in "delete", "truncate", "persist", "memory", "off", "wal":
        connection = connect(HERE, options)
        assert list(connection.execute(f"PRAGMA journal_mode = {mode}")) == [(mode,)]
        for level in "OFF", "NORMAL", "FULL":
            configure(connection, f"synchronous = {level}")
            run(connection, change())
        connection.close()

# A small cache spills into the WAL.
connections = [connect(HERE), connect(HERE, "psow=0"), connect(THERE)]
for connection in connections:
    configure(connection, "cache_size = 5", f"mmap_size = {MMAP_SIZE}", "wal_autocheckpoint = 100")
for _ in range(60):
    run(RANDOM.choice(connections), *transaction())

connection = connections[0]
for mode in "PASSIVE", "FULL", "RESTART", "TRUNCATE":
    run(connection, change())
    assert list(connection.execute(f"PRAGMA wal_checkpoint({mode})"))[0][0] == 0
run(connection, "DELETE FROM t WHERE k % 2", "VACUUM")

# Commits under an open cursor.
for (key,) in connection.execute("SELECT k FROM t"):
    run(connection, f"UPDATE t SET v = 'seen' WHERE k = {key}")

# SQLite uses the index in shared memory only if it has read before it enters exclusive mode.
for connection in connections[0], connect(HERE):
    configure(connection, "locking_mode = EXCLUSIVE", "wal_autocheckpoint = 5")
    for _ in range(10):
        run(connection, *transaction())
    connection.close()

run(WITNESS, "PRAGMA integrity_check")
