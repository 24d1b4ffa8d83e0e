"""Runs Isso with deploy/compose.yaml and deploy/compose-app.yaml, as their guide does."""

import re
import shlex
import tempfile
from pathlib import Path

from commands import DEPLOY, run, until
from procedures import load_existing_files, run_command
from programs import IMAGES, PROGRAMS
from writes import FAILOVER_SECONDS, Client

NODES = ["node-1", "node-2", "node-3"]
APPS = ["app-1", "app-2", "app-3"]


def test(image: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        variables, override = Path(directory, "app.env"), Path(directory, "override.yaml")
        variables.write_text(
            f"APP_IMAGE={IMAGES[0]}\nAPP_COMMAND={shlex.join(PROGRAMS['isso']['command'])}\n"
            "APP_PORT=8080\nAPP_DIRECTORY=/data\nAPP_DATABASE=comments.db\n"
        )
        # The host's ports may be in use, so the client joins the project's network.
        services = [f"client: {{image: '{IMAGES[0]}', command: sleep 1h, stop_signal: SIGKILL}}"]
        services += [
            f"{it}: {{image: '{image}', ports: !reset []}}" for it in ["copy-binary", *NODES]
        ]
        services += [f"{it}: {{ports: !reset []}}" for it in APPS]
        override.write_text("\n  ".join(["services:", *services]))
        compose = ["docker", "compose", "--project-name=sqlrep-test", f"--env-file={variables}"]
        for file in DEPLOY / "compose.yaml", DEPLOY / "compose-app.yaml", override:
            compose.append(f"--file={file}")
        try:
            _follow_guide(compose, variables)
        except Exception:
            print(run(*compose, "logs", "--tail=30"))
            raise
        finally:
            run(*compose, "down", "--volumes")


def _follow_guide(compose: list[str], variables: Path) -> None:
    up, enter = [*compose, "up", "--wait", "--no-build"], [*compose, "exec", "-T"]
    node = [*enter, "node-1"]
    run(*up, *NODES)
    texts = load_existing_files("isso", node)
    run(*up)
    client = Client([*enter, "client"], "isso", *(f"{app}:4080" for app in APPS))
    client.check_stored(texts)
    run_command("isso", [*enter, "app-1"], node)

    nodes = run(*compose, "ps", "--quiet", *NODES)
    with client.writing():
        variables.write_text(variables.read_text().replace(IMAGES[0], IMAGES[1]))
        for app in APPS:
            run(*up, "--no-deps", app)
    assert run(*enter, "app-1", "printenv", "VERSION") == "2\n"
    assert run(*compose, "ps", "--quiet", *NODES) == nodes, "a node was replaced"

    line = re.compile(r"app runs on node (\d)")
    active = until("an instance", lambda: line.search(run(*node, "/sqlrep", "status")))[1]
    client.hosts = tuple(f"{app}:4080" for app in APPS if app != f"app-{active}")
    with client.writing(pause_max=2 * FAILOVER_SECONDS):
        run(*compose, "kill", f"app-{active}", f"node-{active}")

    texts = client.read()
    run(*compose, "down")
    run(*up)
    client.check_stored(texts)
