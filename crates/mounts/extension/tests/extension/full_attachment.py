"""Fails a COMMIT in an attached file after the database sys.argv[1] has committed."""

import resource
import sqlite3
import sys

connection = sqlite3.connect(sys.argv[1], isolation_level=None)
connection.execute("ATTACH ? AS other", [sys.argv[1] + ".other"])
connection.execute("CREATE TABLE other.u (v)")
connection.execute("CREATE TABLE t AS SELECT 1 v UNION SELECT 2")
cursor = connection.execute("SELECT v FROM t")


def fails(sql):
    try:
        connection.execute(sql)
    except sqlite3.OperationalError:
        return True
    return False


resource.setrlimit(resource.RLIMIT_FSIZE, (50_000, 50_000))
connection.execute("BEGIN")
connection.execute("INSERT INTO t VALUES (zeroblob(20000))")
connection.execute("INSERT INTO u VALUES (zeroblob(100000))")
assert fails("COMMIT")
assert "was committed" in connection.execute("PRAGMA sqlrep_status").fetchone()[0]
assert fails("INSERT INTO t VALUES (3)")
cursor.close()
connection.execute("INSERT INTO t VALUES (3)")
queries = ["PRAGMA integrity_check", "SELECT count(*) FROM t"]
print(*(connection.execute(sql).fetchall() for sql in queries))
