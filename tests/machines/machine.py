"""Machines with their own systemd, each in a container of systemd-nspawn."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

from commands import run, until

NAMES = ["db1", "db2", "db3"]
HOSTS = {name: f"10.77.0.{number}" for number, name in enumerate(NAMES, 11)}
PACKAGES = "systemd-sysv,dbus,iproute2,procps,ca-certificates,fuse3,curl,sqlite3,sudo"
APPLICATIONS = "python3-django,gunicorn"
# Machines have no network, so they install these from the base system's cache.
ROUNDCUBE = "roundcube-core roundcube-sqlite3 php-fpm nginx"
DOWNLOADS = f"ntfy {ROUNDCUBE}"
RELEASE = "trixie"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"


def create_base(base: Path) -> None:
    """Installs Debian, unless an earlier run has completed that."""
    done = base / "root/complete"
    contents = f"{RELEASE} {PACKAGES} {APPLICATIONS} {DOWNLOADS}"
    if done.exists() and done.read_text() == contents:
        return
    shutil.rmtree(base, ignore_errors=True)
    include = f"--include={PACKAGES},{APPLICATIONS}"
    run("debootstrap", "--variant=minbase", include, RELEASE, base, timeout=1800)
    download = ["apt-get", "install", "--yes", "--download-only", "--no-install-recommends"]
    run("chroot", base, "apt-get", "update")
    run("chroot", base, *download, *DOWNLOADS.split(), timeout=1800)
    done.write_text(contents)


def create_network() -> None:
    """The caller must have its own network and mount namespaces."""
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    # The machines get the device with the mode that udev would give it.
    run("mknod", "--mode=0666", "/run/fuse", "c", "10", "229")
    run("ip", "link", "add", "lan", "type", "bridge")
    run("ip", "address", "add", "10.77.0.1/24", "dev", "lan")
    run("ip", "link", "set", "lan", "up")


def _own_cgroups() -> list[Path]:
    """Returns this process's groups in the hierarchies that systemd uses."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    paths = {name: path for _, name, path in (line.split(":", 2) for line in lines)}
    if "name=systemd" not in paths:
        return [Path(f"/sys/fs/cgroup{paths['']}")]
    legacy = Path(f"/sys/fs/cgroup/systemd{paths['name=systemd']}")
    return [legacy, Path(f"/sys/fs/cgroup/unified{paths['']}")]


class Machine:
    """A new machine, with the base system and the directories in `shared`."""

    def __init__(self, name: str, disk: Path, base: Path, shared: dict[str, Path]) -> None:
        self.name = name
        self.address = HOSTS[name]
        self.disk = disk
        self.root = disk / "root"
        self.binds = [f"--bind={source}:{target}" for target, source in shared.items()]
        self.cgroups = [group / f"sqlrep-test-{disk.name}" for group in _own_cgroups()]
        self.process: subprocess.Popen[bytes] | None = None
        self.first_process = 0
        for directory in ["root", "upper", "work"]:
            (disk / directory).mkdir(parents=True)
        layers = f"lowerdir={base},upperdir={disk}/upper,workdir={disk}/work"
        run("mount", "-t", "overlay", "-o", layers, "overlay", self.root)
        hosts = [f"{address} {host}\n" for host, address in HOSTS.items()]
        self.write("/etc/hosts", "127.0.0.1 localhost\n" + "".join(hosts))
        self.write("/etc/hostname", name)
        self.write("/etc/machine-id", "")
        self.write("/etc/resolv.conf", "")

    def path(self, path: str) -> Path:
        return self.root / path.lstrip("/")

    def write(self, path: str, text: str) -> None:
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(path).write_text(text)

    def _connect(self) -> None:
        name = self.name
        hardware = f"02:00:00:00:00:{self.address.rpartition('.')[2]}"
        run("ip", "netns", "add", name)
        peer = ["peer", "name", "eth0", "address", hardware, "netns", name]
        run("ip", "link", "add", name, "type", "veth", *peer)
        run("ip", "link", "set", name, "master", "lan", "up")
        run("ip", "-n", name, "address", "add", f"{self.address}/24", "dev", "eth0")
        for link in ["lo", "eth0"]:
            run("ip", "-n", name, "link", "set", link, "up")

    def boot(self) -> None:
        self._connect()
        for group in self.cgroups:
            group.mkdir()
        enter = "".join(f"echo $$ > {group}/cgroup.procs; " for group in self.cgroups)
        command = [
            *["sh", "-ec", f'{enter}exec "$@"', "sh", "systemd-nspawn", "--boot", "--quiet"],
            *["--register=no", "--keep-unit", "--resolv-conf=off", "--link-journal=no"],
            *[f"--directory={self.root}", f"--machine={self.name}", "--bind=/run/fuse:/dev/fuse"],
            # An ordinary machine has these calls.
            "--system-call-filter=fanotify_init fanotify_mark",
            *[f"--network-namespace-path=/run/netns/{self.name}", *self.binds],
        ]
        with (self.disk / "console").open("ab") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        until(f"{self.name} to boot; see {self.disk}/console", self._has_booted)

    def _has_booted(self) -> bool:
        assert self.process and self.process.poll() is None, (self.disk / "console").read_text()
        found = run("pgrep", "--parent", str(self.process.pid), "--exact", "systemd")
        self.first_process = int(found)
        return self.run("systemctl is-active basic.target dbus.socket") == "active\nactive\n"

    def run(self, script: str, stdin: str = "") -> str:
        """Runs a script as root, and returns its output and its messages."""
        enter = ["nsenter", "--all", "--root", f"--target={self.first_process}"]
        shell = ["env", "-i", "-C", "/root", f"PATH={PATH}", "HOME=/root", "bash", "-ec"]
        return run(*enter, *shell, f"exec 2>&1; {script}", stdin=stdin)

    def install(self, packages: str) -> None:
        flags = "--yes --reinstall --no-download --no-install-recommends"
        self.run(f"DEBIAN_FRONTEND=noninteractive apt-get install {flags} {packages}")

    def main_process(self, unit: str) -> int:
        """Returns 0 if the unit has none."""
        return int(self.run(f"systemctl show --property=MainPID --value {unit}"))

    def kill(self) -> None:
        """Cuts the network first, so that the other machines see no connection end."""
        if self.process is None:
            return
        run("ip", "link", "delete", self.name)
        if self.process.poll() is None and self.first_process:
            os.kill(self.first_process, signal.SIGKILL)
        else:
            self.process.kill()
        self.process.wait()
        self.process = None
        self.first_process = 0
        run("ip", "netns", "delete", self.name)
        for group in self.cgroups:
            run("find", group, "-depth", "-type", "d", "-delete")

    def destroy(self) -> None:
        self.kill()
        run("umount", self.root)
        shutil.rmtree(self.disk)
