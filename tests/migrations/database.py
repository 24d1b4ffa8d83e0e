"""The database that the tools migrate: two parent tables, and their children."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

# Every migration rebuilds both, because some tools turn foreign keys on after the first table.
PARENTS = ("teams", "venues")

# Each child's parent and action. With enforcement, dropping the first parent silently changes its
# children, and dropping the second one fails.
CHILDREN = {
    "players": ("teams", "CASCADE"),
    "fans": ("teams", "SET NULL"),
    "seats": ("venues", "CASCADE"),
    "games": ("venues", "SET NULL"),
    "leases": ("venues", "NO ACTION"),
}

# The columns in which the tools record when they ran.
TIMESTAMPS = {
    "goose_db_version": "tstamp",
    "knex_migrations": "migration_time",
    "kysely_migration": "timestamp",
}


class Failure(Exception):
    """A migration failed, or had the wrong result."""


def query(path: Path, sql: str, *parameters: object) -> list[Any]:
    with closing(sqlite3.connect(path)) as connection, connection:
        return connection.execute(sql, parameters).fetchall()


def create(path: Path) -> None:
    # GORM and Knex parse these definitions, so they are quoted as those tools write them.
    key = "`id` integer PRIMARY KEY"
    for parent in PARENTS:
        query(path, f"CREATE TABLE `{parent}` ({key},`name` text,`obsolete` text)")
    for child, (parent, action) in CHILDREN.items():
        reference = f"`parent` integer REFERENCES `{parent}` (`id`) ON DELETE {action}"
        query(path, f"CREATE TABLE `{child}` ({key},{reference})")


def populate(path: Path) -> None:
    for parent in PARENTS:
        query(path, f"INSERT INTO {parent} VALUES (1, 'Köln', 'a'), (2, '', 'b'), (7, NULL, 'c')")
    for child in CHILDREN:
        query(path, f"INSERT INTO {child} VALUES (1, 1), (2, 1), (3, 7), (4, NULL)")


def definition(path: Path, table: str) -> str:
    return str(query(path, "SELECT sql FROM sqlite_schema WHERE name = ?", table)[0][0])


def rows(path: Path, table: str, without: str | None) -> list[str]:
    names = query(path, "SELECT name FROM pragma_table_info(?) WHERE name IS NOT ?", table, without)
    columns = ", ".join(f"`{name}`" for (name,) in names)
    return sorted(f"{table} {row}" for row in query(path, f"SELECT {columns} FROM `{table}`"))


def kept_rows(path: Path) -> list[str]:
    """Returns the data that no migration may change."""
    return [row for table in [*PARENTS, *CHILDREN] for row in rows(path, table, "obsolete")]


def dump(path: Path) -> list[str]:
    """Returns the schema, all rows including the tool's own, and the results of SQLite's checks."""
    lines = rows(path, "sqlite_schema", "rootpage")
    for (table,) in query(path, "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY 1"):
        lines += rows(path, table, TIMESTAMPS.get(table))
    for check in ["integrity_check", "foreign_key_check"]:
        lines.append(f"{check} {query(path, f'PRAGMA {check}')}")
    return lines


def upload(path: Path, address: str) -> None:
    """Replaces the cluster's database."""
    headers = {"Content-Type": "application/octet-stream"}
    request = Request(f"http://{address}/db/load", path.read_bytes(), headers)
    with urlopen(request, timeout=60) as response:
        reply = json.load(response)
    if reply != {"results": []}:
        raise Failure(f"failed to load {path}: {reply}")


def download(address: str, path: Path) -> None:
    with urlopen(f"http://{address}/db/backup", timeout=60) as response:
        path.write_bytes(response.read())
