"""Writes two databases with each driver. Arguments: the HTTP and the dqlite address."""

import sys

import dqlitedbapi
import libsql

http, dqlite = sys.argv[1:]
connections = {name: dqlitedbapi.connect(dqlite, database=name) for name in ["a.db", "b.db"]}
connections |= {name: libsql.connect(f"http://{http}/dbs/{name}/") for name in ["c", "d"]}
for name, connection in connections.items():
    cursor = connection.cursor()
    cursor.execute("CREATE TABLE t (v)")
    cursor.execute("INSERT INTO t VALUES (?)", (name,))
    connection.commit()
for name, connection in connections.items():
    cursor = connection.cursor()
    cursor.execute("SELECT v FROM t")
    assert [tuple(row) for row in cursor.fetchall()] == [(name,)], name
    connection.close()
