"""A cluster that the last release has set up is upgraded, and then converted machine by machine."""

from pathlib import Path

from deployment import Deployment, expect_failure
from load import Load
from machine import HOSTS, NAMES

ADDRESSES = [f"{address}:4080" for address in HOSTS.values()]


def test(released: Path, load: Load, site: Deployment) -> None:
    site.binary = released
    service = site.service
    machines = [site.new_machine(name) for name in NAMES]
    machines[0].run(f"systemctl start {service}")
    load.add(f"{machines[0].address}:{site.flags.split('--port ')[1].split()[0]}")
    site.begin(machines[0])
    site.join(*machines[1:])
    load.add(*ADDRESSES)
    site.wait_until_healthy()

    print("upgrading")
    for machine in machines:
        machine.run(f"dpkg --install sqlrep.deb; systemctl restart sqlrep {service}")
        load.add(*ADDRESSES)
    site.wait_until_healthy()

    print("converting")
    # The active machine is first, so that both kinds of machine take over from the other.
    active = site.active()
    for machine in [active, *site.standbys()]:
        expect_failure(machine, f"sqlrep exec {service} -- true", "run sqlrep init")
        with load.running(ADDRESSES, pause_max=20):
            machine.run(f"systemctl stop {service}; sqlrep init; systemctl start {service}")
        site.wait_until_healthy()
        start = machine.run(f"systemctl show --property=ExecStart {service}")
        left = machine.run("ls /etc/systemd/system /etc/sqlrep; cat /etc/sqlrep/sqlrep.toml")
        assert "sqlrep" not in start, start
        assert not any(it in left for it in ["sqlrep-fuse", "application", "markers"]), left
    load.check(*ADDRESSES)

    print("replacing a machine with the secret of the last release")
    site.binary = None
    site.follow(site.new_machine("db1"), "Losing a machine")
    load.add(*ADDRESSES)
    site.wait_until_healthy()
    load.check(*ADDRESSES)
