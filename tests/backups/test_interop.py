"""Tests that sqlrep and Litestream can restore and continue each other's replicas.

A database is replicated to a directory and to each server of servers.py, all on the loopback
interface. Both programs must restore identical bytes at randomly chosen transactions and times. The
script fails at the first failed assertion.
"""

import json
import random
import re
import sqlite3
import subprocess
import time
import urllib.error
import urllib.request

from programs import ENVIRONMENT, DIRECTORY, LITESTREAM, SERVERS, SQLREP, is_listening, free_port, run, running, wait_until
from servers import azure, cutting_proxy, google, s3, sftp

RANDOM = random.Random(11)

# Short intervals, so that every compaction level and a snapshot appear within seconds.
TIMES = """
levels: [{interval: 1s}, {interval: 2s}]
snapshot: {interval: 3s, retention: 1h}
"""

# Number of connections to the destination that the proxy cuts.
CUTS = 10


class Fixture:
    """A database, its replica, and the configuration file that both programs read."""

    def __init__(self, name, replica):
        self.directory = DIRECTORY / name
        self.directory.mkdir()
        self.database = self.directory / "app.db"
        self.config = self.directory / "litestream.yml"
        self.config.write_text(f"{TIMES}dbs:\n  - path: {self.database}\n    replica: {json.dumps(replica)}\n")
        self.name = name
        self.rows = 0
        self.connection = sqlite3.connect(self.database, isolation_level=None, timeout=10)
        self.connection.execute(f"PRAGMA page_size = {RANDOM.choice([512, 4096, 16384])}")
        self.connection.execute("PRAGMA journal_mode = wal")
        self.connection.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, x BLOB)")

    def write(self, seconds):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            kind = RANDOM.randrange(100)
            if kind == 0:
                self.connection.execute("DELETE FROM t WHERE id % 2")
                self.connection.execute("VACUUM")
            self.connection.execute("INSERT INTO t (x) VALUES (randomblob(?))", [RANDOM.randrange(5000)])
            self.rows += 1
            time.sleep(0.005)

    def replicate(self, program, seconds):
        before = len(self.files())
        with running(program, "replicate", "-config", str(self.config), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
            wait_until("the first file is stored", lambda: len(self.files()) > before)
            self.write(seconds)

    def files(self):
        return json.loads(run(SQLREP, "backups", "-json", "-config", str(self.config), str(self.database)))

    def restore(self, program, *args, fails=False):
        to = self.directory / "restored.db"
        run(program, "restore", "-config", str(self.config), "-o", str(to), *args, str(self.database), fails=fails)
        if fails:
            assert not to.exists()
            return None
        content = to.read_bytes()
        to.unlink()
        return content

    def restore_with_both(self, *args):
        ours, theirs = self.restore(SQLREP, *args), self.restore(LITESTREAM, *args)
        assert ours == theirs, f"{self.name}: {args}: {len(ours)} and {len(theirs)} bytes"
        return ours

    def compare(self, writer):
        files = self.files()
        levels = {file["level"] for file in files}
        assert {0, 1, 2, 9} <= levels, f"{self.name}: {writer} wrote only the levels {levels}"
        ends = sorted({file["max_txid"] for file in files if file["level"] == 0})
        for txid in RANDOM.sample(ends, min(6, len(ends))):
            self.restore_with_both("-txid", txid)
        return files

    def compare_with_database(self):
        busy = self.connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]
        assert busy == 0
        assert self.restore_with_both() == self.database.read_bytes(), f"{self.name}: the restored file differs from the database"

    def run_interop(self):
        self.replicate(SQLREP, 7)
        files = self.compare("sqlrep")
        self.compare_with_database()
        print(f"  {self.name}: Litestream restores {len(files)} files written by sqlrep")
        # Each program resumes where the other stopped.
        self.replicate(LITESTREAM, 5)
        files = self.compare("litestream")
        self.restore_with_both()
        self.replicate(SQLREP, 2)
        self.compare_with_database()
        print(f"  {self.name}: each program continues the other's replica, {len(files)} files, {self.rows} rows")


