"""A restore sets a database's counters back, so a new row can get the id of a row that the restore has removed.

Such a row is paired with a key of its own.  The lost record then has no id there, and gets another if it is kept.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub import state
from crdtsync.hub.config.ids import IdColumns
from crdtsync.hub.connector import Event, Gap
from crdtsync.hub.ids.pairs import Pair, Pairs
from crdtsync.hub.links.edit import EXISTS
from crdtsync.hub.logs import verifications
from crdtsync.hub.records.work import Work
from crdtsync.hub.state import State


def is_restored(store: State, table: IdColumns, gaps: Sequence[Gap]) -> bool:
    """Whether a table was restored, and not brought in line since.  One that was emptied too is being reloaded."""
    stored = verifications.open_gap(store, table.reader)
    kinds = {
        *(stored.kinds if stored else ()),
        *(gap.kind for gap in gaps if gap.resource in ("", table.flow.resource)),
    }
    return "restored" in kinds and "emptied" not in kinds


def pair_newcomers(store: State, pairs: Pairs, events: Sequence[Event], translated: Sequence[Event]) -> bool:
    """`events` are a page of the log, and `translated` the same with the hub's keys.  Returns whether it had any."""
    flow, work = pairs.flow, Work(store)
    prefix, seen, found = state.link_prefix(flow.entity, flow.link), set[str](), []
    for event, row in zip(events, translated, strict=True):
        if event.resource != flow.resource or (key := str(row.data.get(pairs.column))) in seen:
            continue
        seen.add(key)
        if event.type != "insert" or event.own or event.version is None:
            continue
        link = work.link(work.record(flow.entity, key), prefix)
        differs = any(link.known.get(name, value) != value for name, value in row.data.items())
        if link.known.get(EXISTS) and link.version < event.version and (differs or flow.map):
            id, since = int(event.data[pairs.column]), int(event.version)
            found.append(Pair(id, since, pairs.spelling.reused_key(id, since)))
    pairs.add(found)
    return bool(found)
