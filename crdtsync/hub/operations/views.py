"""The five views of a hub.  Each takes filters as keywords, where an empty one matches everything."""

from __future__ import annotations

import math
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from crdtsync.errors import BucketNotHeld, CallFailed, DeadlineExceeded, Unreachable
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.operations import incidents
from crdtsync.hub.operations.description import Description, FlowInfo, describe
from crdtsync.hub.operations.errors import NotFound
from crdtsync.hub.operations.partitions import in_partition
from crdtsync.hub.operations.previews import with_results
from crdtsync.hub.operations.reading import Row, chunks, instant, is_key, record_keys
from crdtsync.hub.operations.status import outbound_lags
from crdtsync.hub.records.display import shown
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.rules.privacy.screen import Screen, Withheld
from crdtsync.hub.stages.merge import repeats
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import INITIAL
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import metrics, queues
from crdtsync.hub.store.logs.dead_letters import delivery_id
from crdtsync.hub.store.logs.event_log import EventLog, logged_at
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.store.pii import MASK, is_sealed
from crdtsync.hub.store.state import State

# What only a conflict about a whole flow has.  One that an earlier release has opened lacks all but the first two.
OF_FLOW_CONFLICTS = {"flow": "", "cause": "", "why": "", "effects": [], "always": "", "is_always": False}
# Of a stored conflict.
INTERNAL_KEYS = ("notified", "synced", "shares", "setbacks", "judged_until", "unapplied", "offers", *held_rows.NOTES)
OUT_OF_REACH = (BucketNotHeld, CallFailed, DeadlineExceeded, Unreachable, NotFound)  # the last: it has never run


def _matches(row: Row, **wanted: str) -> bool:
    return all(value in ("", row[name]) for name, value in wanted.items())


def source_events(
    store: State, *, system: str = "", status: str = "", record: str = "", correlation: str = "", since: float = 0,
    until: float = math.inf,
) -> Iterator[Row]:  # fmt: skip
    """Received events, newest first.  `record` is `entity:key`, or a key of any entity."""
    for key, source, received, entries in EventLog(store).pages():
        logged = logged_at(key)
        if logged < since:
            return
        for entry in reversed(entries) if system in ("", source) and logged <= until else ():
            if status not in ("", entry.status) or correlation not in ("", entry.correlation):
                continue
            if record and not any(record in (name, name.partition(":")[2]) for name in entry.records):
                continue
            payload = _event_payload(entry.payload)
            yield {
                "id": entry.id, "system": source, "type": entry.type, "time": instant(entry.time),
                "received": instant(received), "status": entry.status, "records": entry.records,
                "checksum": entry.checksum, "correlation": entry.correlation, "payload": shown(payload),
            }  # fmt: skip


def _event_payload(stored: Any) -> Any:
    try:
        return codec.unpack(stored) if isinstance(stored, bytes) else stored
    except (ValueError, TypeError, OverflowError):
        return "(it cannot be shown)"


def sync_state(store: State, *, entity: str = "", key: str = "", system: str = "", status: str = "") -> Iterator[Row]:
    """One row for each record and each system that has it or should have it, in the order of the keys."""
    hub = describe(store)
    names = [hub.entity(entity).name] if entity else list(hub.entities)
    lags = outbound_lags(store, [flow for name in names for flow in hub.writers(name) if not flow.two_way])
    current = {name for name, lag in lags.items() if not lag.changes}
    failed = {name.removeprefix(state.DEAD_LETTERS) for name in store.bucket.keys(state.DEAD_LETTERS + "d")}
    for name in names:
        flows = [*hub.writers(name), *(flow for flow in hub.readers(name) if not flow.two_way)]
        flows = [flow for flow in flows if system in ("", flow.system) and not flow.is_saga]
        mappers = {flow.name: hub.mapper(flow) for flow in flows}
        screens = {flow.name: hub.screen(store, name, flow.restriction) for flow in flows}
        for keys in chunks(filter(is_key, [key]) if key else record_keys(store, name)):
            work = Work(store)
            records = work.records(name, keys)
            columns = [
                _link_states(work, flow, mappers[flow.name], screens[flow.name], records)
                if flow.inbound or flow.two_way
                else _target_states(store, flow, screens[flow.name], records, behind=flow.name not in current)
                for flow in flows
            ]
            for each, record, *cells in zip(keys, records, *columns, strict=True):
                for flow, cell in zip(flows, cells, strict=True):
                    if failed and delivery_id(flow, each) in failed:
                        # A link keeps the time of the system's last answer, which was the refusal.
                        cell = (cell or {"version": None}) | {"last_sync": None, "status": "dead_letter"}
                    if cell and record.merged.version and _matches(cell, status=status):
                        yield {"entity": name, "key": each, "system": flow.system, "flow": flow.name, **cell}


