"""Uses one connection to the database sys.argv[1] in a parent and in its children."""

import os
import sqlite3
import sys
import traceback

connection = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
connection.execute("CREATE TABLE forks AS SELECT 0 v")


def fork(action):
    if child := os.fork():
        return child
    status = 1
    try:
        action()
        status = 0
    except Exception:
        traceback.print_exc()
    finally:
        os._exit(status)


def increment():
    for _ in range(20):
        connection.execute("UPDATE forks SET v = v + 1")


def commit_inherited_transaction():
    try:
        connection.execute("COMMIT")
    except sqlite3.OperationalError:
        connection.close()
    else:
        raise AssertionError("the child committed its parent's transaction")


children = [fork(increment) for _ in range(3)]
increment()
assert all(os.waitpid(child, 0)[1] == 0 for child in children)

connection.execute("BEGIN")
increment()
assert os.waitpid(fork(commit_inherited_transaction), 0)[1] == 0
connection.execute("COMMIT")
print(connection.execute("SELECT v FROM forks").fetchone()[0])
