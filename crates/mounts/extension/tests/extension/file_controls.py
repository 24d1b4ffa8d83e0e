"""Prints the code and the result of file controls that tune storage. Takes a database's path."""

import ctypes
import sys

SIZE_HINT = 5
CHUNK_SIZE = 6
PERSIST_WAL = 10
QUERY = -1

library = ctypes.CDLL("libsqlite3.so.0")
db = ctypes.c_void_p()
assert library.sqlite3_open(sys.argv[1].encode(), ctypes.byref(db)) == 0
for operation, number in [
    (CHUNK_SIZE, 65536),
    (PERSIST_WAL, QUERY),
    (PERSIST_WAL, 1),
    (PERSIST_WAL, QUERY),
]:
    value = ctypes.c_int(number)
    code = library.sqlite3_file_control(db, b"main", operation, ctypes.byref(value))
    print(code, value.value)
size = ctypes.c_int64(65536)
print(library.sqlite3_file_control(db, b"main", SIZE_HINT, ctypes.byref(size)), size.value)
assert library.sqlite3_close(db) == 0
