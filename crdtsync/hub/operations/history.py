"""Lists the changes of a record, or of a system, from the change log, with the rows that the hub has destroyed."""

from __future__ import annotations

import heapq
import math
from collections import deque
from collections.abc import Iterator
from functools import cache, partial
from itertools import islice
from typing import Any, NamedTuple

from crdtsync.hub.operations import undo_kept
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.reading import Row, instant
from crdtsync.hub.operations.selection import Selection, checked, entities_of
from crdtsync.hub.records.display import shown
from crdtsync.hub.stages.kept import pages
from crdtsync.hub.stages.merge.policies import UNDO
from crdtsync.hub.store.logs import undo_log
from crdtsync.hub.store.logs.change_log import ChangeLog, Entry
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.store.pii import is_sealed
from crdtsync.hub.store.state import State


class _Kept(NamedTuple):
    committed: float
    page: pages.Page
    entry: pages.Entry


def history(store: State, selection: Selection, *, limit: int = 0, offset: int = 0, as_of: float = math.inf) -> Row:
    """The latest `limit` of the selected changes, or all, newest first.

    `offset` leaves out so many of the latest, and `as_of` those that were committed after that time.
    Returns `changes`, the `total` that match, and `complete_since`: the time before which the log has lost changes, or
    None if that does not concern the selection.  A change's `fields` are None if the log does not have its values.
    A record is followed back through its renames; `other_key` is the key that it came from, or for `vacate` went to.
    The kinds `removed` and `overwritten` are rows that the hub has destroyed in `system` without a change of their
    record.  Those have the id under which they are kept, no `fields`, a `table`, a `cause` and a `cascade`.
    """
    hub, selection = checked(store, selection)
    log, entities = ChangeLog(store), entities_of(hub, selection)
    latest: deque[Entry | _Kept] = deque(maxlen=offset + limit if limit else None)
    total, first = 0, None
    logs: list[Iterator[Entry | _Kept]] = [_entries(log, entity, selection) for entity in entities]
    logs.append(
        _Kept(name.time, page, each) for name, page, kept in undo_kept.selected(store, selection) for each in kept
    )
    for entry in heapq.merge(*logs, key=lambda entry: entry.committed):
        first = first or (None if isinstance(entry, _Kept) else entry)
        if entry.committed <= as_of and (isinstance(entry, _Kept) or selection.matches(entry)):
            latest.append(entry)
            total += 1
    start, requests = max(map(log.start, entities), default=0), cache(partial(undo_log.request, store))
    changes = []
    for entry in islice(reversed(latest), offset, None):
        if isinstance(entry, _Kept):
            changes.append(_kept_row(*entry))
            continue
        request = requests(entry.change.correlation) if entry.change.system == UNDO else None
        changes.append(_row(hub, selection, entry, request))
    begins_with_creation = bool(selection.key) and first is not None and first.change.kind == "create"
    complete = begins_with_creation or selection.since > start
    return {"changes": changes, "total": total, "complete_since": None if complete else instant(start)}


def _entries(log: ChangeLog, entity: str, selection: Selection) -> Iterator[Entry]:
    if not selection.key:
        return log.entries(entity, since=selection.committed_since)
    spans = log.spans(entity, selection.key)
    entries = log.entries(entity, since=selection.committed_since, mentioning={span.key for span in spans})
    return (entry for entry in entries if any(span.covers(entry.change) for span in spans))


def _row(hub: Description, selection: Selection, entry: Entry, request: undo_log.Request | None) -> Row:
    change, movement = entry.change, entry.change.movement
    fields = None
    if change.old is not None and change.new is not None:
        fields = [
            field_change(hub, entry.entity, name, change.old.get(name), change.new.get(name))
            for name in selection.among(change.old | change.new)
        ]
    return {
        "id": entry.id,
        "entity": entry.entity,
        "key": change.key,
        "other_key": change.other_key,
        "kind": change.kind if movement is None else "count" if movement.is_count else "movement",
        "time": instant(change.time),
        "system": change.system,
        "transaction": change.transaction,
        "correlation": change.correlation,
        "fields": fields,
        "amount": movement.amount if movement else None,
        "by": request.by if request else "",
        "reason": request.reason if request else "",
    }


def _kept_row(time: float, page: pages.Page, entry: pages.Entry) -> Row:
    return {
        **dict.fromkeys(("other_key", "transaction", "correlation", "by", "reason"), ""),
        "id": page.id,
        "entity": page.entity,
        "key": entry.key,
        "kind": "removed" if entry.is_deletion else "overwritten",
        "time": instant(time),
        "system": page.system,
        "fields": [],
        "amount": None,
        "table": page.table,
        "cause": page.cause,
        "cascade": entry.cascade,
    }


def field_change(hub: Description, entity: str, name: str, old: Any, new: Any) -> Row:
    """The values of a personal field are masked even if they were logged in clear text, before it was marked."""
    personal = hub.field(entity, name).pii
    return {"field": name, "old": _shown(old, personal), "new": _shown(new, personal)}


def _shown(value: Any, personal: bool) -> Any:
    if not (personal or is_sealed(value)) and (large := Reference.parse(value)):
        return f"({large.size:,} bytes, {large.id[:8]})"
    return shown(value, personal=personal)
