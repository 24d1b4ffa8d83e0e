"""Steps that take a machine or volumes away."""

import json
import subprocess
import time
import uuid
from datetime import datetime
from functools import partial
from pathlib import PurePath

from commands import DEPLOY, check_time, run, until
from programs import PROGRAMS, directory_of
from release import Release
from writes import FAILOVER_SECONDS

# Prints a line once it has found the oldest process named $1, and the time when that has ended.
WATCH_EXIT = (
    'p=$(pgrep -ox "$1") && echo found && tail -s 0.02 --pid="$p" -f /dev/null && date +%s.%N'
)


def _active_machine(release: Release) -> tuple[str, str]:
    """Returns the active pod and its machine. Its node becomes the leader, as the worst case."""
    machines = {name: pod["spec"]["nodeName"] for name, pod in release.pods().items()}
    assert len(set(machines.values())) == 3, f"the pods share machines: {machines}"
    pod = release.active()
    if not release.nodes()[pod]["leader"]:
        release.sqlrep("nodes", "transfer", pod)
    return pod, machines[pod]


def _successor_start(release: Release, former: str, since: float) -> float:
    others = release.pods().keys() - {former}

    def starts() -> list[float]:
        logs = "".join(release.kubectl("logs", pod, "-c", "app", "--timestamps") for pod in others)
        lines = [line for line in logs.splitlines() if "starting the program here" in line]
        times = [datetime.fromisoformat(line.split()[0]).timestamp() for line in lines]
        return [at for at in times if at > since]

    return min(until("a successor", starts, 60))


def drain(release: Release) -> None:
    pod, machine = _active_machine(release)
    program = PROGRAMS[release.name]["command"][0]
    watch = [*release.enter(pod, "app"), "sh", "-c", WATCH_EXIT, "sh", program]
    with release.client().writing() as writes:
        watcher = subprocess.Popen(watch, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
        began = time.time()
        try:
            assert watcher.stdout and watcher.stdout.readline(), "the program isn't running"
            selector = f"--pod-selector={release.selector}"
            release.kubectl("drain", machine, selector, "--delete-emptydir-data", "--timeout=2m")
            exited = float(watcher.stdout.readline())
            started = _successor_start(release, pod, began)
            assert release.may_upgrade() == pod.endswith("-2"), f"wrong check while {pod} is down"
        finally:
            watcher.kill()
            watcher.wait()
            release.kubectl("uncordon", machine)
        release.settle()
    writes.check_none_refused()
    check_time("from the exit to the successor's start", started - exited, 3)


def kill(release: Release) -> None:
    upload = f"{directory_of(release.name)}/{uuid.uuid4().hex}"
    run(*release.enter(release.active(), "app"), "tee", upload, stdin="kept")
    _lose_machine(release, "kill", "start")
    assert run(*release.enter(release.active(), "app"), "cat", upload) == "kept"


def partition(release: Release) -> None:
    _lose_machine(release, "cut", "heal")


def _lose_machine(release: Release, fault: str, repair: str) -> None:
    pod, machine = _active_machine(release)
    # The pause includes the program's own start.
    with release.client(avoid=machine).writing(pause_max=2 * FAILOVER_SECONDS) as writes:
        began = time.time()
        run(release.options.machines, fault, machine)
        try:
            writes.wait_for_next()
            started = _successor_start(release, pod, began)
        finally:
            run(release.options.machines, repair, machine)
        # Kubernetes may still show the status from before the fault.
        health = partial(
            run, *release.enter(pod, "app"), "/opt/sqlrep/sqlrep", "health", timeout=10
        )
        until("the former instance to stand by", health, 180)
        release.settle()
    check_time("from the fault to the successor's start", started - began, FAILOVER_SECONDS)


def _delete_volumes(release: Release, *pods: str) -> None:
    release.kubectl("delete", "pvc", "--wait=false", *(f"data-{pod}" for pod in pods))
    release.kubectl("delete", "pod", *pods)


def volume(release: Release) -> None:
    pod = release.active()
    before = release.get("pvc", f"data-{pod}")["spec"]["volumeName"]
    with release.client().writing():
        _delete_volumes(release, pod)
        release.settle()
    assert release.get("pvc", f"data-{pod}")["spec"]["volumeName"] != before


def restore(release: Release) -> None:
    named = [PurePath(path).name for path in PROGRAMS[release.name]["databases"][1:]]
    table = f"t{uuid.uuid4().hex}"
    for name in named:
        release.sqlrep("shell", "--database", name, "-c", f"CREATE TABLE {table} (x)")
    release.client().fill()
    texts = release.client().read()
    release.install(**json.loads(release.helm("get values", "--output=json")))
    release.client().check_stored(texts)
    print(f"  restored {len(texts)} writes")
    for name in named:
        assert table in release.sqlrep("shell", "--database", name, "-c", ".tables")
    release.client().fill()


def recover(release: Release) -> None:
    """Follows "Recovering from quorum loss" in docs/applications/kubernetes.md."""
    texts = release.client().fill()
    survivor = release.active()
    lost = release.pods().keys() - {survivor}
    _delete_volumes(release, *lost)
    release.kubectl("delete", "statefulset", release.set, "--cascade=foreground")
    pod = (DEPLOY / "kubernetes-recover.yaml").read_text()
    pod = pod.replace("IMAGE", release.options.image).replace("CLAIM", f"data-{survivor}")
    release.kubectl("create", "--filename=-", stdin=pod)
    succeeded = "--for=jsonpath={.status.phase}=Succeeded"
    release.kubectl("wait", "pod/sqlrep-recover", succeeded, "--timeout=1m")
    release.kubectl("delete", "pod/sqlrep-recover")
    release.kubectl("delete", "pvc", "--ignore-not-found", *(f"data-{pod}" for pod in lost))
    release.upgrade()
    release.client().check_stored(texts)
    release.client().fill()
