"""Two services from Debian's packages on one cluster: ntfy as a singleton, and Roundcube."""

import time
from pathlib import Path

import ntfy
import roundcube
from commands import check_time, until
from deployment import Deployment, expect_failure
from load import Load
from machine import NAMES, Machine

FURTHER = "Further services and databases"
LOCAL_LIST = "/var/lib/ntfy/.sqlrep-local"
FULL_FLAGS = f"{roundcube.FLAGS} --mount-user www-data {roundcube.TIMERS}"
UNIT = "systemctl show ntfy --property=ExecStart,Type,KillMode,Restart | cut -d ';' -f 1,2"


def install(machine: Machine) -> None:
    ntfy.install(machine)
    roundcube.install(machine)
    if machine.name != "db1":
        machine.run(f"rm {roundcube.DATABASE}")


def use_everywhere(site: Deployment, load: Load) -> None:
    load.add(*ntfy.ADDRESSES)
    for machine in site.machines.values():
        roundcube.visit(machine)
    site.wait_until_healthy()
    load.check(*ntfy.ADDRESSES)


def check_libraries(machine: Machine) -> None:
    """PHP-FPM starts as root, so nobody else may be able to replace what it loads."""
    variables = machine.run(f"cat /run/sqlrep-app/{roundcube.SERVICE}/{roundcube.SERVICE}.*.env")
    library = variables.split('LD_PRELOAD="')[1].split('"')[0]
    machine.run(f"grep -q {library} /proc/{machine.main_process(roundcube.SERVICE)}/maps")
    paths = " ".join(str(it) for it in [Path(library), *Path(library).parents])
    assert set(machine.run(f"stat --format='%U %a' {paths}").splitlines()) == {"root 755"}


def join_late(site: Deployment, machine: Machine, through: str) -> None:
    """The secret is from before the second service, and the machine has only a copied binary."""
    machine.write("/root/cluster-secret", site.secret)
    join = f"init --address {machine.name} --join {through} --secret cluster-secret"
    machine.run(f"copy/usr/bin/sqlrep {join}; rm -r copy")
    machine.run(f"systemctl enable --now sqlrep ntfy {roundcube.SERVICE}")


def set_up(site: Deployment, load: Load) -> None:
    db1, db2 = (site.new_machine(name) for name in NAMES[:2])
    db1.run("systemctl start ntfy")
    load.add(f"{db1.address}:2586")
    original = db1.run(UNIT)
    init = f"sqlrep init --address db1 {ntfy.FLAGS}"
    obstacles = ["ntfy.service is running", f"--mount {ntfy.ACCOUNTS}", "typo.timer"]
    expect_failure(db1, f"{init} --unit typo.timer", *obstacles)
    db1.write(LOCAL_LIST, "user.db")
    site.begin(db1)
    assert db1.run(UNIT) == original
    site.join(db2)
    load.add(*ntfy.ADDRESSES[:2])

    expect_failure(db1, f"sqlrep init {roundcube.FLAGS}", "--mount-user www-data")
    proposal = db1.run(f"sqlrep init {roundcube.FLAGS} --mount-user www-data")
    assert roundcube.TIMERS in proposal, proposal
    print(site.follow(db1, FURTHER, 0, FULL_FLAGS))
    site.follow(db2, FURTHER, 1, FULL_FLAGS)
    join_late(site, site.new_machine("db3", has_package=False), "db2")


