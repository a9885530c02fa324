"""What an administrator does with a database's own tools: dumps, restores, and the removal of a log."""

import sqlite3
import subprocess
from contextlib import closing

from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE
from tests.hub.servers import mysql, postgres


def dump(site):
    """Return a backup of the whole database, with the hub's tables."""
    if site.kind == SQLITE:
        path = site.database.path.with_suffix(".backup")
        _copy_file(site.database.path, path)
        return path
    if site.kind == POSTGRES:
        return _output(site.server.bin / "pg_dump", "--clean", "--if-exists", site.database.url)
    return _output("mariadb-dump", "--single-transaction", *_client_options(site))


def restore(site, backup, *, in_place):
    """A dump that is loaded `in_place` passes through PostgreSQL's log.  Otherwise a new database takes the name."""
    site.disconnect()
    if site.kind == SQLITE:
        _copy_file(backup, site.database.path)
    elif site.kind == MARIADB:
        _output("mariadb", *_client_options(site), given=backup)
    else:
        server, name = site.server, _name(site)
        loaded = name if in_place else server.create_database()
        _output(server.bin / "psql", "-qX", "-v", "ON_ERROR_STOP=1", server.dsn(loaded), given=backup)
        if not in_place:
            server.drop_database(name)
            postgres.execute(server.dsn(), f"ALTER DATABASE {loaded} RENAME TO {name}")


def remove_log(site, system):
    """`system` is the site's name in the hub file.  All databases of a MariaDB server share one log."""
    if site.kind == POSTGRES:
        postgres.drop_slots(site.database.url)
    elif site.kind == MARIADB:
        mysql.purge_log(site.database.url)
    else:
        site.run(f"DELETE FROM crdtsync_{system}_changes")


def _copy_file(origin, target):
    with closing(sqlite3.connect(origin)) as reader, closing(sqlite3.connect(target)) as writer:
        reader.backup(writer, sleep=0.01)


def _name(site):
    return site.database.url.rpartition("/")[2]


def _client_options(site):
    return "--host=127.0.0.1", f"--port={site.server.port}", "--user=root", _name(site)


def _output(program, *arguments, given=None):
    own_options = ["--no-defaults"] * str(program).startswith("mariadb")
    done = subprocess.run([program, *own_options, *arguments], input=given, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout
