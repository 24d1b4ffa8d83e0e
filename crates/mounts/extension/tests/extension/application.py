"""Runs commands on SQLite connections for application.rs, which describes the protocol."""

import sqlite3
import sys

connections = []


def run(command, *arguments):
    if command == "open":
        connections.append(sqlite3.connect(arguments[0], isolation_level=None, uri=True))
        return len(connections) - 1
    connection = connections[int(arguments[0])]
    if command == "sql":
        cursor = connection.execute(arguments[1])
        names = "|".join(column[0] for column in cursor.description or [])
        return names + "\0" + ";".join("|".join(map(str, row)) for row in cursor)
    if command == "backup":
        connection.backup(connections[int(arguments[1])])
    else:
        connection.close()
    return ""


for line in sys.stdin:
    try:
        print("ok", str(run(*line[:-1].split("\t"))).replace("\n", "\t"), flush=True)
    except sqlite3.Error as error:
        print("error", error.sqlite_errorcode, flush=True)
