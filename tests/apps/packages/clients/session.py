"""Runs statements from standard input. Arguments: `apsw` or a SQLite library, and a `file:` URI.

Each line has the name of a connection and a statement. The response has the extended result code,
followed by the rows as JSON or by the error message.
"""

import ctypes
import json
import sys
from collections.abc import Callable
from functools import cache

import apsw

LIBRARY, URI = sys.argv[1:]
BUSY_TIMEOUT_MS = 10_000
FLAGS = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_URI

Connection = Callable[[str], object]


def open_with_apsw() -> Connection:
    connection = apsw.Connection(URI, FLAGS)
    connection.set_busy_timeout(BUSY_TIMEOUT_MS)
    return lambda sql: connection.execute(sql).fetchall()


def open_with_library() -> Connection:
    sqlite, connection = ctypes.CDLL(LIBRARY), ctypes.c_void_p()
    sqlite.sqlite3_errmsg.restype = ctypes.c_char_p

    def check(code: int) -> None:
        if code != 0:
            error = apsw.Error(sqlite.sqlite3_errmsg(connection).decode())
            error.extendedresult = sqlite.sqlite3_extended_errcode(connection)
            raise error

    def run(sql: str) -> object:
        cells, rows = ctypes.POINTER(ctypes.c_char_p)(), ctypes.c_int()
        outputs = ctypes.byref(cells), ctypes.byref(rows), None, None
        check(sqlite.sqlite3_get_table(connection, sql.encode(), *outputs))
        # Every query has one column, whose name is in the first cell.
        values = [[cells[1 + row].decode()] for row in range(rows.value)]
        sqlite.sqlite3_free_table(cells)
        return values

    check(sqlite.sqlite3_open_v2(URI.encode(), ctypes.byref(connection), FLAGS, None))
    check(sqlite.sqlite3_busy_timeout(connection, BUSY_TIMEOUT_MS))
    return run


@cache
def connect(_name: str) -> Connection:
    return open_with_apsw() if LIBRARY == "apsw" else open_with_library()


for line in sys.stdin:
    name, statement = line.strip().split(" ", 1)
    try:
        print(0, json.dumps(connect(name)(statement)), flush=True)
    except apsw.Error as error:
        print(error.extendedresult, error, flush=True)
