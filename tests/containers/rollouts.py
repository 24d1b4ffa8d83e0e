"""Steps that install or change an application."""

import math
from collections.abc import Callable

from commands import run, until
from programs import IMAGES, PROGRAMS
from release import Release, app_status


def install(release: Release) -> None:
    release.install(app=PROGRAMS[release.name], networkPolicy=True)
    with release.client().writing() as writes:
        release.settle()
    writes.check_none_refused()
    assert not any(app_status(pod)["restartCount"] for pod in release.pods().values())
    if release.name == "isso":
        script = 'test ! -w /var/tmp && test ! -e /data/node && touch "${UPLOADS:?}/a" && id -u'
        assert run(*release.enter(release.active(), "app"), "sh", "-c", script) == "4711\n"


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
