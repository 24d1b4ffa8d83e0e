"""An application that evaluates each line of its input, and prints the value or SQLite's error.

usage: program.py PATH

Its functions also inspect and evict the kernel's cache of the database files that it has open.
"""

import ctypes
import mmap
import os
import re
import sqlite3
import sys

PATH = sys.argv[1]
DATABASE_FILE = re.compile(r"/views/\d+( \(deleted\))?$")
FILE_BYTES_MAX = 32 << 20
LIBC = ctypes.CDLL(None, use_errno=True)
connections = []


def connect(*pragmas, options=""):
    """Opens the connection that `sql` then uses. SQLite's own cache is too small to matter."""
    db = sqlite3.connect(f"file:{PATH}?{options}", uri=True, isolation_level=None, timeout=60)
    connections.append(db)
    for pragma in *pragmas, "cache_size = 10":
        db.execute(f"PRAGMA {pragma}").fetchall()


def sql(statement):
    rows = connections[-1].execute(statement).fetchall()
    return rows[0][0] if rows else None


def descriptors():
    with os.scandir("/proc/self/fd") as entries:
        return [int(it.name) for it in entries if DATABASE_FILE.search(os.readlink(it.path))]


def mappings():
    """Returns the address and the length of each mapping of a database file."""
    with open("/proc/self/maps") as lines:
        ranges = [line.split()[0].split("-") for line in lines if DATABASE_FILE.search(line)]
    return [(int(start, 16), int(end, 16) - int(start, 16)) for start, end in ranges]


def mapped_pages():
    return sum(length for _, length in mappings()) // mmap.PAGESIZE


def call(function, address, length, argument):
    if function(ctypes.c_void_p(address), ctypes.c_size_t(length), argument) != 0:
        raise OSError(ctypes.get_errno(), function.__name__)


def cached_bytes():
    pages = 0
    for descriptor in descriptors():
        # Python's own `mmap` checks the length against `fstat`, which doesn't report the size.
        length, LIBC.mmap.restype = FILE_BYTES_MAX, ctypes.c_void_p
        address = LIBC.mmap(
            None, ctypes.c_size_t(length), mmap.PROT_READ, mmap.MAP_SHARED, descriptor, None
        )
        flags = ctypes.create_string_buffer(length // mmap.PAGESIZE)
        call(LIBC.mincore, address, length, flags)
        call(LIBC.munmap, address, length, 0)
        pages += sum(flag & 1 for flag in flags.raw)
    return pages * mmap.PAGESIZE


def evict():
    """Does what a lack of memory would do. The kernel evicts a page only after its mappings."""
    for address, length in mappings():
        call(LIBC.madvise, address, length, mmap.MADV_DONTNEED)
    for descriptor in descriptors():
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    return cached_bytes()


def read_mapping():
    """Reads the start of the mapping, as SQLite does if page 1 has left its cache."""
    return ctypes.string_at(mappings()[0][0], 15).decode()


def fork_reader():
    """Starts a child that reads the connection's file until it is killed, and returns its ID."""
    [descriptor] = descriptors()
    if child := os.fork():
        return child
    parent = os.getppid()
    while os.getppid() == parent:
        os.fstat(descriptor)
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        for offset in range(0, 1 << 20, 4096):
            os.pread(descriptor, 4096, offset)
    os._exit(0)


for line in sys.stdin:
    try:
        value = eval(line)
    except sqlite3.Error as error:
        value = error.sqlite_errorname
    print(value, flush=True)