def _link_states(
    work: Work, flow: FlowInfo, mapper: Mapper, screen: Screen | None, records: list[Record]
) -> Iterator[Row | None]:
    for record in records:
        link = work.link(record, flow.links)
        if link == Link() and not (flow.outbound and flow.creates and record.merged.exists):
            yield None
        else:
            status = _link_status(
                flow, mapper, link, screen.view(record.key, record.merged) if screen else record.merged
            )
            is_unsent = bool(link.refused) or (status == "pending" and not link.exists)
            last_sync = None if is_unsent else instant(link.synced)
            yield {"version": shown(link.version), "last_sync": last_sync, "status": status}


def _link_status(flow: FlowInfo, mapper: Mapper, link: Link, merged: Merged) -> str:
    if merged.is_held:
        return "conflict"
    if isinstance(merged, Withheld):
        return "pending" if link.exists else "withheld"
    if not link.exists:
        created = flow.outbound and merged.exists and link.may_get_row(flow, merged.deleted_at)
        return "pending" if created else "deleted"
    if not merged.exists:
        return "pending" if flow.outbound and (flow.deletes or merged.erased) else "differs"
    written = mapper.select(merged.values) if flow.outbound else {}
    sent, values = written.keys(), merged.values | written
    names = {name for name, value in values.items() if not link.has(name, value)} & {*sent, *link.known}
    if any(map(merged.held, {*sent, *link.known})):
        return "conflict"
    return "pending" if names & sent or link.intent else "differs" if names else "synced"


def _target_states(
    store: State, flow: FlowInfo, screen: Screen | None, records: list[Record], *, behind: bool
) -> Iterator[Row | None]:
    """A one-way flow keeps a cursor and no state for each record, so its backlog applies to all of them."""
    sent: list[Any] = [True] * len(records)
    if flow.where or flow.transform or (screen and flow.deliver == "state"):
        sent = store.rows.packed(state.SENT, [state.digest(flow.name, record.key) for record in records])
    for record, was_sent in zip(records, sent, strict=True):
        merged = record.merged
        gone = "deleted" if flow.deletes or merged.erased else "differs"
        status = "behind" if behind else gone if not merged.exists else "synced" if was_sent else "filtered"
        if screen and not behind and isinstance(screen.view(record.key, merged), Withheld):
            status = "pending" if was_sent and flow.deliver == "state" else "withheld"
        yield {"version": merged.version, "last_sync": None, "status": status}


def conflict_log(
    store: State, *, status: str = "", entity: str = "", key: str = "", system: str = "", since: float = 0
) -> Iterator[Row]:
    """The open conflicts by priority and deadline, then the closed ones, newest first.

    Held rows are listed only for an `entity` or a `key`, since one question stands for them all.
    """
    hub = describe(store)

    def rows(prefix: str) -> Iterator[Row]:
        for _, row in store.rows.items(prefix):
            is_wanted = _involves(row, system) and _matches(row, status=status, entity=entity, key=key)
            if is_wanted and row["time"] >= since:
                yield row

    found = sorted(rows(state.OPEN_CONFLICTS), key=lambda row: (-row["priority"], row["deadline"]))
    for row in found:
        yield _conflict(hub, with_results(store, hub, row) if row.get("flow") or row["kind"] == repeats.KIND else row)
    if entity or key:
        yield from (_conflict(hub, row) for row in rows(held_rows.ROWS + held_rows.id_prefix(entity) * bool(entity)))
    if status != "open":
        found = sorted(rows(state.CLOSED_CONFLICTS), key=lambda row: -row["closed"])
        yield from (_conflict(hub, row) for row in found)


def questions(store: State) -> list[Row]:
    """The open conflicts about whole flows and systems, without those of partitions."""
    return [row for row in conflict_log(store, status="open") if row["flow"]]


def conflicts_of_hub(
    store: State, *, status: str = "", entity: str = "", key: str = "", system: str = "", since: float = 0
) -> Iterator[Row]:
    """`conflict_log`, after the `questions` of the hub's partitions.  Those have a `partition`.

    A partition that cannot be reached is passed over, since the status reports it.
    """
    listed = set()  # several partitions can ask whether one column is a counter
    for number in range(describe(store).partition_count) if status in ("", "open") and not key else ():
        with suppress(*OUT_OF_REACH):
            for row in in_partition(store, number, questions):
                is_recent = row["time"] >= (instant(since) or "")
                if is_recent and _involves(row, system) and _matches(row, entity=entity) and row["id"] not in listed:
                    listed.add(row["id"])
                    yield row | {"partition": number}
    yield from conflict_log(store, status=status, entity=entity, key=key, system=system, since=since)


def _involves(row: Row, system: str) -> bool:
    return not system or any(side["system"] == system for side in row["sides"])


def find_conflict(store: State, id: str) -> Row:
    """Like `conflict`.  One that a partition has comes with that `partition`."""
    try:
        return conflict(store, id)
    except NotFound as missing:
        for number in range(describe(store).partition_count):
            try:
                return in_partition(store, number, conflict, id) | {"partition": number}
            except NotFound:
                continue
            except OUT_OF_REACH:
                missing = NotFound(missing.message, hint=f"Partition {number} cannot be reached, and may have it.")
        raise missing from None


