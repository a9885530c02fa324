"""Reads the values that the stream leaves out: generated columns, and large ones that an UPDATE has not changed.

The row may have changed again by now.  Its later events then follow, so the record ends up right.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import psycopg2
from psycopg2 import errors

from crdtsync.hub._native import parse_row
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.connectors.postgres import paging, values
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.rows import Source
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.kit.waiting import looks

XIDS = 1 << 32  # the stream has only the low half of a transaction's id


def complete(
    db: Database, sources: Sequence[Source], events: list[Event], moved: Sequence[tuple[Source, Event]]
) -> Iterator[list[Event]]:
    """Complete events in place.  While that makes them too large for a page, it takes out the first and yields them.

    `moved` are the rows under a new key, whose records have no earlier value to keep.
    """
    moved_ids = {id(event) for _, event in moved}
    wanted = {source.resource: source for source in sources if source.locator and (source.needed or moved)}
    pending = (
        {id(event) for event in events if _lacks(wanted.get(event.resource), event, moved_ids)} if wanted else set()
    )
    if pending:
        await_visibility(db, {int(event.transaction) for event in events if id(event) in pending})
    pager = paging.Pager(db)
    while pending:
        ready = len(events)
        for resource, source in wanted.items():
            places = [n for n in range(ready) if id(events[n]) in pending and events[n].resource == resource]
            done = _fill(db, pager, source, [events[place] for place in places]) if places else 0
            pending -= {id(events[place]) for place in places[:done]}
            ready = places[done] if done < len(places) else ready
        if pending:
            yield events[:ready]
            del events[:ready]


def _lacks(source: Source | None, event: Event, moved_ids: set[int]) -> bool:
    if source is None or (event.deleted and not source.outbox):
        return False
    return not event.data.keys() >= (source.used if id(event) in moved_ids else source.needed)


def await_visibility(db: Database, xids: set[int]) -> None:
    """A commit can be streamed before others see it, as while it waits for a synchronous standby."""
    for _ in looks(db.settings.timeout, longest_pause=0.005):
        next_xid, running = db.one("SELECT pg_current_snapshot()::text").split(":")[1:]
        open_xids = {int(xid) % XIDS for xid in running.split(",") if xid}
        xids = {xid for xid in xids if xid in open_xids or (xid - int(next_xid)) % XIDS < XIDS // 2}
        if not xids:
            return
    raise Unavailable(
        f"The transaction {min(xids)} has committed but is not visible, so the hub cannot read the values "
        "that the stream leaves out. See whether it waits for a standby in synchronous_standby_names."
    )


def _fill(db: Database, pager: paging.Pager, source: Source, events: list[Event]) -> int:
    """Complete as many of the first events as fit into a page, and return their number."""
    table = source.table
    names = [name for name in table.columns if name in source.used and any(name not in e.data for e in events)]
    keys = [key for number, event in enumerate(events) if (key := _key_json(source, number, event))]
    types = ", ".join(f"k{number} {table.columns[name].type}" for number, name in enumerate(source.locator))
    same = " AND ".join(f"t.{quote(name)} = v.k{number}" for number, name in enumerate(source.locator))
    wanted = f"json_to_recordset({db.literal('[' + ','.join(keys) + ']')}) v (n int, {types})"
    columns = ["v.n", *(f"t.{quote(name)}" for name in names)]
    rest = f"{wanted} CROSS JOIN LATERAL (SELECT * FROM {table.rows} t WHERE {same} LIMIT 1) t"
    page = paging.page_sql(columns, paging.size_sql(table, names), rest, "v.n", len(events))
    try:
        rows, is_full = pager.read(paging.aliases(len(columns)), page, len(events))
    except (errors.UndefinedTable, errors.UndefinedColumn, psycopg2.DataError):
        return len(events)  # a migration has changed the table since, which is reported as a gap
    except errors.InsufficientPrivilege:
        return len(events)  # the other tables go on, and the scans of this one report it
    parsers = [(name, parser) for name, parser in table.parsers if name in names]
    for number, *texts, _ in rows:
        event = events[int(number)]
        event.data = parse_row(parsers, texts) | event.data
    return int(rows[-1][0]) + 1 if is_full else len(events)


def _key_json(source: Source, number: int, event: Event) -> str:
    """Empty if the key is not valid text, for which the hub refuses the event anyway."""
    key: dict[str, Any] = {"n": number}
    for place, name in enumerate(source.locator):
        key[f"k{place}"] = values.json_input(event.data.get(name), source.table.columns[name].parser)
    try:
        return values.dumps(key).decode()
    except UnicodeError:
        return ""
