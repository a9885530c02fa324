"""Carries out the requests to the node that merges: to resolve a conflict, and to erase a record."""

from __future__ import annotations

import logging
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.kit.trace_context import TraceMark
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.merged import Merged, Winner, doubt_name
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows, verdicts
from crdtsync.hub.recovery.undated_keys import KEY
from crdtsync.hub.runtime import counters, undoing
from crdtsync.hub.runtime.former_owners import owners_of
from crdtsync.hub.runtime.key_answers import choose_key
from crdtsync.hub.runtime.repeats import accept_always, choose_side, repeats_of
from crdtsync.hub.runtime.upkeep import pieces
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.edits import overlaps
from crdtsync.hub.stages.kept import erasure
from crdtsync.hub.stages.merge import equal_rows, level_conflicts, oversold, repeats, starts
from crdtsync.hub.stages.merge.conflicts import digest_of_sides, note_unapplied
from crdtsync.hub.stages.merge.lost_updates import set_lost_amounts
from crdtsync.hub.stages.merge.policies import RESOLUTION
from crdtsync.hub.stages.merge.publishing import publish
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.logs import change_starts, purges, queues
from crdtsync.hub.store.logs.event_log import EventLog

log = logging.getLogger("crdtsync.hub")


def carry_out(pipeline: Pipeline, request: dict[str, Any]) -> None:
    """`request` is an entry of the queue `merge`.  Hold the pipeline's lock."""
    if "receipt" in request:
        id, receipt = request["receipt"]
        was_open = any(pipeline.state.rows.get(queue + id) for queue in (state.OPEN_CONFLICTS, held_rows.ROWS))
        carry_out(pipeline, {name: value for name, value in request.items() if name != "receipt"})
        note_unapplied(pipeline.state, id, receipt, was_open=was_open)
    elif "undo" in request:
        undoing.carry_out(pipeline, request)
    elif request.get("resolve", "").startswith(held_rows.ID_PREFIX):
        verdicts.answer_row(pipeline, request["resolve"], request["side"], request["by"], request["reason"])
    elif "resolve" in request:
        options = {name: request[name] for name in ("always", "given_at", "side", "seen") if name in request}
        resolve(pipeline, request["resolve"], request["value"], request["by"], request["reason"], **options)
    elif "starts" in request:
        resolve_starts(pipeline, request["starts"], request["side"], request["by"], request["reason"])
    elif "counter" in request:
        counters.answer(pipeline, request)
    elif "pieces" in request:
        pieces.erase(pipeline, request["pieces"])
        purges.request(pipeline.state)
    elif request["entity"] in pipeline.mergers or _is_former(pipeline, request["entity"]):
        erase(pipeline, request["entity"], request["erase"], request.get("trace", ""))


def _is_former(pipeline: Pipeline, entity: str) -> bool:
    return entity not in pipeline.config.whole.entities and pipeline.state.has_had(entity)


def resolve(
    pipeline: Pipeline, id: str, value: Any, by: str, reason: str, *, always: bool = False, given_at: float = 0,
    side: str = "", seen: str = "",
) -> None:  # fmt: skip
    """Decide an open conflict.  A value that does not fit leaves it open, with the reason.

    `given_at` is when a person has given the value, unless they have chosen a `side`.  See `answer_to` for `seen`.
    """
    with pipeline.work() as work:
        row = work.get(state.OPEN_CONFLICTS + id)
        # The main hub also asks about the migrations of its partitions' tables.
        known = pipeline.config.whole.entities if row and flow_conflicts.is_about_flow(row) else pipeline.mergers
        if row is None or not (row["entity"] in known or row["kind"] == flow_conflicts.DROPPED):
            log.warning("Conflict %s is no longer open, so the resolution by %s is not applied", id, by)
            return
        if flow_conflicts.is_about_flow(row):
            # The text of a side counts the held rows, which other answers may have reduced meanwhile.
            value = next((each["value"] for each in row["sides"] if each["system"] == side), value)
            flow_conflicts.resolve(pipeline.state, row, value, by, reason, always=always)
            return
        if row["kind"] == level_conflicts.KIND:
            _resolve_level(pipeline, work, row | {"value": value, "by": by, "reason": reason}, given_at)
            return
        if row.get("link") == STORE:
            _resolve_race(pipeline, work, row | {"value": value, "by": by, "reason": reason}, given_at)
            return
        if row["kind"] == repeats.KIND and always:
            accept_always(pipeline, work, row, by, reason)
            return
        if row["kind"] == repeats.KIND and side:
            choose_side(pipeline, work, row, side, by, reason)
            return
        merger, record, name = pipeline.mergers[row["entity"]], work.record(row["entity"], row["key"]), row["field"]
        try:
            if row["policy"] == "sum":  # a side's total includes the changes since the answer
                value = next((each["value"] for each in row["sides"] if each["system"] == side), value)
            elif seen not in ("", digest_of_sides(row)):
                raise Invalid("A system has edited the field meanwhile. Look at the conflict again.")
            if name in (EXISTS, KEY) and not side:
                raise Invalid("Choose one of the sides.")
            value = merger.fields.stored_form(record.key, name, value)
            if value is None and name in merger.fields.ledgers:
                raise Invalid("A count needs a whole number.")
            if row["kind"] == equal_rows.KIND and (type(value) is not int or value < 0):
                raise Invalid("Give the number of equal rows, or 0 to delete them.")
        except (Invalid, ValueError) as error:
            work.late[state.OPEN_CONFLICTS + id] = row | {"reason": f"The resolution by {by} was refused: {error}"}
        else:
            if name == KEY:
                choose_key(pipeline, work, row, value, by, reason)
                return
            record.cause.correlation = f"conflict-{id}"
            if row["kind"] == starts.KIND:
                merger.starts.resolve(work, record, row, value, by, reason)
            else:
                merger.resolve(work, record, name, value, by, reason)
                repeats_of(pipeline, record.entity).settle(record, name, value, id, by, reason)
            if row["kind"] == oversold.KIND:
                oversold.close(work, record, name, "resolved", value, by=by, reason=reason)
                _send_again(pipeline, record.entity, record.key)


