"""Tests SQLAlchemy's sessions with ten concurrent writers, none of which may fail.

The argument is the URL, and CLIENT_TOKEN contains the token.

The writers are processes, because the driver holds Python's global lock while it waits for the
server.
"""

import multiprocessing
import os
import sys

from sqlalchemy import ForeignKey, create_engine, select, update
from sqlalchemy.engine import Engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

WRITERS = 10
ROUNDS = 20


class Base(DeclarativeBase):
    pass


class Stock(Base):
    __tablename__ = "alchemy_stock"
    id: Mapped[int] = mapped_column(primary_key=True)
    sold: Mapped[int]


class Sale(Base):
    __tablename__ = "alchemy_sale"
    id: Mapped[int] = mapped_column(primary_key=True)
    label: Mapped[str] = mapped_column(unique=True)
    lines: Mapped[list["Line"]] = relationship()


class Line(Base):
    __tablename__ = "alchemy_line"
    id: Mapped[int] = mapped_column(primary_key=True)
    sale: Mapped[int] = mapped_column(ForeignKey(Sale.id))
    label: Mapped[str]


def connect() -> Engine:
    address = sys.argv[1].split("://")[1]
    return create_engine(f"sqlite+libsql://{address}?secure=false", connect_args={"auth_token": os.environ["CLIENT_TOKEN"]})


def write(writer: int) -> None:
    engine = connect()
    for turn in range(ROUNDS):
        label = f"{writer} {turn}"
        with Session(engine) as session, session.begin():
            session.add(Sale(label=label, lines=[Line(label=label)]))
            session.execute(update(Stock).values(sold=Stock.sold + 1))
    engine.dispose()


def main() -> None:
    # The driver's threads don't survive a fork, so the writers start before the first connection.
    with multiprocessing.get_context("fork").Pool(WRITERS) as pool:
        engine = connect()
        Base.metadata.create_all(engine)
        with Session(engine) as session, session.begin():
            session.add(Stock(sold=0))
        pool.map(write, range(WRITERS), chunksize=1)
    with Session(engine) as session:
        assert session.scalars(select(Stock.sold)).all() == [WRITERS * ROUNDS]
        found = sorted(map(tuple, session.execute(select(Sale.label, Line.label).join(Sale.lines))))
        labels = sorted(f"{writer} {turn}" for writer in range(WRITERS) for turn in range(ROUNDS))
        assert found == [(label, label) for label in labels], found
    Base.metadata.drop_all(engine)
    engine.dispose()


main()
