"""A Django application that runs on every machine, with the library and `StateDirectory=`."""

import shutil
from pathlib import Path

from commands import until
from deployment import Deployment, expect_failure
from load import Load, request
from machine import HOSTS, NAMES, Machine

FILES = Path(__file__).resolve().parent / "files"
DATABASE = "/var/lib/notes/notes.db"
FLAGS = f"--service notes --mount {DATABASE} --singleton=false"
ADDRESSES = [f"{address}:8000" for address in HOSTS.values()]
ATTRIBUTES = f"stat -c '%n %F %U %G %a' /var/lib/notes {DATABASE}; systemctl cat notes"
OVERRIDE = "/etc/systemd/system/notes.service.d/override.conf"


def install(machine: Machine) -> None:
    machine.write("/opt/notes/notes.py", (FILES / "notes.py").read_text())
    shutil.copy(FILES / "notes.service", machine.path("/etc/systemd/system"))
    machine.run("useradd --system notes")


def override(machine: Machine, lines: str) -> None:
    machine.write(OVERRIDE, f"[Service]\n{lines}\n")
    machine.run("systemctl daemon-reload")


def remove_override(machine: Machine) -> None:
    machine.run(f"rm {OVERRIDE}; systemctl daemon-reload")


def mistakes_change_nothing(machine: Machine) -> None:
    state = f"find /etc/sqlrep /etc/systemd/system /var/lib/sqlrep* | sort; {ATTRIBUTES}"
    before = machine.run(state)
    init = f"sqlrep init --address db1 {FLAGS}"
    expect_failure(machine, init, "notes.service is running")
    machine.run("systemctl stop notes")
    expect_failure(machine, init.replace("notes.db", "note.db"), f"the database {DATABASE} does")
    expect_failure(machine, init.replace("notes.db", "data/notes.db"), f"{DATABASE} does")
    expect_failure(machine, init.replace("--service notes", "--service note"), "no unit")
    override(machine, "RestrictAddressFamilies=AF_INET\nInaccessiblePaths=/var/lib")
    expect_failure(machine, init, "RestrictAddressFamilies=", "InaccessiblePaths=")
    remove_override(machine)
    machine.run("rmdir /etc/systemd/system/notes.service.d; systemctl start notes")
    assert machine.run(state) == before


def join_with_a_database(site: Deployment, machine: Machine) -> None:
    machine.run("systemctl start notes; systemctl stop notes")
    machine.write("/root/cluster-secret", site.secret)
    join = f"sqlrep init --address {machine.name} --join db1 --secret cluster-secret"
    expect_failure(machine, join, f"{DATABASE} exists", "Move the file away")
    machine.run(f"mv {DATABASE} /root")
    site.join(machine)


def unreplicated_writes_are_noticed(site: Deployment, load: Load) -> None:
    db2, db3 = site.machines["db2"], site.machines["db3"]
    override(db2, "Environment=DATABASE=/var/lib/notes/typo.db")
    db2.run("systemctl restart notes")
    until("a local write", lambda: request(ADDRESSES[1], "/", b"local"))
    db3.run("systemctl stop notes")
    plain = f"runuser -u notes -- sqlite3 {DATABASE} 'CREATE TABLE local (x)'"
    expect_failure(db3, plain, "not a database")
    expected = {
        ("db2", "unreplicated_file"),
        ("db2", "mount_unused"),
        ("db3", "application_stopped"),
    }
    until("the problems", lambda: site.problems("db1") == expected, 60)
    expect_failure(site.machines["db1"], "sqlrep status --check", "mount_unused")
    remove_override(db2)
    db2.run("rm /var/lib/notes/typo.db; systemctl restart notes")
    db3.run("systemctl start notes")
    load.add(*ADDRESSES)
    site.wait_until_healthy()


def a_stopped_node_stays_stopped(machine: Machine) -> None:
    machine.run("systemctl stop sqlrep; systemctl restart --no-block notes")
    until("the start", lambda: "activating" in machine.run("systemctl show -P ActiveState notes"))
    assert machine.run("systemctl show -P ActiveState sqlrep") == "inactive\n"
    machine.run("systemctl start sqlrep")


