"""Tests models, relationships and sessions of sqlalchemy-rqlite.

The test runs against a node of a cluster with TLS and authentication. The dialect uses pyrqlite,
which trusts the CA in SSL_CERT_FILE. A session has no enclosing transaction: a flush writes
immediately, and a rollback only discards the session's objects.
"""

import datetime
import logging

from sqlalchemy import URL, Engine, ForeignKey, create_engine, func, inspect, select, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship, selectinload

from target import Target, assert_fails, parse_target


class Base(DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "author"

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)
    active: Mapped[bool] = mapped_column(default=True)
    weight: Mapped[float | None]
    joined: Mapped[datetime.datetime | None]
    books: Mapped[list["Book"]] = relationship(
        back_populates="author", cascade="all, delete-orphan", order_by="Book.title"
    )


class Book(Base):
    __tablename__ = "book"

    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str]
    author_id: Mapped[int] = mapped_column(ForeignKey("author.id"))
    author: Mapped[Author] = relationship(back_populates="books")


def engine(target: Target, password: str) -> Engine:
    url = URL.create(
        "rqlite+pyrqlite", target.user, password, target.host, target.port, query={"scheme": "https", "timeout": "30"}
    )
    return create_engine(url)


def definitions(cluster: Engine) -> None:
    Base.metadata.drop_all(cluster)
    Base.metadata.create_all(cluster)
    inspector = inspect(cluster)
    assert {"author", "book"} <= set(inspector.get_table_names())
    assert [key["referred_table"] for key in inspector.get_foreign_keys("book")] == ["author"]


def objects(cluster: Engine) -> None:
    joined = datetime.datetime(2024, 2, 29, 12, 30, 15, 250000)
    with Session(cluster) as session:
        ann = Author(name="Ann O'Brien \N{SNOWMAN}", weight=71.5, joined=joined)
        ann.books = [Book(title="Second"), Book(title="First")]
        session.add_all([ann, Author(name="Bob", active=False)])
        session.commit()
        assert ann.id is not None and ann.books[0].author_id == ann.id
    with Session(cluster) as session:
        ann, bob = session.scalars(select(Author).options(selectinload(Author.books)).order_by(Author.name))
        assert (ann.name, ann.active, ann.weight, ann.joined) == ("Ann O'Brien \N{SNOWMAN}", True, 71.5, joined)
        assert (bob.active, bob.weight, bob.joined, bob.books) == (False, None, None, [])
        assert [book.title for book in ann.books] == ["First", "Second"]


def changes(cluster: Engine) -> None:
    with Session(cluster) as session:
        bob = session.scalars(select(Author).where(Author.name == "Bob")).one()
        bob.active, bob.books = True, [Book(title=f"Volume {n}") for n in range(20)]
        session.commit()
        joined = select(Author.name, func.count(Book.id)).join(Author.books).group_by(Author.name).order_by(Author.name)
        assert [tuple(row) for row in session.execute(joined)] == [("Ann O'Brien \N{SNOWMAN}", 2), ("Bob", 20)]
        session.delete(bob)
        session.commit()
        assert session.scalar(select(func.count()).select_from(Book)) == 2, "the delete did not cascade to the books"


def errors(cluster: Engine) -> None:
    with Session(cluster) as session:
        session.add(Author(name="Ann O'Brien \N{SNOWMAN}"))
        assert_fails(DBAPIError, "UNIQUE constraint failed: author.name", session.commit)
        session.rollback()
        assert session.scalar(select(func.count()).select_from(Author)) == 1
        assert_fails(DBAPIError, "no such table: nowhere", lambda: session.execute(text("SELECT * FROM nowhere")))


def main(target: Target) -> None:
    # pyrqlite also logs the errors that it raises.
    logging.getLogger("pyrqlite").setLevel(logging.CRITICAL)
    cluster = engine(target, target.password)
    for step in (definitions, objects, changes, errors):
        step(cluster)
    assert_fails(DBAPIError, "401", engine(target, "wrong").connect)


if __name__ == "__main__":
    main(parse_target())
