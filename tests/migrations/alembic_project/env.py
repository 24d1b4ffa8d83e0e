"""Connects Alembic to the database that `run_alembic.py` names."""

from alembic import context
from sqlalchemy import NullPool, create_engine

attributes = context.config.attributes
with create_engine(attributes["url"], poolclass=NullPool).connect() as connection:
    if attributes["variant"] == "pragma-in-env":
        connection.exec_driver_sql("PRAGMA foreign_keys=OFF")
        # Alembic doesn't commit a transaction that SQLAlchemy has begun already.
        connection.commit()
    context.configure(connection=connection)
    with context.begin_transaction():
        context.run_migrations()