def delay_data_volume(machine: Machine) -> None:
    """From the next boot on, the node's data and its mounts are on volumes that appear late."""
    machine.run("systemctl stop notes sqlrep")
    machine.write(
        "/etc/systemd/system/late.service",
        "[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nExecStart=sleep 5\n",
    )
    for number, path in enumerate(["/var/lib/sqlrep", "/var/lib/sqlrep-mounts"]):
        options = "bind,nofail,x-systemd.requires=late.service"
        machine.run(f"mv {path} /volume{number}; mkdir {path}")
        machine.run(f"echo /volume{number} {path} none {options} >> /etc/fstab")


def add_again(site: Deployment) -> None:
    """The cluster still has its tables, and each machine has the file that was moved out."""
    db1, *others = site.machines.values()
    for machine in site.machines.values():
        machine.run("systemctl enable --now sqlrep")
    db1.run("systemctl stop notes")
    until("a leader", lambda: db1.run("sqlrep shell -c 'SELECT 1'"))
    expect_failure(db1, f"sqlrep init {FLAGS}", "already has data")
    for table in ["note", "django_migrations", "django_content_type"]:
        db1.run(f"sqlrep shell -c 'DROP TABLE {table}'")
    db1.run(f"sqlrep init {FLAGS}; systemctl enable --now sqlrep notes")
    for machine in others:
        machine.run(f"rm {DATABASE}; sqlrep init")
        machine.run("systemctl enable --now sqlrep notes")


def test(site: Deployment) -> None:
    load = Load(
        write=lambda host, text: request(host, "/", text.encode()),
        read=lambda host: set(request(host, "/").decode().split()),
    )
    db1, db2, db3 = (site.new_machine(name) for name in NAMES)
    db1.run("systemctl enable --now notes")
    load.add(*ADDRESSES[:1] * 5)
    original = db1.run(ATTRIBUTES)
    mistakes_change_nothing(db1)

    print("setting up")
    site.begin(db1)
    site.join(db2)
    join_with_a_database(site, db3)
    load.add(*ADDRESSES)
    site.wait_until_healthy()
    load.check(*ADDRESSES)
    until("three instances", lambda: site.states("db1") == dict.fromkeys(NAMES, "running"))
    unreplicated_writes_are_noticed(site, load)

    a_stopped_node_stays_stopped(db3)
    load.add(*ADDRESSES)

    print("losing and replacing the leader")
    assert site.status("db2")["status"]["store"]["leader"]["node_id"] == "db1"
    with load.running(ADDRESSES, pause_max=10):
        db1.kill()
    load.check(*ADDRESSES[1:])
    db1 = site.new_machine("db1")
    site.follow(db1, "Losing a machine")
    load.add(*ADDRESSES)
    site.wait_until_healthy()

    print("rebooting a machine")
    with load.running(ADDRESSES, pause_max=10):
        delay_data_volume(db3)
        db3.kill()
        db3.boot()
        load.add(ADDRESSES[2])
    assert "Failed" not in db3.run("journalctl --boot --unit=sqlrep --identifier=systemd")
    load.check(*ADDRESSES)

    print("restoring")
    until("the backup", lambda: "up to date" in db2.run("sqlrep status"))
    site.follow(db2, "Restoring the backup")
    assert load.acknowledged.keys() <= set(
        db2.run("sqlite3 restored/notes.db 'SELECT * FROM note'").split()
    )
    site.lose_all_and_restore()
    load.add(*ADDRESSES)
    site.wait_until_healthy()
    load.check(*ADDRESSES)

    print("moving out")
    db1 = site.machines["db1"]
    db1.run("systemctl stop notes")
    expect_failure(db1, "sqlrep init move-out", "still running on node db2")
    site.move_out()
    assert db1.run(ATTRIBUTES) == original
    db1.run("systemctl start notes")
    load.add(ADDRESSES[0])
    load.check(ADDRESSES[0])

    print("adding the application to the running cluster")
    add_again(site)
    load.add(*ADDRESSES)
    site.wait_until_healthy()
    load.check(*ADDRESSES)
