"""Writes in a transaction and prints a query's result. Arguments: module, database, write, query."""

import asyncio
import ctypes
import importlib
import sys

MODULE, PATH, WRITE, QUERY = sys.argv[1:]


def with_dbapi() -> str:
    connection = importlib.import_module(MODULE).connect(PATH)
    cursor = connection.cursor()
    cursor.execute(WRITE)
    connection.commit()
    cursor.execute(QUERY)
    [(value,)] = cursor.fetchall()
    cursor.close()
    connection.close()
    return value


def with_apsw() -> str:
    import apsw

    connection = apsw.Connection(PATH)
    with connection:
        connection.execute(WRITE)
    return connection.execute(QUERY).get


async def with_sqlalchemy() -> str:
    from sqlalchemy.ext.asyncio import create_async_engine

    engine = create_async_engine(f"sqlite+aiosqlite:///{PATH}")
    async with engine.begin() as connection:
        await connection.exec_driver_sql(WRITE)
    async with engine.connect() as connection:
        value = (await connection.exec_driver_sql(QUERY)).scalar_one()
    await engine.dispose()
    return value


def with_dlopen() -> str:
    sqlite, connection = ctypes.CDLL("libsqlite3.so.0"), ctypes.c_void_p()
    assert sqlite.sqlite3_open(PATH.encode(), ctypes.byref(connection)) == 0
    script = f"BEGIN; {WRITE}; COMMIT; {QUERY}".encode()
    cells, count = ctypes.POINTER(ctypes.c_char_p)(), ctypes.byref(ctypes.c_int())
    code = sqlite.sqlite3_get_table(connection, script, ctypes.byref(cells), count, count, None)
    assert code == 0 and cells, f"SQLite returned {code}"
    # The first cell is the name of the column.
    return cells[1].decode()


SPECIAL = {
    "aiosqlite": lambda: asyncio.run(with_sqlalchemy()),
    "apsw": with_apsw,
    "ctypes": with_dlopen,
}
print(SPECIAL.get(MODULE, with_dbapi)())