def stored_conflict(store: State, id: str) -> Row:
    """As it is stored, with sealed values."""
    for prefix in (state.OPEN_CONFLICTS, held_rows.ROWS, state.CLOSED_CONFLICTS) if is_key(id) else ():
        row: Row | None = store.rows.get(prefix + id)
        if row is not None:
            return row
    if id.startswith(incidents.PREFIX) and (parts := incidents.all_parts(store, id)):
        return incidents.question(parts)
    raise NotFound(f"There is no conflict {id!r}.")


def incident(store: State) -> Row | None:
    """Return the one question about a gap or a restore, if several open conflicts are parts of it."""
    try:
        parts = incidents.all_parts(store)
    except OUT_OF_REACH:  # the status reports that partition, and the other parts can be answered one by one
        return None
    return shown_conflict(incidents.question(parts), personal=False) if len(parts) > 1 else None


def conflict(store: State, id: str) -> Row:
    hub = describe(store)
    row = with_results(store, hub, stored_conflict(store, id))
    if row["kind"] == "manual" and not (row["reason"] or row.get("cause")):
        row = row | {"cause": _manual_cause(row["sides"])}
    return _conflict(hub, row)


def _manual_cause(sides: list[Row]) -> str:
    """The merge stores none for a field whose policy is to ask."""
    systems = " and ".join(sorted({side["system"] for side in sides}))
    if all(side["time"] <= INITIAL for side in sides):
        return f"{systems} had different values when the hub first read them, and it cannot tell which is right."
    return f"{systems} have different values, and one was entered before the other had arrived there."


def _conflict(hub: Description, row: Row) -> Row:
    row = incidents.with_masked_results(row, hub.entities)
    return shown_conflict(row, personal=hub.field(row["entity"], row["field"]).pii)


def shown_conflict(row: Row, *, personal: bool) -> Row:
    """A stored conflict as operators get it."""
    sides = [
        {"system": side["system"], "value": shown(side["value"], personal=personal), "time": instant(side["time"])}
        | {name: shown(side[name]) for name in ("results", "more", "can_last") if name in side}
        for side in row["sides"]
    ]
    times = {name: instant(row[name]) for name in ("time", "deadline", "closed")}
    found = row | times | {"sides": sides, "value": shown(row["value"], personal=personal)}
    found |= {name: row.get(name, empty) for name, empty in OF_FLOW_CONFLICTS.items()}
    return {name: value for name, value in found.items() if name not in INTERNAL_KEYS}


def dead_letters(
    store: State, *, system: str = "", flow: str = "", kind: str = "", entity: str = "", key: str = "", since: float = 0
) -> Iterator[Row]:
    """Quarantined events and failed deliveries, oldest first."""
    hub = describe(store)
    found = [
        row
        for _, row in store.rows.items(state.DEAD_LETTERS)
        if row["time"] >= since and _matches(row, system=system, flow=flow, kind=kind, entity=entity, key=key)
    ]
    return (_letter(hub, row) for row in sorted(found, key=lambda row: row["time"]))


def stored_letter(store: State, id: str) -> Row:
    """As it is stored, with its payload packed or sealed."""
    row: Row | None = store.rows.get(state.DEAD_LETTERS + id) if is_key(id) else None
    if row is None:
        raise NotFound(f"There is no dead letter {id!r}.")
    return row


def dead_letter(store: State, id: str) -> Row:
    return _letter(describe(store), stored_letter(store, id))


def _letter(hub: Description, row: Row) -> Row:
    payload, fields = row["payload"], hub.entities[row["entity"]].fields if row["entity"] in hub.entities else {}
    if row["kind"] == "event" and (large := Reference.parse(payload)):
        payload = f"(an event of {large.size:,} bytes, which is kept for a replay)"
    elif row["kind"] == "event" and payload is not None and not is_sealed(payload):
        try:
            payload = queues.unpack_event(payload[0]).data
        except (TypeError, ValueError, zlib.error):
            payload = "(written by another version of crdtsync)"
    hidden = row["waits_for"] and any(field.pii and field.references for field in fields.values())
    names = ("id", "kind", "system", "flow", "entity", "key", "reason", "attempts", "correlation")
    return {name: row[name] for name in names} | {
        "time": instant(row["time"]), "waits_for": MASK if hidden else row["waits_for"], "payload": shown(payload),
    }  # fmt: skip


def sync_metrics(store: State, *, system: str = "", flow: str = "", since: float = 0) -> Iterator[Row]:
    """One row for each minute, flow and direction, over all nodes, newest first."""
    systems = {each.name: each.system for each in describe(store).flows}
    for start, totals in metrics.minutes(store, since):
        for row in metrics.by_flow(totals):
            if flow in ("", row["flow"]) and system in ("", systems.get(row["flow"], row["flow"])):
                yield {"minute": instant(start), **row}


VIEWS: dict[str, Callable[..., Iterator[Row]]] = {
    view.__name__: view for view in (source_events, sync_state, conflict_log, dead_letters, sync_metrics)
}
