"""Transfers money in four threads until standard input ends, and then prints what is certain."""

import contextlib
import itertools
import json
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

path, first_id = sys.argv[1], int(sys.argv[2])
ids, is_over = itertools.count(first_id), threading.Event()
done, absent, errors = [], [], []


def transfer(db, id):
    db.execute("BEGIN IMMEDIATE")
    # This query waits for the earlier commits, and so ends their chain.
    if id % 5 == 0:
        assert db.execute("SELECT sum(balance) FROM accounts").fetchall() == [(0,)]
    db.execute("UPDATE accounts SET balance = balance - 1 WHERE id = ? % 50", [id])
    db.execute("UPDATE accounts SET balance = balance + 1 WHERE id = 50")
    db.execute("INSERT INTO ledger VALUES (?)", [id])
    db.execute("ROLLBACK" if id % 7 == 0 else "COMMIT")
    (absent if id % 7 == 0 else done).append(id)


def work():
    db = sqlite3.connect(path, isolation_level=None, timeout=60)
    while not is_over.is_set():
        try:
            transfer(db, id := next(ids))
        except sqlite3.OperationalError as error:
            status = db.execute("PRAGMA sqlrep_status").fetchall()
            errors.append(f"{error.sqlite_errorname}: {status}")
            if error.sqlite_errorcode != sqlite3.SQLITE_IOERR_FSYNC:
                absent.append(id)
            # After a loss, it reports an error too.
            with contextlib.suppress(sqlite3.OperationalError):
                db.rollback()
            assert not db.in_transaction
        try:
            # A row that a reader has seen is never lost.
            newest = db.execute("SELECT id FROM ledger ORDER BY rowid DESC LIMIT 1")
            done.extend(id for (id,) in newest)
        except sqlite3.OperationalError as error:
            errors.append(error.sqlite_errorname)


with ThreadPoolExecutor(4) as pool:
    threads = [pool.submit(work) for _ in range(4)]
    sys.stdin.read()
    is_over.set()
    for thread in threads:
        thread.result()
print(json.dumps([done, absent, errors]))