def timestamps(fixture):
    """Both programs restore the same state for a timestamp."""
    files = [file for file in fixture.files() if file["level"] == 0]
    for file in RANDOM.sample(files[1:], 5):
        fixture.restore_with_both("-timestamp", file["timestamp"])


def corruption(fixture):
    """With a flipped bit in every file of the newest state, both restores fail without output."""
    files = list((fixture.directory / "replica/ltx").glob("*/*.ltx"))
    end = max(file.stem.split("-")[1] for file in files)
    newest = {file: file.read_bytes() for file in files if file.stem.endswith(end)}
    for file, original in newest.items():
        file.write_bytes(original[:-1] + bytes([original[-1] ^ 1]))
    fixture.restore(SQLREP, fails=True)
    fixture.restore(LITESTREAM, fails=True)
    for file, original in newest.items():
        file.write_bytes(original)


def second_writer(fixture):
    """A second writer to the same replica is rejected, and the first writer continues."""
    args = [SQLREP, "replicate", "-config", str(fixture.config)]
    with running(*args):
        wait_until("the first writer holds the lock", lambda: (fixture.directory / "replica/lock.json").exists())
        second = subprocess.run(args, env=ENVIRONMENT, capture_output=True, text=True, timeout=90, check=False)
        assert second.returncode == 1 and "another writer" in second.stderr, second
        fixture.write(0.1)
    fixture.compare_with_database()


def following():
    """`sqlrep restore -f` follows a replica while Litestream writes and compacts it."""
    fixture = Fixture("following", {"path": str(DIRECTORY / "following/replica"), "sync-interval": "100ms"})
    config, copy = ["-config", str(fixture.config)], fixture.directory / "copy.db"
    with running(LITESTREAM, "replicate", *config, stdout=subprocess.DEVNULL):
        wait_until("the first file is stored", fixture.files)
        with running(SQLREP, "restore", *config, "-f", "-follow-interval", "100ms", "-o", str(copy), str(fixture.database)):
            wait_until("the copy exists", copy.exists)
            fixture.write(4)
            reader, rows = sqlite3.connect(copy), "SELECT * FROM t"
            expected = fixture.connection.execute(rows).fetchall()
            wait_until("the copy is current", lambda: reader.execute(rows).fetchall() == expected)
            assert reader.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    print(f"  following: the copy has all {len(expected)} rows")


def directory_of_databases():
    """Both programs store the same databases of a directory under the same paths."""
    stored = []
    for program, name in ((SQLREP, "ours"), (LITESTREAM, "theirs")):
        root = DIRECTORY / name
        (root / "data/sub").mkdir(parents=True)
        (root / "data/text.db").write_text("this is not a database")
        for file in ("a.db", "_skipped.db", "other.sqlite", "sub/b c.db"):
            sqlite3.connect(root / "data" / file).execute("CREATE TABLE t (x)").connection.close()
        entry = {"dir": str(root / "data"), "pattern": "[^_]*.db", "recursive": True, "replica": {"path": str(root / "replica")}}
        (root / "litestream.yml").write_text(json.dumps({"dbs": [entry]}))
        run(program, "replicate", "-once", "-force-snapshot", "-config", str(root / "litestream.yml"))
        stored.append({file.parent.relative_to(root) for file in root.glob("replica/**/9/*.ltx")})
    assert stored[0] == stored[1] and len(stored[0]) == 2, stored


