"""Says what each system will have after each answer to an open conflict about a stock level, a repeat or a restore."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.offers import Offer, offers_of, spread
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.records.flow_conflicts import RESULTS_MAX, is_about_flow, result
from crdtsync.hub.records.ledger_reads import level_of, movements_after
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.reverted import awaits_answer
from crdtsync.hub.spec import Sells
from crdtsync.hub.stages.merge import level_conflicts, repeats
from crdtsync.hub.store.links.edit import moved
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State, digest


def with_results(store: State, hub: Description, row: Row) -> Row:
    """Give the sides of a question about a level their `results`.  These are not stored, since sales go on.

    A result has the `record`, the `field`, what each system has `now`, and the `value` that those systems will have.
    The stored results of a question about a restore are brought up to date.
    """
    if (row["kind"], row["status"]) == (held_rows.KIND, "open") and is_about_flow(row):
        return _with_held_rows(store, row)
    if is_about_flow(row) and row.get("incident") and row["status"] == "open":
        work = Work(store)
        at_stake = partial(_is_at_stake, work, partial(_link_of, work, hub, row), row)
        current = [
            [_after_later_writes(work, hub, row, side, each) for each in side.get("results", ()) if at_stake(each)]
            for side in row["sides"]
        ]
        return row | {"sides": [side | {"results": some} for side, some in zip(row["sides"], current, strict=True)]}
    if (row["kind"], row["status"]) == (repeats.KIND, "open"):
        return _with_repeat_results(store, row)
    if (row["kind"], row["status"]) != (level_conflicts.KIND, "open") or row["entity"] not in hub.entities:
        return row
    work, name = Work(store), row["field"]
    record = work.record(row["entity"], row["key"])
    holders = _holders(work, hub, record, name)
    levels = {each: level_of(work, record, each) for offer, _ in holders.values() for each in offer.ledgers}
    asked, _ = holders.get((row["sides"][0]["system"], name), holders["hub", name])
    sides = []
    for side in row["sides"]:
        change = side["value"] - row["sides"][1]["value"]
        if change and level_conflicts.is_about_count(row):
            change = side["value"] + sum(movements_after(work, record, name, side["time"])) - levels[name]
        changes = spread(change, {each: levels[each] for each in asked.ledgers})
        now: dict[tuple[str, int], Row] = {}
        for (system, field), (offer, level) in holders.items():
            if set(offer.ledgers) & set(asked.ledgers):
                after = offer.level(sum(levels[each] + changes.get(each, 0) for each in offer.ledgers))
                now.setdefault((field, after), {})[system] = level
        results = [{"record": record.name, "field": key[0], "now": now[key], "value": key[1]} for key in now]
        sides.append(side | {"results": results})
    return row | {"sides": sides}


def _with_held_rows(store: State, question: Row) -> Row:
    """Show some rows of each table.  As it is stored, a side counts all its results as `more`."""
    share, sides = max(RESULTS_MAX // len(question["held"]), 1), []
    rows = [row for entity in question["held"] for row in islice(held_rows.conflicts(store, entity), share)]
    for side in question["sides"]:
        chosen = (each for row in rows for each in row["sides"] if each["system"] == side["system"])
        results = [found for each in chosen for found in each["results"]][:RESULTS_MAX]
        sides.append(side | {"results": results, "more": max(side["more"] - len(results), 0)})
    return question | {"sides": sides}


def _with_repeat_results(store: State, row: Row) -> Row:
    """Each answer corrects the total that the counter has by then."""
    record, name = Work(store).record(row["entity"], row["key"]), row["field"]
    row = repeats.with_totals(row, record.merged.values.get(name))
    now = {"hub": row["value"]}
    sides = [side | {"results": [result(record.name, name, now, side["value"])]} for side in row["sides"]]
    return row | {"sides": sides}


def with_reverted_total(store: State, hub: Description, counter: Row, restore: Row) -> Row:
    """Return a question about a counter as it turns out if the same answer follows a restored table.

    The counter's own answer does not include the step by which the restore has set that table's row back.
    """
    work, name, system = Work(store), counter["field"], restore["sides"][0]["system"]
    link = _link_of(work, hub, restore, work.record(counter["entity"], counter["key"]))
    if name not in link.reverted or name not in link.known:
        return counter

    def updated(side: Row) -> Row:
        value = moved(side["value"], link.present(name), link.reverted[name])
        change = {"value": value} if side["system"] == system else {}
        now = {system: link.reverted[name]}
        return side | {"results": [each | change | {"now": each["now"] | now} for each in side["results"]]}

    return counter | {"sides": [updated(side) for side in counter["sides"]]}


def _link_of(work: Work, hub: Description, question: Row, record: Record) -> Link:
    """Return the record's link to the table that a question is about.  It is empty if the file has lost that flow."""
    flows = (flow for flow in hub.flows_about(record.entity) if flow.name == question["flow"])
    return next((work.link(record, flow.links) for flow in flows), Link())


