#!/usr/bin/env python3
"""Tests that `sqlrep run` of one binary serves applications on glibc and on musl."""

import os
import sys

from harness import SMALL_LOG, cluster, expect, output, parse_paths, scenario, until_ready

PYTHON_CLIENT = """
import platform, sqlite3, sys
sqlite3.connect(sys.argv[1], isolation_level=None).execute(sys.argv[2], platform.libc_ver()[:1])
"""


def main() -> None:
    program, client = parse_paths(__doc__, program="sqlrep", client="client.c, built for musl")
    with (
        scenario("applications on glibc and on musl") as directory,
        cluster(program, directory, [SMALL_LOG, "--mount=app.db"]) as nodes,
    ):
        os.environ["XDG_CACHE_HOME"] = str(directory)
        until_ready(*nodes)
        nodes[0].sql("CREATE TABLE t (libc)")
        python = [sys.executable, "-c", PYTHON_CLIENT]
        output(program, "run", "--", *python, nodes[1].home / "app.db", "INSERT INTO t VALUES (?)")
        sql = "INSERT INTO t VALUES ('musl'); SELECT * FROM t"
        expect(output(program, "run", client, nodes[2].home / "app.db", sql), ["glibc", "musl"])
        expect(nodes[0].sql("SELECT * FROM t"), [["glibc"], ["musl"]])


if __name__ == "__main__":
    main()
