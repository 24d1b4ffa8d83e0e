"""A Django project in one module. POST stores a text, and GET lists all texts."""

import os

from django.db import connection, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path

SECRET_KEY = "test"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = __name__
INSTALLED_APPS = ["django.contrib.contenttypes"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["DATABASE"]}}


def notes(request: HttpRequest) -> HttpResponse:
    # A transaction that reads before it writes needs immediate transactions.
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS note (text)")
        if request.method == "POST":
            cursor.execute("INSERT INTO note VALUES (%s)", [request.body.decode()])
            return HttpResponse("stored")
        cursor.execute("SELECT text FROM note")
        return HttpResponse(" ".join(text for (text,) in cursor.fetchall()))


urlpatterns = [path("", notes)]
