"""Values that name an object of their database, as those of `regclass` and `regconfig` do.

They are copied as names, since the numbers behind them differ between databases.  The server answers a name that it
does not know with the same errors as a statement that it cannot run, although only the row is at fault.
"""

from __future__ import annotations

import psycopg2

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.relations import Relation

# SQLSTATEs: no such table, function, other object or schema; several functions have the name.
UNKNOWN_NAMES = ("42P01", "42883", "42704", "3F000", "42725")
# With the types inside a column's domain, array or composite type.
HAS_NAMES = """
    WITH RECURSIVE types (oid) AS (
        SELECT atttypid FROM pg_attribute WHERE attrelid = %s::oid AND attnum > 0
        UNION SELECT inside FROM types JOIN pg_type t USING (oid), unnest(ARRAY[typbasetype, typelem] || ARRAY(
            SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0)) inside)
    SELECT bool_or(typnamespace = 'pg_catalog'::regnamespace AND typname ~ '^reg') FROM types JOIN pg_type USING (oid)
"""


def refusals_of_names(db: Database, table: Relation, error: psycopg2.Error) -> tuple[str, ...]:
    """Return the further SQLSTATEs that blame a row of this table, after a write to it has failed."""
    return UNKNOWN_NAMES if error.pgcode in UNKNOWN_NAMES and db.one(HAS_NAMES, table.oid) else ()
