"""An application's program on one database, and the databases of a role that is no superuser."""

import hashlib
import json
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.hub.servers import absent, installed
from tests.hub.servers.postgres import execute
from tests.hub.whole_databases.databases import Postgres

PROGRAMS = {
    "bugsink": "bugsink_tracker.py",
    "drf": "drf_site.py",
    "ledger7": "ledger_books.py",
    "ledger8": "ledger_books.py",
    "mlflow": "mlflow_tracking.py",
    "oscar": "oscar_shop.py",
    "pagila": "pagila_rentals.py",
    "sideshow": "sideshow_store.py",
    "tryton": "tryton_erp.py",
    "wagtail2": "wagtail_site.py",
    "wagtail8": "wagtail_site.py",
}
ROLE = "application"


def program_of(application):
    return Path(__file__).with_name("programs") / PROGRAMS[application]


def python_of(application):
    if application == "pagila":
        return sys.executable
    python = installed(application) / "bin/python"
    return python if python.exists() else absent(f"{application} is not installed (.ci/servers --long)")


class Program:
    """A process of an application.  Its methods are those of the class in `programs/`."""

    def __init__(self, application, database, **variables):
        self.errors = tempfile.TemporaryFile("w+")  # noqa: SIM115 - closed in __exit__
        self.process = subprocess.Popen(
            [python_of(application), program_of(application), database.url], text=True,
            env={"PATH": os.environ["PATH"], "TZ": "UTC", **variables},
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.errors,
        )  # fmt: skip

    def __getattr__(self, name):
        return partial(self.call, name)

    def call(self, *call):
        print(json.dumps(call), file=self.process.stdin, flush=True)
        if line := self.process.stdout.readline():
            return json.loads(line)
        self.errors.seek(0)
        raise AssertionError(f"{call} failed on {self.process.args[-1]}:\n{self.errors.read()[-5000:]}")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with self.process, self.errors:
            self.process.kill()


class Databases(ExitStack):
    """Makes databases that `ROLE` owns, and drops them at its end."""

    def __init__(self, server):
        super().__init__()
        self.server = server

    def create(self, name, like=None):
        """`like` is a database to copy, which nobody may be using."""
        template = like.url.rpartition("/")[2] if like else "template0"
        execute(self.server.dsn(), f"CREATE DATABASE {name} OWNER {ROLE} TEMPLATE {template}")
        self.callback(self.server.drop_database, name)
        return Postgres(self.server.dsn(name, ROLE))

    def dump(self, database):
        return subprocess.run([self.server.bin / "pg_dump", database.url], check=True, stdout=subprocess.PIPE).stdout

    def restore(self, name, dump):
        database = self.create(name)
        psql = [self.server.bin / "psql", "-X", "-q", "-1", "-f", "-", "-v", "ON_ERROR_STOP=1", database.url]
        subprocess.run(psql, input=dump, check=True, stdout=subprocess.DEVNULL)
        return database

    def migrate(self, name, application):
        database = self.create(name)
        with Program(application, database) as program:
            program.migrate()
        return database

    def migrated(self, name, application):
        """Migrations take up to minutes, so their dump stays in the environment, until that or the program changes."""
        digest = hashlib.sha256(program_of(application).read_bytes()).hexdigest()[:16]
        kept = installed(application) / f"migrated-{digest}.sql"
        if kept.exists():
            return self.restore(name, kept.read_bytes())
        dump = self.dump(self.migrate(f"{name}_fresh", application))
        if os.access(kept.parent, os.W_OK):
            unfinished = kept.with_suffix(f".{os.getpid()}")
            unfinished.write_bytes(dump)
            unfinished.replace(kept)
        return self.restore(name, dump)  # which spells some checks differently, as in the later runs
