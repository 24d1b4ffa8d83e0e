"""Uses a VFS that borrows the methods of the default one, as PROJ's does. Takes database paths."""

import ctypes
import sqlite3
import sys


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
assert library.sqlite3_vfs_unregister(ctypes.byref(derived)) == 0