def _send_again(pipeline: Pipeline, entity: str, key: str) -> None:
    """A person may confirm the total that was refused, after changing the database's rule."""
    for flow in pipeline.config.flows_about(entity):
        if flow.outbound and pipeline.routes[flow.name].two_way:
            queues.put(pipeline.state, queues.outbox(flow.name), {"keys": [key]})


def resolve_starts(pipeline: Pipeline, ids: list[str], side: str, by: str, reason: str) -> None:
    """Choose one side in those conflicts that are open, and that `operations/start_answers.py` answers at once."""
    manual = {}
    with pipeline.work() as work:
        for row in filter(None, (work.get(state.OPEN_CONFLICTS + id) for id in ids)):
            values = {each["system"]: each["value"] for each in row["sides"]}
            if side not in values or row["entity"] not in pipeline.mergers:
                continue
            if row["kind"] == repeats.KIND:
                choose_side(pipeline, work, row, side, by, reason)
            elif row["kind"] in ("manual", equal_rows.KIND):
                manual[row["id"]] = values[side]
            elif row["kind"] == level_conflicts.KIND:
                _resolve_level(pipeline, work, row | {"value": values[side], "by": by, "reason": reason}, 0)
            else:
                record = work.record(row["entity"], row["key"])
                record.cause.correlation = f"conflict-{row['id']}"
                pipeline.mergers[row["entity"]].starts.resolve(work, record, row, values[side], by, reason)
    for id, value in manual.items():
        resolve(pipeline, id, value, by, reason, side=side)


def _resolve_race(pipeline: Pipeline, work: Work, row: dict[str, Any], given_at: float) -> None:
    """`row` has the answer about a program's write.  The hub's side leaves the field as it is by now."""
    merger, record = pipeline.mergers[row["entity"]], work.record(row["entity"], row["key"])
    name, value = row["field"], row["value"]
    record.touch(())
    if given_at or value != row["sides"][1]["value"]:
        record.cause.correlation, record.cause.system = row["correlation"], RESOLUTION
        record.cause.time = merger.overrule(work, record, name, value, work.clock.time())
    merger.conflicts.close(record, doubt_name(name, STORE), "resolved", value, by=row["by"], reason=row["reason"])


