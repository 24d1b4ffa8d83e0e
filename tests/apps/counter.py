"""Increments the shared counter with Python's sqlite3 module. Arguments: database, count."""

import sqlite3
import sys

connection = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=60)
assert connection.execute("PRAGMA journal_mode=WAL").fetchone() == ("wal",)
# The application's own functions are available, because its own SQLite runs the statements.
connection.create_function("successor", 1, lambda number: number + 1)
for _ in range(int(sys.argv[2])):
    connection.execute("BEGIN IMMEDIATE")
    (value,) = connection.execute("SELECT n FROM counter").fetchone()
    connection.execute("UPDATE counter SET n = successor(?)", (value,))
    connection.execute("INSERT INTO increments VALUES (?, 'Python')", (value,))
    connection.execute("COMMIT")
