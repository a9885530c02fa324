"""Finds the records from which a derived record is computed, with queries on the node."""

from __future__ import annotations

from collections.abc import Container
from typing import Any

from crdtsync import errors
from crdtsync.hub.config.derived import definition_of
from crdtsync.hub.spec import Entity
from crdtsync.hub.store.state import State

KEYS_SHOWN = 20


def derived_from(store: State, entity: Entity, key: str, partitioned: Container[str]) -> list[dict[str, Any]]:
    """For each place at which the query names a table: `entity`, the first `keys`, whether there are `more`, `error`.

    These are the records that its joins lead to now, including those that a further condition leaves out.  A
    query covers one bucket, so it cannot follow a join through a `partitioned` entity.
    """
    definition, found = definition_of(entity), []
    parts = definition.partition_parts(key)
    for use in definition.uses if parts else ():
        keys, problem = [], ""
        if divided := [each.table for each in (*use.path(), definition.root) if each.table in partitioned]:
            problem = f"Its records are not listed, since {divided[0]} has partitions."
        else:
            try:
                rows = store.bucket.sql(f"{definition.linked_rows(use)} limit {KEYS_SHOWN + 1}", parts)
                keys = [row["_key"] for row in rows]
            except (errors.QueryError, errors.QueryTimeout, errors.Denied) as error:
                problem = error.message
        row = {"entity": use.table, "keys": keys[:KEYS_SHOWN], "more": len(keys) > KEYS_SHOWN, "error": problem}
        if row not in found:
            found.append(row)
    return found
