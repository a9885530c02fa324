"""What an administrator does with a database's own tools: dumps, restores, and the removal of a log."""

import sqlite3
from contextlib import closing, suppress

from tests.hub.clock import clock
from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE
from tests.hub.servers import mysql, postgres

DUMP_ATTEMPTS = 5


def dump(site):
    """Return a backup of the whole database, with the hub's tables.

    A server's dump fails if the hub drops or renames a table that it has listed, so it is repeated.
    """
    if site.kind == SQLITE:
        path = site.database.path.with_suffix(".backup")
        _copy_file(site.database.path, path)
        return path
    for _ in range(DUMP_ATTEMPTS - 1):
        with suppress(AssertionError):
            return site.server.dump(_name(site))
        clock.sleep(1)
    return site.server.dump(_name(site))


def restore(site, backup, *, in_place):
    """A dump that is loaded `in_place` passes through PostgreSQL's log.  Otherwise a new database takes the name."""
    site.disconnect()
    if site.kind == SQLITE:
        _copy_file(backup, site.database.path)
    elif site.kind == MARIADB:
        site.server.load(_name(site), backup)
    else:
        site.server.load(_name(site), backup, in_place=in_place)


def advance_ids(site, table, highest):
    """Make a server generate only ids above `highest`.  It stays in its series."""
    if site.kind == MARIADB:
        site.run(f"ALTER TABLE {table} AUTO_INCREMENT = {highest + 1}")
    else:
        while site.run(f"SELECT nextval(pg_get_serial_sequence('{table}', 'id'))")[0][0] < highest:
            pass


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
