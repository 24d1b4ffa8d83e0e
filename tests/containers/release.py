"""One Helm release, in a namespace of its own. All state is in the cluster, so a run can resume."""

import base64
import json
import re
import shlex
import time
import uuid
from argparse import Namespace
from pathlib import Path
from string import Template
from typing import Any

from commands import DEPLOY, HERE, CommandError, run, until
from programs import IMAGES
from writes import Client

CHART = DEPLOY / "helm/sqlrep"
WAIT = ["--wait", "--timeout=5m"]

# Prints the status of an anonymous query that is sent to the address $1, with the Host header $2.
ANONYMOUS_QUERY = """import http.client, sys
connection = http.client.HTTPConnection(sys.argv[1], 4001, timeout=10)
connection.request("GET", "/db/query?q=SELECT+1", headers={"Host": sys.argv[2]})
print(connection.getresponse().status)
"""


class Release:
    def __init__(self, options: Namespace, name: str) -> None:
        self.options = options
        self.name = name
        self.namespace = f"sqlrep-test-{name}"
        self.set = f"{name}-sqlrep"
        self.secret = f"{self.set}-auth"
        self.selector = f"app.kubernetes.io/instance={name}"
        # Every command names the cluster, because the current context may be a real one.
        target = [f"--kubeconfig={options.kubeconfig}", f"--namespace={self.namespace}"]
        self._kubectl = ["kubectl", *target, f"--context={options.context}"]
        self._helm = ["helm", *target, f"--kube-context={options.context}"]

    def kubectl(self, *words: str, stdin: str = "") -> str:
        return run(*self._kubectl, *words, stdin=stdin)

    def helm(self, verb: str, *words: str | Path, values: object = None) -> str:
        given = [] if values is None else ["--values=-"]
        return run(*self._helm, *verb.split(), self.name, *words, *given, stdin=json.dumps(values))

    def get(self, *words: str) -> Any:
        return json.loads(self.kubectl("get", *words, "--output=json"))

    def pods(self, selector: str = "") -> dict[str, Any]:
        found = self.get("pods", "--selector", selector or self.selector)["items"]
        return {pod["metadata"]["name"]: pod for pod in found}

    def enter(self, pod: str, container: str) -> list[str]:
        return [*self._kubectl, "exec", "-i", pod, "-c", container, "--"]

    def sqlrep(self, *words: str) -> str:
        return run(*self.enter(f"{self.set}-0", "sqlrep"), "/sqlrep", *words, timeout=60)

    def nodes(self) -> dict[str, Any]:
        return {node["id"]: node for node in json.loads(self.sqlrep("nodes", "--json"))["nodes"]}

    def active(self) -> str:
        """Returns the pod that runs the program."""
        line = re.compile(r"app runs on node ([\w-]+)")
        return until("an instance", lambda: line.search(self.sqlrep("status")))[1]

    def enter_client(self, avoid: str = "") -> list[str]:
        """Returns the command that enters a client's pod, on another machine than `avoid`."""

        def enter() -> list[str] | None:
            for name, pod in self.pods("role=client").items():
                if pod["spec"].get("nodeName") != avoid:
                    run(*self.enter(name, "client"), "true", timeout=10)
                    return self.enter(name, "client")
            return None

        return until("a client", enter)

    def client(self, program: str = "", service: str = "", avoid: str = "") -> Client:
        """Returns a client of the application by default, on another machine than `avoid`."""
        enter = self.enter_client(avoid)
        if program == "sqlrep":
            password = base64.b64decode(self.get("secret", self.secret)["data"]["password"])
            enter += ["env", f"ADMIN_PASSWORD={password.decode()}"]
        spec = self.get("service", service or f"{self.set}-app")["spec"]
        address = f"{spec['clusterIP']}:{spec['ports'][0]['port']}"
        return Client(enter, program or self.name, address)

    def anonymous_status(self, service: str, host: str) -> int:
        """Returns the status of a query without credentials, with `host` as its Host header."""
        address = self.get("service", service)["spec"]["clusterIP"]
        command = [*self.enter_client(), "python3", "-c", ANONYMOUS_QUERY, address, host]
        return int(until("a response", lambda: run(*command), 60))

    def create_fixtures(self) -> None:
        text = Template((HERE / "fixtures.yaml").read_text()).substitute(
            namespace=self.namespace, image=IMAGES[0], shared=self.options.shared_directory
        )
        self.kubectl("apply", "--filename=-", stdin=text)
        if not self.kubectl("get", "secret", self.secret, "--ignore-not-found"):
            self._create_secret()

    def _create_secret(self) -> None:
        """Runs the commands that the chart prints when it rejects its default values."""
        try:
            self.helm("template", CHART)
        except CommandError as error:
            commands = re.search(r"^password=.*^END$", str(error), re.MULTILINE | re.DOTALL)
            assert commands, error
            kubectl = f'kubectl() {{ command {shlex.join(self._kubectl)} "$@"; }}'
            run("sh", "-ec", f"{kubectl}\n{commands[0]}")
        else:
            raise AssertionError("the chart accepts its default values")

    def secrets(self) -> dict[str, str]:
        """Returns the least value of `secrets` that the chart accepts."""
        return {"users": self.secret, "nodeSecret": self.secret}

    def install(self, chart: Path = CHART, **values: object) -> None:
        """Replaces any earlier installation and its volumes."""
        self.create_fixtures()
        self.uninstall()
        # A node doesn't restore from a missing directory. Nodes run as various users.
        directory = f"/backup/{uuid.uuid4()}"
        run(*self.enter_client(), "mkdir", "--mode=777", directory)
        backup = f"file://{directory}"
        defaults = {
            "image": self.options.image,
            "antiAffinity": "preferred",
            "memoryMiB": 256,
            "resources": {"requests": {"cpu": "100m"}},
            "secrets": self.secrets(),
            "backup": {"url": backup, "restoreFrom": backup, "claimName": "backup"},
        }
        began = time.monotonic()
        self.helm("install", chart, *WAIT, values=defaults | values)
        print(f"  helm install: {time.monotonic() - began:.0f} s")

    def uninstall(self) -> None:
        self.helm("uninstall", "--ignore-not-found")
        until("the pods to end", lambda: not self.pods(), 150)
        self.kubectl("delete", "pvc", "--selector", self.selector)

    def begin_upgrade(self, *flags: str, **values: object) -> None:
        self.helm("upgrade", CHART, "--reuse-values", *flags, values=values)

    def upgrade(self, **values: object) -> None:
        began = time.monotonic()
        self.begin_upgrade(*WAIT, **values)
        print(f"  helm upgrade: {time.monotonic() - began:.0f} s")
        self.settle()

    def may_upgrade(self) -> bool:
        try:
            self.begin_upgrade("--dry-run=server")
        except CommandError as error:
            if "could lose the quorum" in str(error):
                return False
            raise
        return True

    def settle(self) -> None:
        """Waits until every pod is up to date and ready, and its node is a reachable voter."""

        def is_settled() -> bool:
            found = self.get("statefulset", self.set)
            counts = [found["status"].get(key) for key in ("readyReplicas", "updatedReplicas")]
            wanted = found["spec"]["replicas"]
            if counts != [wanted, wanted] or found["status"]["replicas"] != wanted:
                return False
            nodes = self.nodes().values()
            return bool([node["voter"] and node["reachable"] for node in nodes] == [True] * wanted)

        until("all pods to be ready voters", is_settled, 180)

    def print_state(self) -> None:
        commands = [["get", "pods,pvc", "-o", "wide"], ["events", "--types=Warning"]]
        for pod in self.pods("role!=client"):
            flags = ["--all-containers", "--ignore-errors", "--prefix", "--timestamps", "--tail=40"]
            commands.append(["logs", pod, *flags])
        for command in commands:
            try:
                print(run(*self._kubectl, *command, timeout=10))
            except CommandError as error:
                print(error)


def app_status(pod: Any) -> Any:
    return pod["status"].get("containerStatuses", [{}])[0]
