"""Checks that the writes of SpatiaLite's functions are replicated. Takes the nodes' addresses."""

import json
import sys
import urllib.request

NODES = sys.argv[1:]


def post(node, path, body):
    request = urllib.request.Request(f"http://{node}{path}", json.dumps(body).encode())
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)["results"]


def drive(node, *statements):
    requests = [{"type": "execute", "stmt": {"sql": sql}} for sql in statements]
    results = post(node, "/v3/pipeline", {"requests": requests})
    assert all(result["type"] == "ok" for result in results), (statements, results)


def send(node, path, sql):
    [result] = post(node, path, [sql])
    assert "error" not in result, (sql, result)
    return result.get("values")


def expect(sql, value):
    for node in NODES:
        found = send(node, "/db/query?level=linearizable", sql)
        assert found == [[value]], (node, sql, found)


PATHS = {
    "in_deferred": lambda node, sql: drive(node, "BEGIN", sql, "COMMIT"),
    "in_immediate": lambda node, sql: drive(node, "BEGIN IMMEDIATE", sql, "COMMIT"),
    "in_autocommit": drive,
    "by_request": lambda node, sql: send(node, "/db/request", sql),
    "by_execute": lambda node, sql: send(node, "/db/execute", sql),
}

[rejected] = post(NODES[0], "/db/query", ["SELECT InitSpatialMetadata(1)"])
assert "send the statement as a write" in rejected.get("error", ""), rejected
drive(NODES[0], "SELECT InitSpatialMetadata(1)")
expect("SELECT count(*) FROM spatial_ref_sys WHERE srid = 4326", 1)

for number, (table, run) in enumerate(PATHS.items()):
    node = NODES[number % len(NODES)]
    run(node, f"CREATE TABLE {table} (id INTEGER PRIMARY KEY)")
    run(node, f"SELECT AddGeometryColumn('{table}', 'g', 4326, 'POINT', 'XY')")
    run(node, f"SELECT CreateSpatialIndex('{table}', 'g')")
    run(node, f"INSERT INTO {table} VALUES (7, MakePoint(1, 2, 4326))")
    near = f"f_table_name = '{table}' AND search_frame = BuildMbr(0, 0, 3, 3)"
    expect(f"SELECT rowid FROM SpatialIndex WHERE {near}", 7)
    expect(f"SELECT AsText(g) FROM {table}", "POINT(1 2)")
    expect(f"SELECT CheckSpatialIndex('{table}', 'g') AND CheckSpatialIndex()", 1)
    run(node, f"SELECT DropTable(NULL, '{table}')")
    expect(f"SELECT count(*) FROM sqlite_schema WHERE name = '{table}'", 0)

expect("PRAGMA integrity_check", "ok")
