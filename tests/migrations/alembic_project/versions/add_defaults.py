"""Gives a column of each parent a default, for which Alembic rebuilds the table."""

from alembic import context, op

revision = "1"
down_revision = None


def upgrade() -> None:
    if context.config.attributes["variant"] == "pragma-after-begin":
        op.execute("BEGIN")
        op.execute("PRAGMA foreign_keys=OFF")
    for table in ["teams", "venues"]:
        with op.batch_alter_table(table) as batch:
            batch.alter_column("name", server_default="unnamed")