def add_accounts(site: Deployment) -> None:
    """The accounts have been local so far, and only the active machine has any."""
    active, standbys = site.active(), site.standbys()
    assert active.name == "db1"
    active.run("sqlrep exec ntfy -- env NTFY_PASSWORD=secret ntfy user add first")
    active.run(f"rm {LOCAL_LIST}")
    site.wait_for_problem("unreplicated_file", "user.db")
    for machine in [*standbys, active]:
        machine.run("systemctl stop ntfy")
    flags = f"--service ntfy --mount {ntfy.ACCOUNTS}"
    task = "sqlrep exec ntfy -- flock /var/cache/ntfy/lock sleep 600"
    until("a free lease", lambda: active.run("sqlrep exec ntfy -- true") == "")
    active.run(f"systemd-run --unit=task {task}")
    until("the task", lambda: active.run("ls /var/cache/ntfy/lock"))
    expect_failure(active, f"sqlrep init {flags}", "sqlrep exec is running")
    active.run("systemctl stop task")
    site.follow(active, FURTHER, 0, flags)
    site.wait_for_problem("takeover_blocked", "run sqlrep init")
    for machine in standbys:
        site.follow(machine, FURTHER, 1, flags)


def check_admin_commands(site: Deployment) -> None:
    active, (standby, _) = site.active(), site.standbys()
    add = "sqlrep exec ntfy -- env NTFY_PASSWORD=secret ntfy user add"
    active.run(f"{add} second")
    expect_failure(standby, f"{add} third", f"active on node {active.name}")
    words = active.run("sqlrep exec ntfy -- printf '%s|' '$HOME' '${HOME}' '%n' 'a b' ';'")
    assert words == "$HOME|${HOME}|%n|a b|;|", words
    assert active.run("sqlrep exec ntfy -- sh -c 'exit 7' || echo $?") == "7\n"
    site.run_everywhere("systemctl stop ntfy")
    until("a free lease", lambda: standby.run(f"{add} third"))
    site.run_everywhere("systemctl start ntfy")
    listed = until("the accounts", lambda: site.active().run("sqlrep exec ntfy -- ntfy user list"))
    assert all(name in listed for name in ["first", "second", "third"]), listed
    # Neither service's user can open the other's database.
    for service, path in [("ntfy", roundcube.DATABASE), (roundcube.SERVICE, ntfy.CACHE)]:
        read = f'sqlrep exec {service} -- sqlite3 "$(readlink {path})" .tables'
        expect_failure(site.active(), read, "unable to open")


def stop_during_takeover(site: Deployment) -> None:
    """The successor is stopped at about the time at which its companion starts it."""
    for step in range(10):
        active, (successor, third) = site.active(), site.standbys()
        third.run("systemctl stop ntfy")
        active.run("systemctl stop ntfy")
        successor.run(f"sleep {step * 0.03}; systemctl stop ntfy")
        until(
            "no instance", lambda: "ntfy runs" not in site.machines["db2"].run("sqlrep status"), 20
        )
        active.run("systemctl start ntfy; systemctl is-active ntfy")
        site.run_everywhere("systemctl start ntfy")


def reinstall(site: Deployment, load: Load) -> None:
    active, (standby, _) = site.active(), site.standbys()
    before = active.main_process("ntfy")
    with load.running(ntfy.ADDRESSES, pause_max=10):
        standby.install(f"ntfy {roundcube.SERVICE}")
        assert active.main_process("ntfy") == before
        active.install(f"ntfy {roundcube.SERVICE}")
    assert site.active() is active and active.main_process("ntfy") not in (0, before)
    assert standby.main_process("ntfy") == 0

    # The guide runs a package's scripts with the databases, so that they can migrate them.
    apt = "apt-get install --yes --reinstall --no-download"
    with load.running(ntfy.ADDRESSES, pause_max=10):
        for service, package in [("ntfy", "ntfy"), (roundcube.SERVICE, "roundcube-core")]:
            task = f"env DEBIAN_FRONTEND=noninteractive {apt} {package}"
            active.run(f"sqlrep exec {service} --user root -- {task}")
    assert site.active() is active


def lose_companion(site: Deployment, load: Load, signal: str, limit: float) -> None:
    active = site.active()
    program = active.main_process("ntfy")
    with load.running(ntfy.ADDRESSES, pause_max=20):
        active.run(f"systemctl kill --kill-whom=main --signal={signal} sqlrep-app@ntfy")
        began = time.monotonic()
        active.run(f"timeout 30 tail --pid={program} --sleep-interval=0.1 -f /dev/null")
        check_time(
            f"until the program has ended after SIG{signal}", time.monotonic() - began, limit
        )


