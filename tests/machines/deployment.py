"""Three machines with one application, and the commands of the guide that sets them up."""

import json
import re
import shutil
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

from commands import CommandError, until
from machine import NAMES, Machine

GUIDE = Path(__file__).resolve().parents[2] / "docs/applications/three-machines.md"
EXAMPLE_FLAGS = "--service notes --mount /srv/notes/notes.db"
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
        self.share("/srv/backup")

    def share(self, path: str) -> None:
        self.shared[path] = self.work / uuid.uuid4().hex
        self.shared[path].mkdir()
        self.shared[path].chmod(0o777)

    def new_machine(self, name: str) -> Machine:
        """Does what the guide expects before it begins, in place of any machine with that name."""
        if name in self.machines:
            self.machines.pop(name).destroy()
        machine = Machine(name, self.work / uuid.uuid4().hex, self.base, self.shared)
        self.machines[name] = machine
        shutil.copy(self.package, machine.path("/root/sqlrep.deb"))
        machine.boot()
        machine.run("dpkg --install sqlrep.deb")
        self.install(machine)
        return machine

    def follow(self, machine: Machine, heading: str, block: int = 0) -> str:
        """Runs a block of the guide, with the names of this application and this machine."""
        script = guide_blocks(heading)[block].replace(EXAMPLE_FLAGS, self.flags)
        script = script.replace("s3://bucket/app", "/srv/backup/app")
        script = re.sub(r"(?m) notes$", f" {self.service}", script)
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

    def problems(self, name: str) -> set[tuple[str, str]]:
        return {(it["node"], it["kind"]) for it in self.status(name)["problems"]}

    def states(self, name: str) -> dict[str, str]:
        """Returns the state of the application on each machine."""
        mounts = self.status(name)["mounts"]
        return {it["node"]: it["application"]["state"] for it in mounts if not it["database"]}

    def wait_until_healthy(self) -> None:
        def has_three_voters() -> bool:
            nodes = self.status("db2")["nodes"]["nodes"]
            return [node["voter"] and node["reachable"] for node in nodes] == [True] * 3

        until("three voters", has_three_voters)
        until("all supervisors", lambda: "stopped" not in self.states("db2").values())
        print(until("the check", lambda: self.follow(self.machines["db2"], "Checking the result")))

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
                units = f"-u sqlrep -u {self.service} -u 'sqlrep-fuse*'"
                print(f"--- {name}", machine.run(f"journalctl --no-pager -n 40 {units}"), sep="\n")

    def destroy(self) -> None:
        while self.machines:
            self.machines.popitem()[1].destroy()
