"""Tests SQLAlchemy with sqlalchemy-libsql against a cluster with authentication.

The argument is the URL, and CLIENT_TOKEN contains the token.

The dialect uses libSQL's Rust client, whose Python binding has no BLOB type and treats integers of
more than 32 bits as floats.
"""

import os
import sys
from datetime import date

from sqlalchemy import Column, Date, ForeignKey, Integer, MetaData, String, Table, create_engine, func, select
from sqlalchemy.engine import Engine

meta = MetaData()
city = Table("city", meta, Column("id", Integer, primary_key=True), Column("name", String(20), unique=True), Column("founded", Date))
street = Table("street", meta, Column("id", Integer, primary_key=True), Column("city", ForeignKey("city.id")))


def transactions(engine: Engine) -> None:
    with engine.begin() as connection:
        added = connection.execute(city.insert().values(name="Köln", founded=date(51, 7, 8)))
        assert added.inserted_primary_key == (1,)
        connection.execute(street.insert(), [{"city": 1}, {"city": 1}])
    with engine.begin() as connection:
        # As in Python's sqlite3, a write begins the transaction, but a savepoint doesn't.
        connection.execute(city.update().values(founded=date(50, 7, 8)))
        inner = connection.begin_nested()
        connection.execute(street.delete())
        inner.rollback()
    try:
        with engine.begin() as connection:
            connection.execute(street.delete())
            connection.execute(city.insert().values(name="Köln"))
    except ValueError as error:
        assert "UNIQUE constraint failed: city.name" in str(error), error
    else:
        raise AssertionError("a duplicate city name was accepted")


def main(url: str) -> None:
    address = url.split("://")[1]
    token = {"auth_token": os.environ["CLIENT_TOKEN"]}
    engine = create_engine(f"sqlite+libsql://{address}?secure=false", connect_args=token)
    meta.drop_all(engine)
    meta.create_all(engine)
    transactions(engine)
    with engine.connect() as connection:
        assert connection.execute(select(city)).all() == [(1, "Köln", date(50, 7, 8))]
        assert connection.execute(select(func.count()).select_from(street)).scalar() == 2
    engine.dispose()


main(sys.argv[1])
