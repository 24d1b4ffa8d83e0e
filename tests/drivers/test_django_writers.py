"""Tests Django with ten concurrent writers, none of which may fail.

The argument is a ws: URL, and CLIENT_TOKEN contains the token.
"""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings
from django.db import connection, connections, models, transaction

WRITERS = 10
ROUNDS = 20


def database(**options: str) -> dict:
    options = {"auth_token": os.environ["CLIENT_TOKEN"], "timeout": 60, **options}
    return {"ENGINE": "django_hrana", "NAME": sys.argv[1], "OPTIONS": options}


# As on a SQLite file, a transaction that reads before it writes needs BEGIN IMMEDIATE.
settings.configure(DATABASES={"default": database(), "immediate": database(transaction_mode="IMMEDIATE")})
django.setup()


class Tag(models.Model):
    name = models.CharField(max_length=20, unique=True)
    uses = models.IntegerField(default=0)
    visits = models.IntegerField(default=0)

    class Meta:
        app_label = "django"


class Note(models.Model):
    tag = models.ForeignKey(Tag, on_delete=models.CASCADE)
    writer = models.IntegerField()

    class Meta:
        app_label = "django"


def write(writer: int) -> int:
    """Runs the rounds of one writer, and returns the number of shared tags that it created."""
    created = 0
    try:
        for turn in range(ROUNDS):
            own, is_new = Tag.objects.get_or_create(name=f"own {writer} {turn}")
            assert is_new
            shared, is_new = Tag.objects.get_or_create(name=f"shared {turn}")
            created += is_new
            with transaction.atomic():
                Note.objects.create(tag=own, writer=writer)
                Tag.objects.filter(pk=shared.pk).update(uses=models.F("uses") + 1)
            with transaction.atomic(using="immediate"):
                tag = Tag.objects.using("immediate").get(pk=shared.pk)
                tag.visits += 1
                tag.save(update_fields=["visits"])
    finally:
        connections.close_all()
    return created


def main() -> None:
    with connection.schema_editor() as editor:
        editor.create_model(Tag)
        editor.create_model(Note)
    with ThreadPoolExecutor(WRITERS) as pool:
        assert sum(pool.map(write, range(WRITERS))) == ROUNDS
    shared = list(Tag.objects.filter(name__startswith="shared").values_list("uses", "visits"))
    assert shared == [(WRITERS, WRITERS)] * ROUNDS, shared
    notes = sorted(Note.objects.values_list("writer", "tag__name"))
    assert notes == sorted((writer, f"own {writer} {turn}") for writer in range(WRITERS) for turn in range(ROUNDS)), notes
    assert Tag.objects.filter(name__regex=r"^shared \d$").count() == 10
    assert Tag.objects.filter(name__regex="SHARED").count() == 0
    assert Tag.objects.filter(name__iregex=r"^SHARED 1\d").update(visits=0) == 10
    with connection.schema_editor() as editor:
        editor.delete_model(Note)
        editor.delete_model(Tag)


try:
    main()
finally:
    # The driver has a thread for each connection, which would keep the process alive.
    connections.close_all()
