"""Executes each line of `script.sql` with Python's libsql. The argument is a URL or a path."""

import sys
from pathlib import Path

import libsql

connection = libsql.connect(sys.argv[1])
for statement in Path("script.sql").read_text().splitlines():
    connection.execute(statement)
connection.commit()
connection.close()