def cluster(replica):
    """Both programs restore identical states from a cluster's continuous backup."""
    http, raft = free_port(), free_port()
    flags = ["--data-dir", str(DIRECTORY / "node"), f"--http-addr=127.0.0.1:{http}", f"--raft-addr=127.0.0.1:{raft}"]
    flags += ["--mode=page", f"--backup={replica}", "--backup-interval=20ms", "--backup-snapshot-interval=3s"]

    def is_ready():
        try:
            return urllib.request.urlopen(f"http://127.0.0.1:{http}/readyz?sync", timeout=60).status == 200
        except urllib.error.HTTPError:
            return False

    def execute(sql):
        body = json.dumps([sql]).encode()
        address = f"http://127.0.0.1:{http}/db/execute?durable=backup"
        response = json.load(urllib.request.urlopen(urllib.request.Request(address, body), timeout=60))
        assert "error" not in response and "error" not in response["results"][0], response

    with running(SQLREP, "node", *flags):
        wait_until("the node is listening", lambda: is_listening(http))
        wait_until("the node is ready", is_ready)
        execute("CREATE TABLE t (id INTEGER PRIMARY KEY, x BLOB)")
        for _ in range(100):
            execute(f"INSERT INTO t (x) VALUES (randomblob({RANDOM.randrange(20000)}))")
            time.sleep(0.03)
        execute("DELETE FROM t WHERE id % 2")
        execute("VACUUM")
    files = json.loads(run(SQLREP, "backups", "-json", replica))
    assert {file["level"] for file in files} >= {0, 9}, files
    ends = sorted({file["max_txid"] for file in files if file["level"] == 0})
    for txid in [*RANDOM.sample(ends, 6), ends[-1]]:
        states = []
        for program in (SQLREP, LITESTREAM):
            to = DIRECTORY / "restored.db"
            run(program, "restore", "-o", str(to), "-txid", txid, replica)
            states.append(to.read_bytes())
            to.unlink()
        assert states[0] == states[1], f"{txid}: {[len(state) for state in states]} bytes"
    print(f"  cluster: Litestream restores {len(files)} files written by a node")


def pagination(replica):
    """Tests pagination: S3 lists at most 1,000 files per response."""
    fixture = Fixture("pages", {**replica, "sync-interval": "1ms"})
    with running(SQLREP, "replicate", "-config", str(fixture.config), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        wait_until("the first file is stored", fixture.files)
        while sum(file["level"] == 0 for file in fixture.files()) <= 1000:
            fixture.write(4)
    fixture.compare_with_database()
    print(f"  pages: Litestream restores {len(fixture.files())} files written by sqlrep")


def cut(name, replica):
    """Cuts connections during uploads, and checks that the replica is complete anyway."""
    fixture = Fixture(name, {**replica, "sync-interval": "20ms"})
    direct = fixture.config.read_text()
    port = int(re.search(r"127\.0\.0\.1:(\d+)", direct)[1])
    with cutting_proxy(port, CUTS, RANDOM) as (cut_port, lost):
        config = fixture.directory / "cut.yml"
        config.write_text(direct.replace(f":{port}", f":{cut_port}"))
        with running(SQLREP, "replicate", "-config", str(config), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
            wait_until(f"{CUTS} connections are cut", lambda: fixture.write(0.2) or len(lost) >= CUTS)
            wait_until("the destination has files", fixture.files)
            fixture.write(0.5)
    fixture.compare_with_database()
    print(f"  {name}: complete after {len(lost)} lost connections")


fixture = Fixture("directory", {"path": str(DIRECTORY / "directory/replica")})
fixture.run_interop()
timestamps(fixture)
corruption(fixture)
second_writer(fixture)
following()
directory_of_databases()
if not SERVERS:
    raise SystemExit  # `cargo xtask backups --local` installs no emulators.
with s3() as replica:
    Fixture("s3", replica).run_interop()
    cluster(replica["url"].replace("/app?", "/cluster?"))
    pagination({"url": replica["url"].replace("/app?", "/pages?")})
    cut("cut-s3", {"url": replica["url"].replace("/app?", "/cut?")})
with azure() as replica:
    Fixture("azure", replica).run_interop()
with google() as replica:
    Fixture("gcs", replica).run_interop()
with sftp() as replica:
    Fixture("sftp", replica).run_interop()
    cut("cut-sftp", replica | {"path": f"{replica['path']}/cut"})
