"""Four builds of SQLite transfer money through `sqlrep mount` while nodes and daemons fail."""

import json
import random
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

from cluster import NODES, Cluster
from install import CLIENTS, Installer
from load import Load, Outcome, Writer, check_stored, print_outcomes, running
from processes import Command, Server, output_of, wait_until
from session import Session, StatementError

ACCOUNTS, ROUNDS = 20, 2

SCHEMA = [
    "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER)",
    "CREATE TABLE ledger (id TEXT PRIMARY KEY, payer, payee, amount, padding)",
    # Without it, every audit would read the padding once for each account.
    "CREATE INDEX transfers ON ledger (payer, payee, amount)",
    "INSERT INTO accounts VALUES " + ", ".join(f"({key}, 0)" for key in range(ACCOUNTS)),
]

# Counts the accounts whose balance agrees with the ledger, which implies that the total is kept.
AUDIT = """SELECT count(*) FROM accounts WHERE balance =
    (SELECT total(amount * ((payee = accounts.id) - (payer = accounts.id))) FROM ledger)"""

SQLITE_BUSY, SQLITE_IOERR, SQLITE_CANTOPEN, SQLITE_PROTOCOL = 5, 10, 14, 15
SQLITE_IOERR_WRITE = 778


class Teller:
    """Drives a client process, which has one connection that writes and another that audits."""

    def __init__(self, command: Command, daemon: Server) -> None:
        self.command, self.daemon = command, daemon
        self.errors: Counter[str] = Counter()
        self._start()

    def transfer(self, unique: str) -> Outcome:
        payer, payee = random.sample(range(ACCOUNTS), 2)
        amount, outcome = random.randrange(1, 100), "rejected"
        try:
            self.run("writer", "BEGIN IMMEDIATE")
            for account, change in (payer, -amount), (payee, amount):
                # The balance passes through the client, so a stale read would lose an update.
                old = self.run("writer", f"SELECT balance FROM accounts WHERE id = {account}")
                new = int(old) + change
                self.run("writer", f"UPDATE accounts SET balance = {new} WHERE id = {account}")
            assert self.run("auditor", AUDIT) == str(ACCOUNTS), f"{unique} saw a wrong balance"
            row = f"'{unique}', {payer}, {payee}, {amount}, randomblob({random.randrange(6000)})"
            self.run("writer", f"INSERT INTO ledger VALUES ({row})")
            outcome = "unknown"
            self.run("writer", "COMMIT")
        except StatementError as error:
            expected = SQLITE_BUSY, SQLITE_IOERR, SQLITE_CANTOPEN, SQLITE_PROTOCOL
            assert error.code & 0xFF in expected, (self.command, error)
            self.errors[f"{error.code}{' at COMMIT' * (outcome == 'unknown')}"] += 1
            self._recover()
            # The manual names only this code as an unknown outcome.
            return outcome if error.code == SQLITE_IOERR_WRITE else "rejected"
        return "acknowledged"

    def close(self) -> None:
        self.session.close()

    def _start(self) -> None:
        self.daemon_process, self.session = self.daemon.process, Session(self.command)

    def _recover(self) -> None:
        # Connections must survive every fault except the end of their daemon.
        if self.daemon_process is not self.daemon.process:
            self.close()
            self._start()
        else:
            # The error may have ended the transaction already.
            with suppress(StatementError):
                self.run("writer", "ROLLBACK")

    def run(self, connection: str, sql: str) -> str:
        """Returns the statement's first value as text."""
        rows = self.session.execute(sql, connection)
        return str(rows[0][0]) if rows else ""


def _inject_faults(
    cluster: Cluster, daemons: list[Server], tellers: list[Teller], load: Load
) -> None:
    for fault in cluster.killed, cluster.isolated:
        # First the leader, then a follower.
        for offset in 0, 1:
            node = (cluster.leader() + offset) % len(NODES)
            with fault(node):
                load.wait_for_writes(except_node=node)
            load.wait_for_writes()
    for node, daemon in enumerate(daemons):
        before = [(t, t.errors.total()) for t in tellers if t.daemon is daemon]
        daemon.kill()
        wait_until("errors", lambda pairs=before: all(t.errors.total() > n for t, n in pairs))
        load.wait_for_writes(except_node=node)
        daemon.start()
        load.wait_for_writes()


def _oldest_sqlite(installer: Installer) -> Path:
    """Returns the prefix of the oldest SQLite, and of a Python that is linked with it."""
    return installer.conda("sqlite", "python=3.6.3")


def test(cluster: Cluster, installer: Installer) -> None:
    go, python = installer.go("session.go"), [installer.python(), CLIENTS / "session.py"]
    clients = {
        "modernc": [go, "sqlite"],
        "ncruces": [go, "sqlite3"],
        "oldest": [*python, _oldest_sqlite(installer) / "lib/libsqlite3.so"],
        "apsw": [*python, "apsw"],
    }
    for sql in SCHEMA:
        cluster.query(0, sql)
    daemons = [cluster.mount(node) for node in NODES]
    tellers, writers = [], []
    # Each client runs on two nodes.
    for index, name in enumerate([*clients, *clients]):
        node = index % len(NODES)
        teller = Teller([*clients[name], f"file:{cluster.database(node)}?"], daemons[node])
        tellers.append(cluster.stack.enter_context(closing(teller)))
        version = teller.run("auditor", "SELECT sqlite_version()")
        writers.append(Writer(f"{name}-{version}-on-{node}", node, teller.transfer))
    with running(writers) as load:
        load.wait_for_writes()
        for _ in range(ROUNDS):
            _inject_faults(cluster, daemons, tellers, load)
    print_outcomes(writers)
    print("  error codes:", dict(sum((teller.errors for teller in tellers), Counter())))
    for node in NODES:
        check_stored(writers, (key for [key] in cluster.query(node, "SELECT id FROM ledger")))
        assert cluster.query(node, AUDIT) == [[ACCOUNTS]], f"wrong balances on node {node}"
    cluster.check_integrity()


def test_differential(cluster: Cluster, installer: Installer) -> None:
    """Runs the end-to-end tests' comparison with a plain database on each build of SQLite."""
    script = Path(__file__).parents[2] / "tests/cluster/extension/fuse_differential.py"
    pythons = {"sqlite3": _oldest_sqlite(installer) / "bin/python", "apsw": installer.python()}
    paths = cluster.database(0), cluster.database(1)
    for node in 0, 1:
        cluster.mount(node)
    for module, python in pythons.items():
        output_of([python, script, module, *paths])
    for driver in "sqlite", "sqlite3":
        client = json.dumps([str(installer.go("session.go")), driver])
        variables = [f"SESSION_CLIENT={client}", f"PYTHONPATH={Path(__file__).parent}"]
        # Unlike SQLite's own VFS, that of ncruces fails if the file can't be mapped.
        if driver == "sqlite3":
            variables.append("MMAP_SIZE=0")
        output_of(["env", *variables, installer.python(), "-B", script, "session", *paths])
    cluster.check_integrity()
