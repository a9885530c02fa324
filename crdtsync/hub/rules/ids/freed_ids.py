"""Makes up for the time in which a table was not read, if its database gives new rows the ids of deleted ones.

Such a database notes a reuse only while the hub reads the table, and a pair outlasts its row.  So a new row would pass
for the record of a row that was deleted in that time.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from crdtsync.hub.recovery.reused_ids import Translated
from crdtsync.hub.rules.ids.former_copies import keys_of_new_rows
from crdtsync.hub.rules.ids.origins import set_up_key
from crdtsync.hub.rules.ids.pairs import Pair, Pairs
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.state import State


def _key(flow: Flow) -> str:
    return f"{set_up_key(flow)}/freed"


def may_be_unnoted(store: State, flow: Flow) -> bool:
    """Return whether the hub has begun to read the table again, and has yet to make up for the time before."""
    resumed_at = decisions.holder_of(store, flow).resumed_at
    return bool(resumed_at) and store.rows.get(_key(flow)) != resumed_at


def mark_as_noted(store: State, flow: Flow) -> None:
    if resumed_at := decisions.holder_of(store, flow).resumed_at:
        store.rows.put(_key(flow), resumed_at)


def note_free_ids(pairs: Pairs) -> None:
    """Have the database note a reuse of the paired ids that it has yet to hand out again.  Call it in a transaction."""
    if (highest := pairs.highest_paired()) > (pairs.highest_row() or 0):
        pairs.db.note_freed(pairs.flow, highest)


def pairs_for_reused_ids(config: HubConfig, store: State, pairs: Pairs, pages: Iterable[Translated]) -> Iterator[Pair]:
    """Yield a key of its own for each row that a former copy has made under a record's id.  `pages` have all rows."""
    if (copy := decisions.holder_of(store, pairs.flow).copy) is None:
        return
    column, version = pairs.column, pairs.db.version(pairs.flow)
    for page in pages:
        found = {str(row.data[column]): (int(event.data[column]), row) for event, row in page if not row.deleted}
        rows = {key: row.data for key, (_, row) in found.items()}
        ids = [found[key][0] for key in keys_of_new_rows(config, store, pairs.flow, copy, rows)]
        keys = pairs.keys(ids)
        # The log may have the row's insert already, so the pair holds for every version after the last pair.
        yield from (Pair(id, keys.since(id) + 1, pairs.spelling.reused_key(id, version)) for id in ids)