def check_mistakes(site: Deployment, load: Load) -> None:
    def restart_with(settings: str) -> None:
        for machine in site.machines.values():
            machine.write(ntfy.CONFIG, settings)
            # As without sqlrep, a crash loop uses up the unit's limit of starts.
            machine.run("systemctl reset-failed ntfy; systemctl restart ntfy")

    restart_with(ntfy.SETTINGS + "cache-duration: never")
    site.wait_for_problem("application_failing", "journalctl -u ntfy")
    restart_with(ntfy.SETTINGS.replace('":2586"', '"127.0.0.1:2586"'))
    site.wait_for_problem("port_unreachable", ":2586")
    restart_with(ntfy.SETTINGS)
    standby, _ = site.standbys()
    standby.run("mv /usr/bin/ntfy /root")
    site.wait_for_problem("takeover_blocked", "/usr/bin/ntfy")
    standby.run("mv /root/ntfy /usr/bin")
    # PHP closes a database at the end of each request.
    script = "<?php (new PDO('sqlite:/var/tmp/own.db'))->exec('CREATE TABLE t (x)');"
    standby.write("/var/lib/roundcube/public_html/own.php", script)
    standby.run("curl --fail --silent http://localhost/own.php")
    site.wait_for_problem("unreplicated_file", "/var/tmp/own.db")
    standby.run("rm /var/tmp/own.db")
    use_everywhere(site, load)


def rewind_one_service(site: Deployment, load: Load) -> None:
    active = site.active()
    until("the backup", lambda: "up to date" in active.run("sqlrep status"))
    moment = active.run("date --utc +%FT%T.%NZ").strip()
    later = ntfy.new_load()
    later.add(ntfy.ADDRESSES[0])
    active.run("sqlrep exec ntfy -- ntfy user del first")
    session = roundcube.visit(active)
    active.run(f"sqlrep rewind --service ntfy --to {moment} --yes")
    assert "first" in active.run("sqlrep exec ntfy -- ntfy user list")
    assert not later.acknowledged.keys() & later.read(ntfy.ADDRESSES[0])
    assert session in active.run(f"{roundcube.SHELL} 'SELECT sess_id FROM session'")
    site.follow(active, "Restoring the backup")
    assert active.run("ls restored").split() == ["cache.db", "user.db"]
    load.check(*ntfy.ADDRESSES)


def test(site: Deployment) -> None:
    load = ntfy.new_load()
    print("setting up")
    set_up(site, load)
    use_everywhere(site, load)
    for machine in site.machines.values():
        roundcube.check_timers(machine)
        check_libraries(machine)

    print("adding a mount")
    add_accounts(site)
    use_everywhere(site, load)
    print("running admin commands")
    check_admin_commands(site)
    print("stopping machines during a takeover")
    stop_during_takeover(site)
    print("reinstalling the packages")
    reinstall(site, load)
    use_everywhere(site, load)

    print("killing and freezing the companion")
    lose_companion(site, load, "KILL", limit=3)
    lose_companion(site, load, "STOP", limit=8.5)
    use_everywhere(site, load)

    print("losing the active machine")
    active = site.active()
    with load.running(ntfy.ADDRESSES, pause_max=16):
        active.kill()
    active.boot()
    use_everywhere(site, load)

    print("making mistakes")
    check_mistakes(site, load)
    print("rewinding one service")
    rewind_one_service(site, load)

    print("moving one service out")
    for block in range(2):
        for machine in site.machines.values():
            site.follow(machine, "Taking the application out again", block)
    db1 = site.machines["db1"]
    db1.run("systemctl start ntfy")
    load.check(f"{db1.address}:2586")
    for machine in site.machines.values():
        roundcube.visit(machine)
    until("the check", lambda: site.follow(db1, "Checking the result"))
