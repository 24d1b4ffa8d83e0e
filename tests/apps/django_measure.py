"""Measures a read-mostly page of Django's admin on plain SQLite and on mounted databases.

Run in a Django project. Arguments: the path of a mount with local reads, and the path of a mount
with linearizable reads. The plain database is a copy in WAL mode. Each request opens a new
connection, which is Django's default.
"""

import os
import sqlite3
import statistics
import sys
import time

import django

ROUNDS = 9
REQUESTS_PER_ROUND = 40
PAGE = "/admin/auth/user/"

sys.path.insert(0, os.getcwd())
os.environ["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
django.setup()


def main() -> None:
    from django.contrib.auth.models import User
    from django.db import connection
    from django.test import Client

    def use(database: str) -> None:
        connection.close()
        connection.settings_dict["NAME"] = database

    def time_page(database: str) -> float:
        began = time.perf_counter()
        for _ in range(REQUESTS_PER_ROUND):
            use(database)
            assert client.get(PAGE).status_code == 200
        return (time.perf_counter() - began) / REQUESTS_PER_ROUND

    local, linearizable = sys.argv[1:]
    use(local)
    User.objects.bulk_create(User(username=f"user-{number}") for number in range(20))
    client = Client(headers={"host": "localhost"})
    client.force_login(User.objects.get(username="admin"))
    plain = sqlite3.connect("plain.sqlite3")
    sqlite3.connect(local).backup(plain)
    plain.execute("PRAGMA journal_mode=WAL")
    # This connection stays open, so that closing another one doesn't run a checkpoint.
    plain.execute("SELECT count(*) FROM auth_user").fetchall()

    databases = {"plain SQLite": "plain.sqlite3", "local": local, "linearizable": linearizable}
    rounds = [
        {name: time_page(database) for name, database in databases.items()}
        for _ in range(ROUNDS + 1)
    ][1:]
    print(f"GET {PAGE}, medians and ranges of {ROUNDS} rounds")
    for name in databases:
        milliseconds = statistics.median(times[name] for times in rounds) * 1000
        ratios = sorted(times[name] / times["plain SQLite"] for times in rounds)
        ratio = f"{statistics.median(ratios):.2f}x ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        print(f"  {name:<14}{milliseconds:6.2f} ms  {ratio}")


main()