def _resolve_level(pipeline: Pipeline, work: Work, row: dict[str, Any], given_at: float) -> None:
    """`row` has the answer.  A level that a person has given is a count of that moment, even if a side has it too."""
    value, key, now = row["value"], state.OPEN_CONFLICTS + row["id"], work.clock.time()
    if type(value) is not int:
        refusal = f"The resolution by {row['by']} was refused: a level needs a whole number."
        work.late[key] = work.get(key) | {"reason": refusal}
        return
    ours, answered = row["sides"][1], min(max(given_at or now, row["time"]), now)
    side = None if given_at else next((each for each in (ours, *row["sides"]) if each["value"] == value), None)
    merger, record = pipeline.mergers[row["entity"]], work.record(row["entity"], row["key"])
    if "link" in row:
        slot = doubt_name(row["field"], row["link"])
        merger.conflicts.close(record, slot, "resolved", value, by=row["by"], reason=row["reason"])
    else:
        outcome = {"status": "resolved", "winner": side["system"] if side else "", "closed": answered}
        work.late |= {state.CLOSED_CONFLICTS + row["id"]: row | outcome, key: None}
    if not level_conflicts.is_about_count(row):
        return
    record.touch(())
    if side is not ours:
        record.cause.correlation, record.cause.system = row["correlation"], RESOLUTION
        at = side["time"] if side else answered
        record.cause.time = merger.overrule(work, record, row["field"], value, at, is_dated=True)


def erase(pipeline: Pipeline, entity: str, key: str, trace: str = "") -> None:
    """Forget a record: in the store, the sync state and the logs.  Flows then delete it in every target."""
    rows, owners = pipeline.state.rows, owners_of(pipeline, entity, key)
    keys = pipeline.change_log.erase(entity, key)  # also from before a rename
    rows.put(change_starts.ERASURES + entity, pipeline.clock.unique_id())
    for prefix in (state.OPEN_CONFLICTS, state.CLOSED_CONFLICTS, state.DEAD_LETTERS):
        rows.delete_all([prefix + id for id, row in rows.items(prefix) if _is_about(row, entity, key, keys)])
    _erase_examples(pipeline, entity, keys)
    erasure.erase(pipeline.state, pipeline.cipher, entity, keys)
    names = [f"{entity}:{each}" for each in keys]
    for name in names:
        EventLog(pipeline.state).erase(name)
    with pipeline.work() as work:
        record, now = work.record(entity, key), pipeline.clock.time()
        if not record.merged.erased:  # `forget` is repeated to see whether it is done
            record.rows[state.ERASED + entity] = now
        winners = {EXISTS: Winner("forget", now)}
        record.merged = Merged(
            record.merged.version, erased=True, deleted_at=now, winners=winners, former_owners=owners
        )
        record.delete, record.rows[held_rows.ROWS + held_rows.id_of(entity, key)] = True, None
        set_lost_amounts(record, {})
        work.entity(entity).changes += publish(record, None)
        record.merged.traces = [TraceMark(record.merged.version, trace)] if trace else []
        for prefix in pipeline.layouts.links.get(entity) or pipeline.state.links(entity):
            record.rows[prefix + key] = None
            record.rows |= {overlaps.rows_key(prefix, key): None, overlaps.newcomer_key(prefix, key): None}
        for route in pipeline.routes.values():
            if route.flow.entity == entity and route.flow.inbound and not route.flow.movements:
                link = work.link(record, route.link_prefix)
                # A system that has not reported the person may have them.
                record.links[route.link_prefix] = link.erased(assume_row=True)
                record.dirty[route.link_prefix] = route.rules
    for name in names:
        pieces.erase(pipeline, name)
    purges.request(pipeline.state)
    log.info("Erased a record of %s", entity)


def _erase_examples(pipeline: Pipeline, entity: str, keys: set[str]) -> None:
    """Those with which questions about a flow show a record.  Each begins with its key."""
    rows, starts = pipeline.state.rows, tuple(f"{key}: " for key in keys)
    names = {f"{entity}:{key}" for key in keys}
    for prefix in (state.OPEN_CONFLICTS, state.CLOSED_CONFLICTS):
        for id, row in list(rows.items(prefix)):
            effects = [
                effect | {"examples": [each for each in effect["examples"] if not f"{each}: ".startswith(starts)]}
                for effect in (row.get("effects", ()) if row["entity"] == entity else ())
            ]
            sides = [
                side | {"results": [each for each in side["results"] if each["record"] not in names]}
                if "results" in side
                else side
                for side in row["sides"]
            ]
            erased = row | {"sides": sides} | ({"effects": effects} if effects else {})
            if erased != row:
                rows.put(prefix + id, erased)
    for flow in (flow for flow in pipeline.config.flows_about(entity) if flow.outbound):
        claims = Claims(pipeline.state, flow)
        claims.put({key: replace(claim, example="") for key, claim in claims.of(list(keys)).items() if claim.example})


def _is_about(row: dict[str, Any], entity: str, key: str, former_keys: set[str]) -> bool:
    """The dead letter of a single change stays under the key that the record had then."""
    return bool(row["entity"] == entity and (row["key"] == key or ("change" in row and row["key"] in former_keys)))
