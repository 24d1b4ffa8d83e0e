"""Uses a VFS that borrows the methods of the default one, as PROJ's does. Takes database paths."""

import ctypes
import sqlite3
import sys

FILE_POINTER = 7


class Vfs(ctypes.Structure):
    _fields_ = [
        ("sizes", ctypes.c_int * 3),
        ("next", ctypes.c_void_p),
        ("name", ctypes.c_char_p),
        ("app_data", ctypes.c_void_p),
        ("methods", ctypes.c_void_p * 16),
        ("private", ctypes.c_void_p * 64),
    ]


sqlite3.connect(":memory:").close()
library = ctypes.CDLL("libsqlite3.so.0")
library.sqlite3_vfs_find.restype = ctypes.POINTER(Vfs)
default = library.sqlite3_vfs_find(None).contents
assert default.name == b"sqlrep", default.name
derived = Vfs(sizes=default.sizes, name=b"derived", methods=default.methods)
assert library.sqlite3_vfs_register(ctypes.byref(derived), 0) == 0

for path in sys.argv[1:]:
    connection = sqlite3.connect(f"file:{path}?vfs=derived", uri=True, isolation_level=None)
    connection.execute("CREATE TABLE t AS SELECT date() > '2000' AS v")
    connection.close()

# PROJ also gives each open file a copy of its table of methods.
for sql in [b"SELECT * FROM t", b"INSERT INTO t VALUES (2); DELETE FROM t WHERE v = 2"]:
    db, file = ctypes.c_void_p(), ctypes.POINTER(ctypes.c_void_p)()
    assert library.sqlite3_open(sys.argv[1].encode(), ctypes.byref(db)) == 0
    assert library.sqlite3_file_control(db, None, FILE_POINTER, ctypes.byref(file)) == 0
    table = (ctypes.c_void_p * 64)()
    ctypes.memmove(table, file[0], 19 * ctypes.sizeof(ctypes.c_void_p))
    file[0] = ctypes.addressof(table)
    assert library.sqlite3_exec(db, sql, None, None, None) == 0
    assert file[0] == ctypes.addressof(table)
    assert library.sqlite3_close(db) == 0

assert library.sqlite3_vfs_unregister(ctypes.byref(derived)) == 0
