"""Pairs the rows that a trigger has made in two databases, while the hub file left their table out.

During that time the trigger had no guard, so it ran for the hub's writes too, and one change has left a row in each
database.  Rows that the hub has never seen are paired one to one, if they are equal but for their time stamps.  In any
other table, two equal rows may well be two sales.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

from crdtsync.hub.connector import Connector
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.rules.ids.digests import Digests
from crdtsync.hub.rules.ids.existing import Database, digested
from crdtsync.hub.rules.ids.matching import Matching
from crdtsync.hub.rules.ids.pairs import Pair, Pairs
from crdtsync.hub.rules.ids.recorded import RecordedTable
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.state import State


def is_filled_by_trigger(connector: Connector, resource: str) -> bool:
    triggers = connector.triggers().read([flow.resource for flow in connector.flows])
    changes = (change for trigger in triggers if trigger.table != resource for change in trigger.changes)
    return any((change.table, change.event) == (resource, "INSERT") for change in changes)


def twin_rows(
    config: HubConfig, store: State, pairs: Pairs, ours: Database, theirs: Database | RecordedTable
) -> Iterator[list[Pair]]:
    """Pages of the pairs that our table lacks.  Both tables have been read when the first comes."""
    entity = pairs.flow.entity
    digests = Digests(config, ours.table(entity), theirs.table(entity))
    if not (digests.is_complete and digests.content):
        return
    with closing(Matching(digests)) as matching:
        for rows in digested(ours, entity, digests, {}, is_ours=True):
            paired = pairs.keys([id for id, _, _ in rows]).paired
            records = load_published(store, entity, [key for _, key, _ in rows])
            unseen = (row for row, record in zip(rows, records, strict=True) if not record.version)
            matching.add("ours", [row for row in unseen if row[0] not in paired])
        for rows in digested(theirs, entity, digests, {}, is_ours=False):
            known, _ = pairs.ids([key for _, key, _ in rows])
            matching.add("theirs", [row for row in rows if row[1] not in known])
        matching.pair_equal_contents()
        yield from matching.pairs()
