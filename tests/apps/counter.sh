#!/bin/sh
# Increments the shared counter with the sqlite3 shell. Arguments: database, count.
set -eu

for _ in $(seq "$2"); do
  echo "BEGIN IMMEDIATE;
    INSERT INTO increments SELECT n, 'shell' FROM counter;
    UPDATE counter SET n = n + 1;
    COMMIT;"
done | sqlite3 -bail -cmd '.timeout 60000' "$1"
