"""Says what each system will have after each answer to an open conflict about a stock level, a repeat or a gap."""

from __future__ import annotations

from itertools import islice
from typing import Any

from crdtsync.hub.mapping.offers import Offer, offers_of, spread
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.records.flow_conflicts import RESULTS_MAX, is_about_flow, result
from crdtsync.hub.records.ledger_reads import level_of, movements_after
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.spec import Sells
from crdtsync.hub.stages.merge import level_conflicts, repeats
from crdtsync.hub.store.state import State


def with_results(store: State, hub: Description, row: Row) -> Row:
    """Give the sides of a question about a level their `results`.  These are not stored, since sales go on.

    A result has the `record`, the `field`, what each system has `now`, and the `value` that those systems will have.
    The stored results of a question about missing records are brought up to date.
    """
    if (row["kind"], row["status"]) == (held_rows.KIND, "open") and is_about_flow(row):
        return _with_held_rows(store, row)
    if row["kind"] in ("deletions", "restore") and row.get("incident") and row["status"] == "open":
        work, links = Work(store), next((f.links for f in hub.flows if f.name == row["flow"] and f.two_way), "")
        current = [_still_at_stake(work, row, side, links) for side in row["sides"]]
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


def has_nothing_at_stake(store: State, question: Row, links: str) -> bool:
    """Return whether all the missing records that a question lists have been deleted since, or have their rows again.

    `links` is the prefix of the flow's links.  It is empty for a one-way flow, whose links mark no missing row.
    """
    side = question["sides"][0]
    return bool(side.get("results")) and not _still_at_stake(Work(store), question, side, links)


def _still_at_stake(work: Work, question: Row, side: Row, links: str) -> list[Row]:
    results = (each for each in side.get("results", ()) if _is_at_stake(work, each))
    followed = question["sides"][0]
    absent = {each["record"] for each in followed.get("results", ()) if followed["system"] in each["now"] and links}
    return [each for each in results if each["record"] not in absent or _is_absent(work, each["record"], links)]


def _is_absent(work: Work, name: str, links: str) -> bool:
    """No answer touches a row that the log has shown since."""
    entity, _, key = name.partition(":")
    return work.link(work.record(entity, key), links).is_absent


def _is_at_stake(work: Work, found: Row) -> bool:
    entity, _, key = found["record"].partition(":")
    merged = work.record(entity, key).merged
    return not merged.held(found["field"]) if merged.exists else not merged.version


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
