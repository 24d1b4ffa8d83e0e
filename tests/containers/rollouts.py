"""Steps that install or change an application."""

import math
from collections.abc import Callable

from commands import run, until
from programs import IMAGES, PROGRAMS, directory_of, on_shared_volume
from release import Release, app_status


def install(release: Release) -> None:
    release.install(app=on_shared_volume(release.name), networkPolicy=True)
    with release.client().writing() as writes:
        release.settle()
    writes.check_none_refused()
    assert not any(app_status(pod)["restartCount"] for pod in release.pods().values())
    assert release.anonymous_status(release.set, release.set) == 401
    _check_unprivileged(release)
    _check_shared_directory(release)
    if release.name == "isso":
        script = 'test ! -w /var/tmp && test ! -e /data/node && touch "${UPLOADS:?}/a" && id -u'
        assert run(*release.enter(release.active(), "app"), "sh", "-c", script) == "4711\n"


def _check_unprivileged(release: Release) -> None:
    program = PROGRAMS[release.name]["command"][0]
    script = 'cat "/proc/$(pgrep -ox "$1")/status"'
    lines = run(*release.enter(release.active(), "app"), "sh", "-c", script, "sh", program)
    status = {key: rest for key, *rest in map(str.split, lines.splitlines())}
    assert status["Uid:"] == status["Gid:"] == ["4711"] * 4, status
    assert "0" not in status["Groups:"] and status["NoNewPrivs:"] == ["1"], status
    assert all(int(status[key][0], 16) == 0 for key in ["CapPrm:", "CapEff:", "CapBnd:"]), status


def _check_shared_directory(release: Release) -> None:
    """Checks that every pod sees the same links there, and nothing else of sqlrep's."""
    find = ["find", directory_of(release.name), "-name", "*.db*", "-printf", "%p %y %l\n"]
    [seen] = {run(*release.enter(pod, "app"), *find) for pod in release.pods()}
    kinds = {path: kind for path, kind, *_ in map(str.split, seen.splitlines())}
    assert kinds == dict.fromkeys(PROGRAMS[release.name]["databases"], "l"), seen


def deploy(release: Release) -> None:
    def version() -> int:
        return int(run(*release.enter(release.active(), "app"), "printenv", "VERSION"))

    other = 3 - version()
    with release.client().writing() as writes:
        release.upgrade(app={"image": IMAGES[other - 1]})
    writes.check_none_refused()
    assert version() == other


def missing_image(release: Release) -> None:
    def is_stuck() -> bool:
        return any("ErrImageNeverPull" in str(app_status(pod)) for pod in release.pods().values())

    # The policy keeps the machines from asking a registry.
    app = {"image": "sqlrep-test-app:missing", "imagePullPolicy": "Never"}
    with release.client().writing():
        _break_and_roll_back(release, app, is_stuck)


def crash(release: Release) -> None:
    def all_crash() -> bool:
        pods = release.pods().values()
        new = [app_status(pod) for pod in pods if pod["spec"]["containers"][0]["args"] == ["false"]]
        return sum(bool(app.get("restartCount")) and not app["ready"] for app in new) == 3

    with release.client().writing(pause_max=math.inf):
        _break_and_roll_back(release, {"command": ["false"]}, all_crash)


def _break_and_roll_back(release: Release, app: object, is_broken: Callable[[], bool]) -> None:
    with release.client("sqlrep", release.set).writing() as writes:
        release.begin_upgrade(app=app)
        until("the application to fail", is_broken, 300)
        writes.wait_for_next()
        slices = release.get("endpointslices", "-l", f"kubernetes.io/service-name={release.set}")
        endpoints = [endpoint for it in slices["items"] for endpoint in it["endpoints"]]
        assert [endpoint["conditions"]["ready"] for endpoint in endpoints] == [True] * 3
        assert release.may_upgrade(), "the chart's check prevents a correction"
        release.helm("rollback")
        release.kubectl("rollout", "status", f"statefulset/{release.set}", "--timeout=5m")
        release.settle()


def scale(release: Release) -> None:
    def identities() -> set[str]:
        return {pod["metadata"]["uid"] for pod in release.pods().values()}

    before, added = identities(), [f"{release.set}-4", f"{release.set}-3"]
    with release.client().writing():
        release.upgrade(replicas=5)
        for pod in added:
            release.sqlrep("nodes", "remove", pod)
        release.upgrade(replicas=3)
        release.kubectl("delete", "pvc", *(f"data-{pod}" for pod in added))
    assert identities() == before, "a voter was restarted"


def every_node(release: Release) -> None:
    """Leaves an installation without a singleton, so it comes last."""
    with release.client().writing() as writes:
        release.upgrade(app={"singleton": False})
    writes.check_none_refused()
    client = release.client()
    texts = client.read()
    for pod in release.pods().values():
        client.hosts = (pod["status"]["podIP"] + ":8080",)
        client.check_stored(texts)
        texts = client.fill()
