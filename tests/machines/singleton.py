"""PocketBase as one instance, with FUSE, a strict sandbox and a directory that machines share."""

import json
import shutil
from pathlib import Path

from commands import until
from deployment import Deployment, expect_failure
from everywhere import FILES
from load import Load, request
from machine import HOSTS, NAMES, Machine

DIRECTORY = "/srv/pb_data"
DATABASES = f"--mount {DIRECTORY}/data.db --mount {DIRECTORY}/auxiliary.db"
FLAGS = f"--service pocketbase {DATABASES} --port 8090 --fuse"
ADDRESSES = [f"{address}:4080" for address in HOSTS.values()]
DIRECT = f"{HOSTS['db1']}:8090"
ENTRANCE = "fuse/.data.db-fuse/mount/views/db"
RECORDS = "/api/collections/notes/records"
ATTRIBUTES = f"stat -c '%n %F %U %G %a' {DIRECTORY} {DIRECTORY}/*.db; systemctl cat pocketbase"


def install(binary: Path, machine: Machine) -> None:
    shutil.copy(binary, machine.path("/usr/local/bin/pocketbase"))
    shutil.copy(FILES / "pocketbase.service", machine.path("/etc/systemd/system"))
    machine.write("/etc/pocketbase/1_notes.js", (FILES / "1_notes.js").read_text())
    machine.run(f"useradd --uid 4711 pocketbase; chown pocketbase: {DIRECTORY}")
    machine.run(f"chmod 0700 {DIRECTORY}")


def write(host: str, text: str) -> bytes:
    return request(host, RECORDS, json.dumps({"text": text}).encode(), "application/json")


def read(host: str) -> set[str]:
    page = json.loads(request(host, f"{RECORDS}?perPage=1000"))
    assert page["totalPages"] <= 1
    return {item["text"] for item in page["items"]}


def upload(host: str, content: str) -> str:
    """Returns the path of the stored file."""
    part = 'Content-Disposition: form-data; name="upload"; filename="a.txt"'
    body = f"--edge\r\n{part}\r\n\r\n{content}\r\n--edge--\r\n"
    record = json.loads(request(host, RECORDS, body.encode(), "multipart/form-data; boundary=edge"))
    return f"/api/files/notes/{record['id']}/{record['upload']}"


def check_sandbox(machine: Machine) -> None:
    lines = machine.run("cat /proc/$(pgrep -x pocketbase)/status").splitlines()
    status = {key: rest for key, *rest in map(str.split, lines)}
    assert status["Uid:"] == ["4711"] * 4 and status["NoNewPrivs:"] == ["1"], status
    assert int(status["CapBnd:"][0], 16) == 0 and status["Seccomp:"] == ["2"], status


def check_stray_database(site: Deployment) -> None:
    """The file is outside the service's directories, and is open only for a moment."""
    active = site.active()
    join = (
        "for it in $(find /sys/fs/cgroup -name pocketbase.service); do echo $$ > $it/cgroup.procs"
    )
    write = "sqlite3.connect('/opt/own.db').execute('CREATE TABLE t (x)').connection.close()"
    active.run(f'{join}; done; python3 -c "import sqlite3, time; {write}; time.sleep(0.3)"')
    site.wait_for_problem("unreplicated_file", "/opt/own.db")
    active.run("rm /opt/own.db")


def test(site: Deployment) -> None:
    load = Load(write, read)
    site.share(DIRECTORY)
    db1, db2, db3 = (site.new_machine(name) for name in NAMES)
    db1.run("systemctl enable --now pocketbase")
    load.add(*[DIRECT] * 5)
    original = db1.run(ATTRIBUTES)
    with_library = f"sqlrep init --address db1 {FLAGS.removesuffix(' --fuse')}"
    expect_failure(db1, with_library, "can't load libsqlrep", "--fuse")

    print("setting up")
    site.begin(db1)
    load.add(ADDRESSES[0])
    site.join(db2, db3)
    load.add(*ADDRESSES)
    site.wait_until_healthy()
    load.check(*ADDRESSES)
    expected = {"db1": "running", "db2": "waiting", "db3": "waiting"}
    until("one instance", lambda: site.states("db1") == expected)
    check_sandbox(db1)
    own = db2.run(f"find {DIRECTORY} -name '*.db*' -printf '%f %y\\n' -o -name '*sqlrep*' -print")
    assert sorted(own.splitlines()) == ["auxiliary.db l", "data.db l"], own

    print("losing and replacing the active machine")
    stored = upload(ADDRESSES[1], "before the failover")
    with load.running(ADDRESSES, pause_max=20):
        db1.kill()
    load.check(*ADDRESSES[1:])
    assert request(ADDRESSES[1], stored) == b"before the failover"
    site.follow(site.new_machine("db1"), "Losing a machine")
    site.wait_until_healthy()

    print("killing the companion")
    with load.running(ADDRESSES, pause_max=20):
        site.active().run("systemctl kill --kill-whom=main --signal=KILL sqlrep-app@pocketbase")
    load.add(*ADDRESSES)
    site.wait_until_healthy()

    print("running an admin command while the service is stopped")
    site.run_everywhere("systemctl stop pocketbase")
    add = f"pocketbase superuser create admin@example.com secret-1234 --dir {DIRECTORY}"
    until("the command", lambda: db2.run(f"sqlrep exec pocketbase -- {add}"))
    assert "admin@example.com" in db3.run("sqlrep shell -c 'SELECT email FROM _superusers'")
    expect_failure(db2, f"runuser -u nobody -- head /var/lib/sqlrep-mounts/{ENTRANCE}", "denied")
    site.run_everywhere("systemctl start pocketbase")

    print("writing another database")
    check_stray_database(site)

    print("restoring")
    site.lose_all_and_restore()
    load.add(*ADDRESSES)
    site.wait_until_healthy()
    load.check(*ADDRESSES)
    assert request(ADDRESSES[2], stored) == b"before the failover"

    print("moving out")
    site.move_out()
    db1 = site.machines["db1"]
    assert db1.run(ATTRIBUTES) == original
    left = db1.run("ls /etc/systemd/system; cat /proc/mounts")
    assert "sqlrep-app" not in left and "sqlrep-mounts" not in left, left
    db1.run("systemctl start pocketbase")
    load.add(DIRECT)
    load.check(DIRECT)
    assert until("the upload", lambda: request(DIRECT, stored)) == b"before the failover"
