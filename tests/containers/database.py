"""Steps for a database without an application. Each makes its own installation."""

import json
import secrets

from commands import DEPLOY, CommandError, run, until
from programs import IMAGES
from release import Release

# Prints a key, and a certificate for the name $1 without that of its authority.
CERTIFY = """new="openssl req -x509 -newkey rsa:2048 -nodes"
$new -subj /CN=authority -keyout ca.key -out ca.crt
$new -subj /CN=node -CA ca.crt -CAkey ca.key -keyout key -out crt \
    -addext "subjectAltName=DNS:$1" -addext basicConstraints=CA:FALSE
cat key; echo; cat crt
"""


def upgrade(release: Release) -> None:
    """A release without Secrets upgrades only by choice, and is then protected while it serves."""

    def security() -> object:
        spec = release.get("pod", f"{release.set}-0")["spec"]
        return spec["securityContext"], spec["containers"][0]["securityContext"]

    options = release.options
    release.install(options.previous_chart, image=options.previous_image, secrets={})
    before = security()
    try:
        release.begin_upgrade(image=options.image)
    except CommandError as error:
        assert "--set allowUnauthenticated=true" in str(error), error
    else:
        raise AssertionError("the chart upgrades an open release without allowUnauthenticated")
    with release.client("sqlrep", release.set).writing():
        release.upgrade(image=options.image, allowUnauthenticated=True)
    assert security() == before
    _check_host_names(release, release.set)

    # "Protecting an open release" in docs/applications/kubernetes.md.
    with release.client("sqlrep", release.set).writing() as writes:
        release.upgrade(secrets=release.secrets(), extraArgs=["--tls-optional"])
        release.upgrade(extraArgs=[], allowUnauthenticated=False)
    writes.check_none_refused()
    assert release.anonymous_status(release.set, release.set) == 401
    release.uninstall()


def _check_host_names(release: Release, service: str) -> None:
    """Checks that open nodes accept every name of their Service, and reject a foreign one."""
    short = f"{service}.{release.namespace}"
    for host in service, short, f"{short}.svc", f"{short}.svc.cluster.local":
        assert release.anonymous_status(service, host) == 200, host
    assert release.anonymous_status(service, "page.example") == 403


def tls(release: Release) -> None:
    """The node's container can run commands with TLS and users, and under another UID."""
    name = f"*.{release.set}-nodes.{release.namespace}.svc"
    pair = run(
        "docker", "run", "--rm", "--network=none", IMAGES[0], "sh", "-ec", CERTIFY, "sh", name
    )
    files = dict(zip(["tls.key", "tls.crt"], pair.split("\n\n"), strict=True))
    files |= {"secret": secrets.token_hex(), "password": secrets.token_hex()}
    admin = {"username": "admin", "password": files["password"], "perms": ["all"]}
    files["users.json"] = json.dumps([admin, {"username": "*", "perms": ["ready"]}])
    secret = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "all"},
        "stringData": files,
    }
    release.create_fixtures()
    release.kubectl("apply", "--filename=-", stdin=json.dumps(secret))
    release.install(
        secrets=dict.fromkeys(["httpTls", "nodeSecret", "users"], "all"),
        podSecurityContext=dict.fromkeys(["runAsUser", "runAsGroup", "fsGroup"], 4711),
    )
    shell = ["shell", "--user=admin", "--password-file=/etc/sqlrep/users/password"]
    until("a query", lambda: "42" in release.sqlrep(*shell, "-c", "SELECT 6 * 7"), 60)
    release.uninstall()


def manifest(release: Release) -> None:
    """deploy/kubernetes.yaml keeps its data when all pods restart at new addresses."""
    text = (DEPLOY / "kubernetes.yaml").read_text().replace("sqlrep:local", release.options.image)
    release.create_fixtures()
    release.kubectl("apply", "--filename=-", stdin=text)
    ready = ["rollout", "status", "statefulset/sqlrep", "--timeout=3m"]
    release.kubectl(*ready)
    client = release.client("sqlrep", "sqlrep")
    texts = client.fill()
    _check_host_names(release, "sqlrep")
    release.kubectl("delete", "pods", "--selector=app=sqlrep")
    release.kubectl(*ready)
    client.check_stored(texts)
    client.fill()
    release.kubectl("delete", "--filename=-", stdin=text)
    release.kubectl("delete", "pvc", "--selector=app=sqlrep")
