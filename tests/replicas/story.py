"""Tests that sqlrep and Litestream can restore and continue each other's replicas.

A database is replicated to a directory and to each server of servers.py, all on the loopback
interface. Both programs must restore identical bytes at randomly chosen transactions and times. The
script fails at the first failed assertion.
"""

import json
import os
import random
import re
import sqlite3
import subprocess
import time
import urllib.error
import urllib.request

from programs import ENVIRONMENT, FOLDER, LITESTREAM, SQLREP, answers, free_port, run, running, until
from servers import azure, cutting, google, s3, sftp

RANDOM = random.Random(11)

# Short intervals, so that every compaction level and a snapshot appear within seconds.
TIMES = """
levels: [{interval: 1s}, {interval: 2s}]
snapshot: {interval: 3s, retention: 1h}
"""

# Number of connections to the destination that the proxy cuts.
CUTS = 10


class Place:
    """A database, its replica, and the configuration file that both programs read."""

    def __init__(self, name, replica):
        self.folder = FOLDER / name
        self.folder.mkdir()
        self.database = self.folder / "app.db"
        self.config = self.folder / "litestream.yml"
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
            until("the first file is stored", lambda: len(self.files()) > before)
            self.write(seconds)

    def files(self):
        return json.loads(run(SQLREP, "backups", "-json", "-config", str(self.config), str(self.database)))

    def restored(self, program, *words, fails=False):
        to = self.folder / "restored.db"
        run(program, "restore", "-config", str(self.config), "-o", str(to), *words, str(self.database), fails=fails)
        if fails:
            assert not to.exists()
            return None
        content = to.read_bytes()
        to.unlink()
        return content

    def both(self, *words):
        ours, theirs = self.restored(SQLREP, *words), self.restored(LITESTREAM, *words)
        assert ours == theirs, f"{self.name}: {words}: {len(ours)} and {len(theirs)} bytes"
        return ours

    def compare(self, writer):
        files = self.files()
        levels = {file["level"] for file in files}
        assert {0, 1, 2, 9} <= levels, f"{self.name}: {writer} wrote only the levels {levels}"
        ends = sorted({file["max_txid"] for file in files if file["level"] == 0})
        for txid in RANDOM.sample(ends, min(6, len(ends))):
            self.both("-txid", txid)
        return files

    def compare_whole(self):
        busy = self.connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]
        assert busy == 0
        assert self.both() == self.database.read_bytes(), f"{self.name}: the restored file differs from the database"

    def story(self):
        self.replicate(SQLREP, 7)
        files = self.compare("sqlrep")
        self.compare_whole()
        print(f"  {self.name}: Litestream restores {len(files)} files written by sqlrep")
        # Each program resumes where the other stopped.
        self.replicate(LITESTREAM, 5)
        files = self.compare("litestream")
        self.both()
        self.replicate(SQLREP, 2)
        self.compare_whole()
        print(f"  {self.name}: each program continues the other's replica, {len(files)} files, {self.rows} rows")


def times(place):
    """Both programs restore the same state for a timestamp."""
    files = [file for file in place.files() if file["level"] == 0]
    for file in RANDOM.sample(files[1:], 5):
        place.both("-timestamp", file["timestamp"])


def damage(place):
    """With a flipped bit in every file of the newest state, both restores fail without output."""
    files = list((place.folder / "replica/ltx").glob("*/*.ltx"))
    end = max(file.stem.split("-")[1] for file in files)
    newest = {file: file.read_bytes() for file in files if file.stem.endswith(end)}
    for file, whole in newest.items():
        file.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
    place.restored(SQLREP, fails=True)
    place.restored(LITESTREAM, fails=True)
    for file, whole in newest.items():
        file.write_bytes(whole)


def refusal(place):
    """A second writer to the same replica is rejected, and the first writer continues."""
    words = [SQLREP, "replicate", "-config", str(place.config)]
    with running(*words):
        until("the first writer holds the lock", lambda: (place.folder / "replica/lock.json").exists())
        second = subprocess.run(words, env=ENVIRONMENT, capture_output=True, text=True, timeout=90, check=False)
        assert second.returncode == 1 and "another writer" in second.stderr, second
        place.write(0.1)
    place.compare_whole()


def cluster(replica):
    """Both programs restore identical states from a cluster's continuous backup."""
    http, raft = free_port(), free_port()
    flags = ["--data-dir", str(FOLDER / "node"), f"--http-addr=127.0.0.1:{http}", f"--raft-addr=127.0.0.1:{raft}"]
    flags += ["--mode=page", f"--backup={replica}", "--backup-interval=20ms", "--backup-snapshot-interval=3s"]

    def serves():
        try:
            return urllib.request.urlopen(f"http://127.0.0.1:{http}/readyz?sync", timeout=60).status == 200
        except urllib.error.HTTPError:
            return False

    def execute(sql):
        body = json.dumps([sql]).encode()
        address = f"http://127.0.0.1:{http}/db/execute?durable=backup"
        answer = json.load(urllib.request.urlopen(urllib.request.Request(address, body), timeout=60))
        assert "error" not in answer and "error" not in answer["results"][0], answer

    with running(SQLREP, "node", *flags):
        until("the node is listening", lambda: answers(http))
        until("the node is ready", serves)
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
            to = FOLDER / "restored.db"
            run(program, "restore", "-o", str(to), "-txid", txid, replica)
            states.append(to.read_bytes())
            to.unlink()
        assert states[0] == states[1], f"{txid}: {[len(state) for state in states]} bytes"
    print(f"  cluster: Litestream restores {len(files)} files written by a node")


def pages(replica):
    """Tests pagination: S3 lists at most 1,000 files per response."""
    place = Place("pages", {**replica, "sync-interval": "1ms"})
    with running(SQLREP, "replicate", "-config", str(place.config), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        until("the first file is stored", place.files)
        while sum(file["level"] == 0 for file in place.files()) <= 1000:
            place.write(4)
    place.compare_whole()
    print(f"  pages: Litestream restores {len(place.files())} files written by sqlrep")


def cut(name, replica):
    """Cuts connections during uploads, and checks that the replica is complete anyway."""
    place = Place(name, {**replica, "sync-interval": "20ms"})
    direct = place.config.read_text()
    port = int(re.search(r"127\.0\.0\.1:(\d+)", direct)[1])
    with cutting(port, CUTS, RANDOM) as (cut_port, lost):
        config = place.folder / "cut.yml"
        config.write_text(direct.replace(f":{port}", f":{cut_port}"))
        with running(SQLREP, "replicate", "-config", str(config), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
            until(f"{CUTS} connections are cut", lambda: place.write(0.2) or len(lost) >= CUTS)
            until("the destination has files", place.files)
            place.write(0.5)
    place.compare_whole()
    print(f"  {name}: complete after {len(lost)} lost connections")


place = Place("directory", {"path": str(FOLDER / "directory/replica")})
place.story()
times(place)
damage(place)
refusal(place)
with s3() as replica:
    Place("s3", replica).story()
    cluster(replica["url"].replace("/app?", "/cluster?"))
    pages({"url": replica["url"].replace("/app?", "/pages?")})
    cut("cut-s3", {"url": replica["url"].replace("/app?", "/cut?")})
with azure() as replica:
    Place("azure", replica).story()
with google() as replica:
    Place("google", replica).story()
with sftp() as replica:
    Place("sftp", replica).story()
    cut("cut-sftp", replica | {"path": f"{replica['path']}/cut"})
