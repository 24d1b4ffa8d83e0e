"""A minimal Django backend for libSQL's protocol over WebSockets.

It is Django's SQLite backend with the DB-API module of libsql-client in place of sqlite3, so it
sends the same statements as Django does on a file. The published backends aren't suitable:
django-libsql is unmaintained, and django-libsql-backend buffers transactions in the client.
"""

from itertools import islice

from django.db.backends.sqlite3 import base
from libsql_client import dbapi2


class Cursor(dbapi2.Cursor):
    """Converts Django's placeholders to SQLite's."""

    def execute(self, sql, parameters=None):
        if parameters is None:
            return super().execute(sql)
        return super().execute(sql % (("?",) * len(parameters)), parameters)

    def fetchmany(self, size):
        # The driver's own method drops the row that follows each chunk.
        return list(islice(self, size))


class DatabaseWrapper(base.DatabaseWrapper):
    def get_new_connection(self, conn_params):
        connection = dbapi2.connect(**conn_params)
        connection.execute("PRAGMA foreign_keys = ON")
        return connection

    def create_cursor(self, name=None):
        return self.connection.cursor(factory=Cursor)