def has_nothing_at_stake(store: State, route: Route, question: Row) -> bool:
    """Return whether later changes have taken away all the results that a question about this route lists."""
    work, results = Work(store), question["sides"][0].get("results", ())
    at_stake = partial(_is_at_stake, work, lambda record: work.link(record, route.link_prefix), question)
    return bool(results) and not any(map(at_stake, results)) and not _awaits_new_row(work, route, question)


def _awaits_new_row(work: Work, route: Route, question: Row) -> bool:
    """Return whether a returned row's record has been created again, and the hub has yet to write it there."""
    returned = (work.record(*name.split(":", 1)) for name in question.get("synced", {}))
    return any(each.merged.exists and not work.link(each, route.link_prefix).exists for each in returned)


def _is_at_stake(work: Work, link_of: Callable[[Record], Link], question: Row, found: Row) -> bool:
    """Since the comparison, a row may have been deleted or created, or the field may have got a question of its own."""
    entity, _, key = found["record"].partition(":")
    record = work.record(entity, key)
    merged = record.merged
    if (synced := question.get("synced", {}).get(record.name)) is not None:
        link = link_of(record)
        return not (merged.exists or found["field"]) and (link.exists or link.synced <= synced)
    if not merged.exists:
        return not (found["field"] or merged.version)
    return not merged.held(found["field"])


def _after_later_writes(work: Work, hub: Description, question: Row, side: Row, found: Row) -> Row:
    """Writes go on after the comparison, and either answer keeps them: a new value, or an addition to a counter."""
    (entity, _, key), name, then = found["record"].partition(":"), found["field"], found["now"].get("hub")
    field, record, restored = hub.field(entity, name), work.record(entity, key), question["sides"][0]["system"]
    values, link = record.merged.values, _link_of(work, hub, question, record)
    if name in link.reverted and name in link.known and name in values:  # the additions wait for the answer
        ours, theirs = values[name], link.reverted[name]
        value = moved(ours, link.present(name), theirs) if side["system"] == restored else ours
        return result(found["record"], name, {restored: theirs, "hub": ours}, value)
    if not field.pii and name in values and _is_only_behind(hub, question, link, name):
        return result(found["record"], name, {restored: link.known[name], "hub": values[name]}, values[name])
    if field.pii or name not in values or result(found["record"], name, {}, values[name])["value"] == then:
        return found
    if awaits_answer(work.state, question["flow"], record.merged, link, name):
        value = found["value"] if side["system"] == restored else values[name]
        return result(found["record"], name, found["now"] | {"hub": values[name]}, value)

    def updated(value: Any) -> Any:
        return moved(value, then, values[name]) if field.merge == "sum" else values[name]

    now = {system: updated(value) for system, value in found["now"].items()}
    return result(found["record"], name, now, updated(found["value"]))


def _is_only_behind(hub: Description, question: Row, link: Link, name: str) -> bool:
    """Return whether a two-way database has the value that its log has shown last.  Following it changes nothing."""
    is_written = any(flow.name == question["flow"] and flow.two_way for flow in hub.flows_about(question["entity"]))
    if not is_written or link.history is not None or name not in link.known:
        return False
    return link.reverted_digests.get(name) in (None, digest(link.known[name]))


def _holders(work: Work, hub: Description, record: Record, name: str) -> dict[tuple[str, str], tuple[Offer, Any]]:
    """Return by system and field how a level follows from the ledgers, and what it is now."""
    values = record.merged.values
    found = {("hub", name): (Offer(name, hub.field(record.entity, name), Sells()), values.get(name))}
    for flow in hub.writers(record.entity):
        for field, offer in offers_of(flow, hub.entities[record.entity].fields).items():
            if hub.mapper(flow).sends(field):
                level = work.link(record, flow.links).known.get(field) if flow.two_way else offer.level_in(values)
                found[flow.system, field] = offer, level
    return found
