"""The applications, as the chart's value `app`."""

import uuid
from pathlib import PurePath
from typing import Any

# Two versions of one image, which has both programs.
IMAGES = ["sqlrep-test-app:1", "sqlrep-test-app:2"]

POCKETBASE = ["pocketbase", "--dir=/pb_data", "--migrationsDir=/etc/pocketbase", "--hooksPool=1"]

PROGRAMS: dict[str, dict[str, Any]] = {
    "pocketbase": {
        "image": IMAGES[0],
        "command": [*POCKETBASE, "serve", "--http=0.0.0.0:8080"],
        "port": 8080,
        "databases": ["/pb_data/data.db", "/pb_data/auxiliary.db"],
        "fuse": True,
        "user": 4711,
    },
    "isso": {
        "image": IMAGES[0],
        "command": ["gunicorn", "--bind=0.0.0.0:8080", "--preload", "isso.run"],
        "port": 8080,
        "databases": ["/data/comments.db"],
        "user": 4711,
        "securityContext": {"readOnlyRootFilesystem": True},
        "env": [{"name": "UPLOADS", "value": "/data/uploads"}],
        "resources": {"requests": {"cpu": "100m"}, "limits": {"memory": "256Mi"}},
        "readinessProbe": {"httpGet": {"path": "/info", "port": 8080}, "periodSeconds": 3},
        "livenessProbe": {"tcpSocket": {"port": 8080}},
        "volumes": [{"name": "uploads", "emptyDir": {}}],
        "volumeMounts": [{"name": "uploads", "mountPath": "/data/uploads"}],
    },
}


def directory_of(program: str) -> str:
    return str(PurePath(PROGRAMS[program]["databases"][0]).parent)


def on_shared_volume(program: str) -> dict[str, Any]:
    """Returns the application with its databases' directory on a volume that all pods share."""
    app = PROGRAMS[program]
    volume = {"name": "shared", "persistentVolumeClaim": {"claimName": "files"}}
    mount = {"name": "shared", "mountPath": directory_of(program), "subPath": uuid.uuid4().hex}
    return app | {
        "volumes": [volume, *app.get("volumes", [])],
        "volumeMounts": [mount, *app.get("volumeMounts", [])],
    }
