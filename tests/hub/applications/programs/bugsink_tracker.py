"""The error tracker Bugsink, from its first schema through its Django migrations.

Its code fits only the last schema, so `fill` makes up rows for the earlier ones.
"""

import sys
import uuid
from datetime import UTC, datetime
from graphlib import TopologicalSorter
from urllib.parse import urlsplit

import django
from bugsink.settings import default
from django.apps import apps
from django.conf import settings
from django.db import connection, models, transaction
from django.db.migrations.executor import MigrationExecutor
from serving import serve

FIRST = [("events", "0003_initial"), ("issues", "0002_initial"), ("releases", "0001_initial")]
NOT_FILLED = ("admin", "auth", "contenttypes", "snappea")
NOON = datetime(2026, 1, 2, 12, tzinfo=UTC)


def database_at(url):
    if url.scheme == "sqlite":
        options = {"transaction_mode": "IMMEDIATE", "timeout": 60}
        return {"ENGINE": "bugsink.timed_sqlite_backend", "NAME": url.path[1:], "OPTIONS": options}
    address = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": url.path[1:]}
    return {"ENGINE": "django.db.backends.postgresql", **address}


class Tracker:
    def install(self):
        MigrationExecutor(connection).migrate(FIRST)

    def pending(self):
        executor = MigrationExecutor(connection)
        return [(each.app_label, each.name) for each, _ in executor.migration_plan(executor.loader.graph.leaf_nodes())]

    def migrate(self, count):
        MigrationExecutor(connection).migrate(self.pending()[:count])

    def fill(self, number):
        """Add a row to each table.  Each refers to the others of this call."""
        loader, rows = MigrationExecutor(connection).loader, {}
        state = loader.project_state([key for key in loader.applied_migrations if key in loader.graph.nodes])
        filled = (each for each in state.apps.get_models() if each._meta.app_label not in NOT_FILLED)
        parents = {each: {field.related_model for field in each._meta.fields} - {None, each} for each in filled}
        with transaction.atomic():
            for model in TopologicalSorter(parents).static_order():
                given = (each for each in model._meta.fields if not isinstance(each, models.AutoField))
                rows[model] = model.objects.create(**{each.name: value_of(each, number, rows) for each in given})
        return len(rows)

    def work(self, name):
        team = apps.get_model("teams.Team").objects.create(name=name)
        apps.get_model("projects.Project").objects.create(name=name, team=team)

    def shows(self, name):
        return apps.get_model("projects.Project").objects.get(slug=name).team.name == name


def value_of(field, number, rows):
    if field.is_relation:
        return None if field.name == "triggering_event" else rows.get(field.related_model)  # which a migration deletes
    if field.has_default() and not field.unique:
        return field.get_default()
    values = {
        models.UUIDField: uuid.UUID(int=number),
        models.DateTimeField: NOON.replace(day=1 + number % 28),
        models.BooleanField: False,
        models.BinaryField: b"data",
        models.GenericIPAddressField: "192.0.2.1",
        models.IntegerField: number,
    }
    return next((value for kind, value in values.items() if isinstance(field, kind)), str(number))


OWN = {"SECRET_KEY": "test", "DATABASES": {"default": database_at(urlsplit(sys.argv[1]))}, "LOGGING": {}}
settings.configure(**{name: value for name, value in vars(default).items() if name.isupper()} | OWN)
django.setup()
serve(Tracker())
