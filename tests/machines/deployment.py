"""Three machines with an application, and the commands of the guide that sets them up."""

import json
import re
import shutil
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

from commands import CommandError, check_time, until
from machine import NAMES, Machine

GUIDE = Path(__file__).resolve().parents[2] / "docs/applications/three-machines.md"
ALERTS = GUIDE.parents[2] / "deploy/alerts.yaml"
EXAMPLE_FLAGS = "--service notes --mount /srv/notes/notes.db"
FURTHER_FLAGS = "--service wiki --mount /srv/wiki/wiki.db"
SECRET = "/etc/sqlrep/cluster-secret"


def guide_blocks(heading: str) -> list[str]:
    section = GUIDE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def expect_failure(machine: Machine, script: str, *fragments: str) -> None:
    try:
        output = machine.run(script)
    except CommandError as error:
        message = str(error).replace(script, "")
        assert all(fragment in message for fragment in fragments), message
    else:
        raise AssertionError(f"{script} succeeded: {output}")


class Deployment:
    def __init__(
        self, work: Path, base: Path, package: Path, flags: str, install: Callable[[Machine], None]
    ) -> None:
        """`flags` replace those of the guide's example, and `install` adds the application."""
        self.work = work
        self.base = base
        self.package = package
        self.flags = flags
        self.service = flags.split()[1]
        self.install = install
        self.machines: dict[str, Machine] = {}
        self.shared: dict[str, Path] = {}
        self.secret = ""
        # A binary that new machines get in place of the package's.
        self.binary: Path | None = None
        self.share("/srv/backup")

    def share(self, path: str) -> None:
        self.shared[path] = self.work / uuid.uuid4().hex
        self.shared[path].mkdir()
        self.shared[path].chmod(0o777)

    def new_machine(self, name: str, has_package: bool = True) -> Machine:
        """Does what the guide expects before it begins, in place of any machine with that name."""
        if name in self.machines:
            self.machines.pop(name).destroy()
        machine = Machine(name, self.work / uuid.uuid4().hex, self.base, self.shared)
        self.machines[name] = machine
        shutil.copy(self.package, machine.path("/root/sqlrep.deb"))
        machine.boot()
        # The shared backup needs the same ID for the node's user, however that is created.
        self.install(machine)
        machine.run("dpkg -i sqlrep.deb" if has_package else "dpkg --extract sqlrep.deb copy")
        if self.binary:
            shutil.copy(self.binary, machine.path("/usr/bin/sqlrep"))
        return machine

    def follow(self, machine: Machine, heading: str, block: int = 0, further: str = "") -> str:
        """Runs a block of the guide for this machine, and the flags of a `further` service."""
        script = guide_blocks(heading)[block].replace(EXAMPLE_FLAGS, self.flags)
        if further:
            script = script.replace(FURTHER_FLAGS, further)
            script = re.sub(r"(?m) wiki$", f" {further.split()[1]}", script)
        script = script.replace("s3://bucket/app", "/srv/backup/app")
        script = re.sub(r"(?m) notes(?= |$)", f" {self.service}", script)
        script = re.sub(r"--address \w+", f"--address {machine.name}", script)
        if "--secret" in script:
            machine.write("/root/cluster-secret", self.secret)
        # A shell ignores the failure of a command before &&.
        return machine.run(script.replace(" && ", "\n"))

    def begin(self, first: Machine) -> None:
        print(self.follow(first, "The first machine"))
        self.secret = first.run(f"cat {SECRET}")

    def join(self, *machines: Machine) -> None:
        for machine in machines:
            self.follow(machine, "The other machines")

    def status(self, name: str) -> Any:
        return json.loads(self.machines[name].run("sqlrep status --json 2>/dev/null"))

    def get(self, name: str, path: str) -> str:
        access = '--cacert /etc/sqlrep/ca.pem --user "admin:$(cat /etc/sqlrep/admin-password)"'
        return self.machines[name].run(f"curl --fail --silent {access} https://{name}:4001{path}")

    def problems(self, name: str) -> set[tuple[str, str]]:
        return {(it["node"], it["kind"]) for it in self.status(name)["problems"]}

    def states(self, name: str) -> dict[str, str]:
        """Returns the state of the application on each machine."""
        mounts = self.status(name)["mounts"]
        own = [it for it in mounts if it["application"]["name"] == self.service]
        return {it["node"]: it["application"]["state"] for it in own}

    def active(self, asking: str = "db2") -> Machine:
        """Waits until exactly one machine runs the singleton, and returns it."""

        def find() -> Machine | None:
            running = [name for name, state in self.states(asking).items() if state == "running"]
            return self.machines[running[0]] if len(running) == 1 else None

        return until("one instance", find)

    def standbys(self) -> list[Machine]:
        active = self.active()
        return [machine for machine in self.machines.values() if machine is not active]

    def run_everywhere(self, script: str) -> None:
        for machine in self.machines.values():
            machine.run(script)

    def wait_for_problem(self, kind: str, fragment: str) -> None:
        """The manual promises each problem within a minute, also in the console and the alerts."""
        began = time.monotonic()

        def find_node() -> str | None:
            # The console shows this list.
            problems = json.loads(self.get("db2", "/v1/problems"))["problems"]
            found = [it for it in problems if it["kind"] == kind and fragment in it["message"]]
            return str(found[0]["node"]) if found else None

        node = until(kind, find_node)
        metric = f'sqlrep_problem{{kind="{kind}"}}'
        until(metric, lambda: f"{metric} 1" in self.get(node, "/metrics"))
        # A rule with `for:` would delay the alert.
        assert f"expr: {metric} == 1\n        annotations:" in ALERTS.read_text(), kind
        check_time(f"until {kind}", time.monotonic() - began, 60)
        expect_failure(self.machines["db2"], "sqlrep status --check", kind)

    def wait_until_healthy(self) -> None:
        def has_three_voters() -> bool:
            nodes = self.status("db2")["nodes"]["nodes"]
            return [node["voter"] and node["reachable"] for node in nodes] == [True] * 3

        until("three voters", has_three_voters)
        until("all supervisors", lambda: "stopped" not in self.states("db2").values())
        until("the check", lambda: self.follow(self.machines["db2"], "Checking the result"))

    def lose_all_and_restore(self) -> None:
        until("the backup", lambda: "up to date" in self.machines["db2"].run("sqlrep status"))
        for machine in self.machines.values():
            machine.kill()
        first, *others = (self.new_machine(name) for name in NAMES)
        self.follow(first, "Restoring the backup", 1)
        self.join(*others)

    def move_out(self) -> None:
        for block in range(3):
            for machine in self.machines.values():
                self.follow(machine, "Taking the application out again", block)

    def print_logs(self) -> None:
        for name, machine in self.machines.items():
            if machine.first_process:
                print(f"--- {name}", machine.run("journalctl --no-pager -n 80"), sep="\n")

    def destroy(self) -> None:
        while self.machines:
            self.machines.popitem()[1].destroy()
