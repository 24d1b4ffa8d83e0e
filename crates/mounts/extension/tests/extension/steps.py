"""Runs single steps through SQLite's C interface for chains.rs, with the library preloaded.

The arguments are SQLite's shared library, or `python` for Python's own, and the database. Each line
of input is a command, and gets one line of output. `?log` after the library adds an error log,
`?shared` turns on shared caches for the process, and any other query becomes that of a URI.
"""

import ctypes
import sys

ROW, DONE, CONFIG_LOG, CONFIG_URI = 100, 101, 16, 17
Handler = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p)

library, path = sys.argv[1:]
library, _, option = library.partition("?")
ctypes.CDLL(__import__("_sqlite3").__file__ if library == "python" else library, ctypes.RTLD_GLOBAL)
# The global scope has the wrappers first, as it does for a program that is linked with SQLite.
sqlite = ctypes.CDLL(None)
sqlite.sqlite3_errmsg.restype = sqlite.sqlite3_column_text.restype = ctypes.c_char_p
db, paused, calls, logged = ctypes.c_void_p(), [], [], []
Logger = ctypes.CFUNCTYPE(None, ctypes.c_void_p, ctypes.c_int, ctypes.c_char_p)
logger = Logger(lambda _, code, message: logged.append(f"{code}: {message.decode()}"))
if option == "log":
    assert sqlite.sqlite3_config(CONFIG_LOG, logger, None) == 0
elif option == "shared":
    assert sqlite.sqlite3_enable_shared_cache(1) == 0
elif option:
    assert sqlite.sqlite3_config(CONFIG_URI, 1) == 0
    path = f"file:{path}?{option}"
assert sqlite.sqlite3_open(path.encode(), ctypes.byref(db)) == 0


@Handler
def count_call(_):
    calls.append(1)
    return 0


def finish(statement, rows):
    """Reads the message after the reset, as the drivers of Ruby and Node.js do."""
    while (code := sqlite.sqlite3_step(statement)) == ROW:
        rows.append(sqlite.sqlite3_column_text(statement, 0).decode())
    sqlite.sqlite3_reset(statement)
    if code != DONE:
        rows.append(f"[{sqlite.sqlite3_errmsg(db).decode()}]")
    sqlite.sqlite3_finalize(statement)
    return " ".join(rows)


def run(command):
    word, _, rest = command.partition(" ")
    if word == "version":
        return sqlite.sqlite3_libversion_number()
    if word == "handler":
        sqlite.sqlite3_progress_handler(db, 1, count_call, None)
        return ""
    if word == "calls":
        return bool(calls)
    if word == "logged":
        return logged
    if word == "resume":
        return finish(paused.pop(), [])
    statement, sql = ctypes.c_void_p(), rest if word == "pause" else command
    if sqlite.sqlite3_prepare_v2(db, sql.encode(), -1, ctypes.byref(statement), None):
        return f"[{sqlite.sqlite3_errmsg(db).decode()}]"
    if word != "pause":
        return finish(statement, [])
    assert sqlite.sqlite3_step(statement) == ROW
    paused.append(statement)
    return sqlite.sqlite3_column_text(statement, 0).decode()


for line in sys.stdin:
    print(str(run(line.strip())).replace("\n", " "), flush=True)
