"""Values that name an object of their database, as those of `regclass` and `regconfig` do.

They are copied as names, since the numbers behind them differ between databases.  The server answers a name that it
does not know with the same errors as a statement that it cannot run, although only the row is at fault.
"""

from __future__ import annotations

import psycopg2

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.reader import aspects
from crdtsync.hub.connectors.postgres.relations import Relation

# SQLSTATEs: no such table, function, other object or schema; several functions have the name.
UNKNOWN_NAMES = ("42P01", "42883", "42704", "3F000", "42725")


def refusals_of_names(db: Database, table: Relation, error: psycopg2.Error) -> tuple[str, ...]:
    """Return the further SQLSTATEs that blame a row of this table, after a write to it has failed."""
    blames_row = error.pgcode in UNKNOWN_NAMES and db.catalog.about(table.oid, aspects.HAS_NAMES)[0][0]
    return UNKNOWN_NAMES if blames_row else ()
