"""The guides' procedures for moving a file in, and for an administrative command."""

import json
import uuid
from pathlib import PurePath

from commands import run, run_binary
from programs import POCKETBASE, PROGRAMS
from release import Release
from writes import Client

EXPORT = """import sqlite3, sys
copy = sqlite3.connect("/tmp/export.db")
sqlite3.connect(sys.argv[1]).backup(copy)
copy.close()
sys.stdout.buffer.write(open("/tmp/export.db", "rb").read())
"""


def load_existing_files(program: str, node: list[str]) -> set[str]:
    """Runs a program without sqlrep, loads its files through `node`, and returns their texts."""
    app = PROGRAMS[program]
    paths = [PurePath(path) for path in app["databases"]]
    flags = ["--detach", "--network=none", f"--tmpfs={paths[0].parent}"]
    container = run("docker", "run", *flags, app["image"], *app["command"]).strip()
    try:
        enter = ["docker", "exec", "-i", container]
        texts = Client(enter, program, "127.0.0.1:8080").fill()
        files = [run_binary(*enter, "python3", "-c", EXPORT, str(path)) for path in paths]
    finally:
        run("docker", "rm", "--force", container)
    run_binary(*node, "/sqlrep", "load", "-", stdin=files[0])
    for path, file in zip(paths[1:], files[1:], strict=True):
        run(*node, "/sqlrep", "db", "create", path.name)
        run_binary(*node, "/sqlrep", "load", "--database", path.name, "-", stdin=file)
    return texts


def run_command(program: str, app: list[str], node: list[str]) -> None:
    """Runs one of the program's own commands in `app`, and finds its write through `node`."""
    email = f"{uuid.uuid4().hex}@example.com"
    if program == "pocketbase":
        run(*app, *POCKETBASE, "superuser", "create", email, uuid.uuid4().hex)
        query = "SELECT email FROM _superusers"
    else:
        threads = json.dumps([{"id": email, "title": "Imported", "comments": []}])
        run(*app, "tee", "/tmp/threads.json", stdin=threads)
        command = ["isso", "import", "/tmp/threads.json"]
        run(*app, "/opt/sqlrep/sqlrep", "run", "--", *command, stdin="y\n")
        query = "SELECT uri FROM threads"
    assert email in run(*node, "/sqlrep", "shell", "-c", query)
    assert query.split()[-1] in run(*node, "/sqlrep", "shell", "-c", ".tables")
    assert "aren't replicated" not in run(*node, "/sqlrep", "status")


def admin(release: Release) -> None:
    pod = release.active()
    with release.client().writing():
        run_command(release.name, release.enter(pod, "app"), release.enter(pod, "sqlrep"))


def move_in(release: Release) -> None:
    release.install()
    if PROGRAMS[release.name]["databases"][1:]:
        release.sqlrep("settings", "databases=true")
    texts = load_existing_files(release.name, release.enter(f"{release.set}-0", "sqlrep"))
    release.upgrade(app=PROGRAMS[release.name])
    release.client().check_stored(texts)
    release.client().fill()
