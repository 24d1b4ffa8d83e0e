"""Applications, drivers and Litestream on a cluster with several databases."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

from cluster import NODES, Cluster, request
from install import CLIENTS, PYPI_TENANTS, Installer
from processes import TIMEOUT, host_port, is_listening, new_address, output_of

PASSWORD = "password of the test"


def test_mediawiki(cluster: Cluster, installer: Installer) -> None:
    """A login on one machine is valid on another, also after the leader is killed."""
    root = installer.unpack_debian("mediawiki", "mediawiki-classes") / "usr/share/mediawiki"
    settings, leader = cluster.directory / "LocalSettings.php", cluster.leader()
    first, second = (node for node in NODES if node != leader)
    addresses = {node: new_address() for node in (first, second)}

    def php(node: int) -> list[str | Path]:
        variables = [f"MW_CONFIG_FILE={settings}", f"FILES={cluster.files(node)}"]
        return ["env", *variables, cluster.program, "run", "--", "php", "-derror_reporting=E_ERROR"]

    server = f"http://{host_port(addresses[first])}"
    output_of(
        [
            *[*php(first), root / "maintenance/install.php", "--dbtype=sqlite", "--dbname=wiki"],
            *[f"--dbpath={cluster.files(first)}", f"--confpath={cluster.directory}"],
            *[f"--server={server}", f"--pass={PASSWORD}", "Wiki", "Admin"],
        ]
    )
    text = settings.read_text().replace(f'"{cluster.files(first)}"', 'getenv("FILES")')
    settings.write_text(f"{text}\n$wgCacheDirectory = false;\n")
    for node, address in addresses.items():
        web = cluster.serve(f"php-{node}", [*php(node), "-S", host_port(address), "-t", root])
        web.wait_until("PHP", lambda address=address: is_listening(address))
    browser = build_opener(HTTPCookieProcessor(), ProxyHandler({}))

    def call(node: int, action: str, **fields: str) -> Any:
        body = urlencode(fields | {"action": action, "format": "json", "formatversion": "2"})
        url = f"http://{host_port(addresses[node])}/api.php"
        with browser.open(url, body.encode(), timeout=TIMEOUT) as response:
            result = json.load(response)
        assert action in result, result
        return result[action]

    def append(node: int, text: str) -> None:
        token = call(node, "query", meta="tokens")["tokens"]["csrftoken"]
        call(node, "edit", title="Page", appendtext=text, token=token, **{"assert": "user"})

    token = call(first, "query", meta="tokens", type="login")["tokens"]["logintoken"]
    login = {"username": "Admin", "password": PASSWORD, "loginreturnurl": server}
    assert call(first, "clientlogin", logintoken=token, **login)["status"] == "PASS"
    append(second, "a")
    with cluster.killed(leader):
        append(first, "b")
        append(second, "c")
    assert call(first, "parse", page="Page", prop="wikitext")["wikitext"] == "abc"
    assert len(cluster.names()) == 4, cluster.names()


def test_active_record(cluster: Cluster, _: Installer) -> None:
    """Rails' tasks create, reset and drop four databases, from any machine."""
    names = ["primary", "cache", "queue", "cable"]

    def run(node: int, *tasks: str) -> None:
        script = [CLIENTS / "tasks.rb", cluster.files(node), *tasks]
        output_of([cluster.program, "run", "--", "ruby", *script])

    def assert_rows(count: int) -> None:
        for name in names:
            rows = cluster.query(2, "SELECT body FROM notes", f"{name}.sqlite3")
            assert rows == [[name]] * count, (name, rows)

    run(0, "create", "insert")
    run(1, "insert")
    assert_rows(2)
    run(1, "purge", "insert")
    assert_rows(1)
    run(1, "drop")
    assert not cluster.names()


def test_tenants(cluster: Cluster, installer: Installer) -> None:
    """libSQL's and dqlite's drivers use two names each, and Litestream restores one of them."""
    python, leader = installer.python(PYPI_TENANTS), cluster.leader()
    http, dqlite = cluster.http[leader], cluster.dqlite[leader]
    for name in ["c", "d"]:
        assert request(http, f"/v1/namespaces/{name}/create", {})[0] == 200
    output_of([python, CLIENTS / "tenants.py", host_port(http), host_port(dqlite)])
    for name in ["a.db", "b.db", "c", "d"]:
        assert cluster.query((leader + 1) % len(NODES), "SELECT v FROM t", name) == [[name]]

    insert = ["INSERT INTO t VALUES ('last')"]
    assert request(http, "/dbs/c/db/execute?durable=backup", insert)[0] == 200
    path = cluster.backup / "dbs" / json.loads(request(http, "/v1/namespaces/c")[1])["id"]
    restored = cluster.directory / "restored.db"
    output_of([python.with_name("litestream"), "restore", "-o", restored, path.as_uri()])
    with closing(sqlite3.connect(restored)) as database:
        assert database.execute("SELECT v FROM t").fetchall() == [("c",), ("last",)]
