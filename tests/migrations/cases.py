"""The migrations. Each one rebuilds both parent tables."""

import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from database import PARENTS

HERE = Path(__file__).resolve().parent


@dataclass(frozen=True)
class Case:
    name: str
    # The URL or the path of the database is appended to this command, and to `create`.
    command: Sequence[str]
    # The URL schemes and the kinds of mount with which the case runs.
    access: Sequence[str]
    # The contents of the command's working directory.
    files: Mapping[str, str] = field(default_factory=dict)
    # For each parent, a word that the migration adds to its definition, or removes from it.
    words: tuple[str, str] = ("unnamed", "unnamed")
    # Creates the tables, for a tool that can change only its own schema.
    create: Sequence[str] = ()


def go(variant: str) -> list[str]:
    return [str(HERE / "tools"), variant]


def node(script: str, *arguments: str) -> list[str]:
    return ["node", str(HERE / f"{script}.mjs"), *arguments]


def python(script: str, *arguments: str) -> list[str]:
    return [sys.executable, str(HERE / f"{script}.py"), *arguments]


def rebuild(table: str) -> str:
    """Returns a script with one statement on each line."""
    return (
        f"CREATE TABLE new_{table} (id INTEGER PRIMARY KEY, name TEXT DEFAULT 'unnamed');\n"
        f"INSERT INTO new_{table} SELECT id, name FROM {table};\n"
        f"DROP TABLE {table};\n"
        f"ALTER TABLE new_{table} RENAME TO {table};\n"
    )


BARE = "".join(map(rebuild, PARENTS))
GUARDED = f"PRAGMA foreign_keys=OFF;\n{BARE}PRAGMA foreign_keys=ON;\n"
DROPPED = ("obsolete", "obsolete")
MIXED = ("unnamed", "obsolete")

# Some drivers keep one stream on a WebSocket, but open a new stream for each call over HTTP.
HTTP = ["http"]
BOTH = ["http", "ws"]

CASES = [
    Case("GORM AutoMigrate", go("auto-migrate"), [*BOTH, "fuse"]),
    Case("GORM DropColumn", go("drop-column"), [*BOTH, "fuse"], words=DROPPED),
    *(
        Case(f"goose {name}", go("goose"), [*BOTH, "fuse"], {"1_rebuild.sql": script})
        for name, script in [
            ("without the pragma", f"-- +goose Up\n{BARE}"),
            ("with the pragma", f"-- +goose Up\n{GUARDED}"),
            ("with NO TRANSACTION", f"-- +goose NO TRANSACTION\n-- +goose Up\n{GUARDED}"),
        ]
    ),
    # The Go driver splits a script into statements only over HTTP.
    *(
        Case(f"golang-migrate {name}", go("golang-migrate"), [*HTTP, "fuse"], {"1_a.up.sql": sql})
        for name, sql in [("without the pragma", BARE), ("with the pragma", GUARDED)]
    ),
    *(
        Case(f"Alembic {variant}", python("run_alembic", variant), [*HTTP, "library", "fuse"])
        for variant in ["no-pragma", "pragma-in-env", "pragma-after-begin"]
    ),
    *(
        Case(f"Kysely {variant}", node("kysely", variant), BOTH, {"script.sql": GUARDED})
        for variant in ["autocommit", "transaction"]
    ),
    Case("Knex alter", node("knex", "alter"), [*BOTH, "library"]),
    Case("Knex dropColumn", node("knex", "drop-column"), [*BOTH, "library"], words=DROPPED),
    Case("Knex without a transaction", node("knex", "no-transaction"), BOTH, words=MIXED),
    Case("Knex with both kinds", node("knex", "mixed"), BOTH, words=MIXED),
    *(
        Case(
            f"drizzle-kit {command} with dialect {dialect}",
            node("drizzle", dialect, command, "change"),
            access,
            create=node("drizzle", dialect, command, "create"),
        )
        for dialect, access in [("sqlite", [*HTTP, "library"]), ("turso", HTTP)]
        for command in ["push", "migrate"]
    ),
    *(
        Case(f"{package} {call}", node("clients", package, call), access, {"script.sql": script})
        for package, call, script, access in [
            ("@libsql/client", "execute", GUARDED, BOTH),
            ("@libsql/client", "executeMultiple", GUARDED, BOTH),
            ("@libsql/client", "batch", GUARDED, BOTH),
            ("@libsql/client", "migrate", BARE, BOTH),
            ("@tursodatabase/serverless", "exec", GUARDED, HTTP),
            ("@tursodatabase/serverless/compat", "migrate", BARE, HTTP),
        ]
    ),
    Case("libsql (Python) execute", python("run_libsql"), HTTP, {"script.sql": GUARDED}),
]
