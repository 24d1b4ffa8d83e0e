"""The applications, as the chart's value `app`."""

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
    },
    "isso": {
        "image": IMAGES[0],
        "command": ["gunicorn", "--bind=0.0.0.0:8080", "--preload", "isso.run"],
        "port": 8080,
        "databases": ["/data/comments.db"],
        "securityContext": {"runAsUser": 4711, "runAsGroup": 4711, "readOnlyRootFilesystem": True},
        "env": [{"name": "UPLOADS", "value": "/data/uploads"}],
        "resources": {"requests": {"cpu": "100m"}, "limits": {"memory": "256Mi"}},
        "readinessProbe": {"httpGet": {"path": "/info", "port": 8080}, "periodSeconds": 3},
        "livenessProbe": {"tcpSocket": {"port": 8080}},
        "volumes": [{"name": "uploads", "emptyDir": {}}],
        "volumeMounts": [{"name": "uploads", "mountPath": "/data/uploads"}],
    },
}
