"""Pausing, backfilling, resolving and forgetting.  A request is stored, so a hub that is down acts on it later."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

from crdtsync.hub.kit import jsontext
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations import incidents, old_data, pauses, referrers, sagas, views
from crdtsync.hub.operations.description import Description, FlowInfo, check_key, describe
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.partitions import (
    everywhere,
    in_partition,
    partition_of_record,
    partition_state,
    partitions_with,
)
from crdtsync.hub.operations.reading import Row, backlog, chunks, is_key, record_keys, wait_until
from crdtsync.hub.operations.records import unless_blank
from crdtsync.hub.operations.status import REDELIVERIES, backfill_progress, heartbeats, runner_of
from crdtsync.hub.operations.why import computed_from
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.merged import HELD, Published
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.merge import counter_questions
from crdtsync.hub.stages.merge.conflicts import REFUSAL, UNAPPLIED, answer_to
from crdtsync.hub.stages.outbound.old_files import mark_of_sources
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import purges, queues
from crdtsync.hub.store.logs.dead_letters import delivery_id
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

NO_VALUE: Any = object()
DERIVED = (
    "It is computed again. Its history in the hub, and targets not listed here, may keep its earlier values. Forget "
    "its records of this person."
)
PURGE_WAITS = "The old files go once the flow has delivered the recomputed records, and has no dead letter."
NO_BACKFILL = "There is nothing to backfill: "


def pause(store: State, name: str, *, by: str = "") -> list[str]:
    """Pause a flow, or all flows of a system.  Returns the flows that are then held up; see `pauses.py`."""
    hub = describe(store)
    flows = hub.all_flows_named(name)
    with store.bucket.batch():  # so that a database gets no transaction for only some of its tables
        for flow in flows:
            store.rows.put(state.PAUSED + flow.name, {"time": store.clock.time(), "by": by})
    store.node.sync()
    for number in partitions_with(hub, name):
        in_partition(store, number, pause, name, by=by)
    return [*(flow.name for flow in flows), *pauses.read_together(hub, flows)]


def resume(store: State, name: str) -> list[str]:
    """Resume a flow, or all flows of a system.  Returns those that were paused."""
    hub = describe(store)
    for number in partitions_with(hub, name):
        in_partition(store, number, resume, name)
    paused = [flow.name for flow in hub.all_flows_named(name) if store.rows.get(state.PAUSED + flow.name)]
    store.rows.delete_all(state.PAUSED + flow for flow in paused)
    store.node.sync()
    return paused


def await_pause(store: State, name: str, *, is_paused: bool, wait: float = 10) -> bool:
    """Return whether the tasks of a flow or a system have come to rest, or have left their pause, in time."""
    flows = describe(store).all_flows_named(name)

    def is_done() -> bool:
        beats = heartbeats(store)
        tasks = beats.get(runner_of(beats, flows[0].system), {}).get("workers", {})
        return ("running" if is_paused else "paused") not in pauses.task_states(flows, tasks)

    return wait_until(store.clock, is_done, store.clock.monotonic() + wait)


def backfill(store: State, name: str, direction: str = "") -> list[Row]:
    """Read all records again, or deliver them all again, for a flow or a system.

    Returns flow, direction and `replaces` for each backfill.  It has begun once `status.backfill_progress` has an id
    other than that.  Each partition has a backfill of its own, whose row also has the `partition`.
    """
    hub, beats, unreadable = describe(store), heartbeats(store), ""
    started: list[Row] = []
    for number in partitions_with(hub, name):
        try:
            started += [row | {"partition": number} for row in in_partition(store, number, backfill, name, direction)]
        except Rejected as error:
            unreadable = error.message.removeprefix(NO_BACKFILL)
    for flow in hub.flows_named(name):
        if flow.inbound and direction != "out":
            workers = beats.get(runner_of(beats, flow.system), {}).get("workers", {})
            before = backfill_progress(store, flow.name, "in")
            if before or f"scan/{flow.system}" in workers:
                queues.put(store, queues.inbox(flow.system), {"backfill": flow.name})
                store.rows.put(state.BACKFILL_REQUESTS + flow.name, store.clock.time())
                started.append({"flow": flow.name, "direction": "in", "replaces": before and before["id"]})
            else:
                unreadable = f"{flow.system} cannot list its records." if workers else f"No node runs {flow.system}."
        if flow.outbound and direction != "in" and not flow.is_saga:
            deliver_all(store, flow.name, flow.entity, flow.batch_size)
            started.append({"flow": flow.name, "direction": "out", "replaces": None})
    if not started:
        raise Rejected(NO_BACKFILL + (unreadable or f"{name} has no flow in that direction."))
    store.node.sync()
    return started


def deliver_all(store: State, flow: str, entity: str, batch_size: int) -> None:
    """One request for each batch, so that the queue is both the checkpoint and the measure of progress."""
    started, total = store.clock.time(), 0
    for keys in chunks(record_keys(store, entity), min(batch_size, 1000)):
        deliver_again(store, flow, keys)
        total += len(keys)
    store.rows.put(REDELIVERIES + flow, {"id": store.clock.unique_id(), "total": total, "started": started})


def deliver_again(store: State, flow: str, keys: list[str]) -> None:
    """Have an outbound flow write these records as they are now."""
    queues.put(store, queues.outbox(flow), {"keys": keys}, len(keys))


def resolve(
    store: State, id: str, *, by: str, reason: str, value: Any = NO_VALUE, side: str = "",
    cipher: Cipher | None = None, wait: float = 10, always: bool = False,
) -> Row:  # fmt: skip
    """Settle an open conflict with a value, or with the value of one system's side.  Returns the conflict.

    It is still open if the hub has not acted within `wait` seconds.  A value for a personal field needs the `cipher`.
    With `always`, the side also decides later cases, as the conflict's own `always` describes.
    """
    if (number := views.find_conflict(store, id).get("partition")) is not None:
        answer: Row = {"by": by, "reason": reason, "side": side, "wait": wait, "always": always}
        if value is NO_VALUE:
            outcome = in_partition(store, number, resolve, id, **answer)
            if outcome["kind"] == counter_questions.KIND:  # the answer is about the whole column
                for each in range(describe(store).partitions[outcome["entity"]]):
                    in_partition(store, each, request_merge, _counter_answer(outcome, side, by, reason))
            return outcome | {"partition": number}
        return resolve(partition_state(store, number), id, value=value, cipher=cipher, **answer) | {"partition": number}
    row = views.stored_conflict(store, id)
    if row["status"] != "open":
        raise Rejected(f"Conflict {id} is no longer open: it is {row['status']}.")
    if (value is NO_VALUE) != bool(side) or not by.strip() or not reason.strip():
        raise Rejected("A resolution needs either a value or a side, a reason, and the name of who decided.")
    if row["kind"] == incidents.KIND and not always:
        return _resolve_incident(store, row, side, by, reason, wait)
    if row["kind"] == HELD and row["key"] and not side:
        raise Rejected(f"Conflict {id} is about a whole row, so it takes no value.", hint="Choose one of its sides.")
    if flow_conflicts.is_about_flow(row):
        _check_flow_conflict(row, side)
    value = _side(row, side) if side else _typed(store, row, value, cipher)
    request = answer_to(row, side, value, by, reason)
    if not side:
        request["given_at"] = store.clock.time()
    if always:
        _check_always(row, side)
        request["always"] = True
    request = _counter_answer(row, side, by, reason) if row["kind"] == counter_questions.KIND else request
    receipt = store.clock.unique_id()
    request_merge(store, request | {"receipt": [id, receipt]})
    return _await_answer(store, id, receipt, by, wait) or views.conflict(store, id) | {"status": "open"}


def _await_answer(store: State, id: str, receipt: str, by: str, wait: float) -> Row | None:
    """Return the conflict once this very answer has closed it, or None if the hub has not got to the answer."""
    until = store.clock.unique_id()

    def answered() -> bool:
        if merge_backlog(store, until):
            return False
        now = views.stored_conflict(store, id)
        return bool(now["status"] != "open" or now["reason"].startswith(REFUSAL))

    if not wait_until(store.clock, answered, store.clock.monotonic() + wait):
        return None
    outcome = views.conflict(store, id)
    if outcome["status"] == "open":
        raise Rejected(outcome["reason"])
    if (outcome["status"], outcome["by"]) != ("resolved", by[:200]) or _is_unapplied(store, id, receipt):
        raise Rejected(
            f"Conflict {id} was {outcome['status']} meanwhile, so this answer is not applied: {outcome['reason']}",
            hint=f"See: crdtsync hub conflicts show {id}",
        )
    return outcome


def _is_unapplied(store: State, id: str, receipt: str) -> bool:
    return receipt in store.rows.get(state.CLOSED_CONFLICTS + id, {}).get(UNAPPLIED, ())


def _resolve_incident(store: State, row: Row, side: str, by: str, reason: str, wait: float) -> Row:
    """Choose the side in each part that has it.  The others stay open."""
    _check_flow_conflict(row, side)
    outcome = {"value": _side(row, side), "winner": side, "by": by, "reason": reason}
    receipts = everywhere(store, answer_parts, row["id"], side, by, reason)[0]
    until = store.clock.unique_id()

    def is_taken() -> bool:
        return not any(everywhere(store, merge_backlog, until))

    if wait_until(store.clock, is_taken, store.clock.monotonic() + wait):
        if left := list(incidents.choices(incidents.all_parts(store, row["id"]), side)):
            raise Rejected(
                f"Parts that have changed meanwhile, and are still open: {len(left):,}. The others are decided.",
                hint="See: crdtsync hub conflicts list",
            )
        if late := sum(_is_unapplied(store, *receipt) for receipt in receipts):
            raise Rejected(f"Parts that somebody else has decided meanwhile, and in which that answer holds: {late:,}.")
        row = row | outcome | {"status": "resolved", "closed": store.clock.time()}
    return views.shown_conflict(row, personal=False)


def answer_parts(store: State, id: str, side: str, by: str, reason: str) -> list[list[str]]:
    """Store the answers to those parts of an incident that one hub or partition has.  Returns their receipts."""
    receipts = []
    for part, chosen in incidents.choices(incidents.open_parts(store, id), side):
        receipts.append([part["id"], store.clock.unique_id()])
        request = answer_to(part, chosen["system"], chosen["value"], by, reason)
        queues.put(store, queues.MERGE, request | {"receipt": receipts[-1]})
    store.node.sync()
    return receipts


def merge_backlog(store: State, until: str) -> int:
    """Return how many requests from before this unique id still wait for the node that merges."""
    return backlog(store, queues.MERGE, until)[0]


def request_merge(store: State, request: Row) -> None:
    """Store a request to the node that merges."""
    queues.put(store, queues.MERGE, request)
    store.node.sync()


def _counter_answer(row: Row, side: str, by: str, reason: str) -> Row:
    return {"counter": row["field"], "entity": row["entity"], "side": side, "by": by[:200], "reason": reason[:2000]}


def _check_flow_conflict(row: Row, side: str) -> None:
    if not side:
        sides = ", ".join(each["system"] for each in row["sides"])
        raise Rejected(
            f"Conflict {row['id']} is about many records, so it takes no value.", hint=f"Its sides: {sides}."
        )


def lasting_sides(row: Row) -> list[str]:
    """Return the sides that can be chosen with `always`.  Unless they say otherwise, that is only the first."""
    return [each["system"] for each in row["sides"] if each.get("can_last", each is row["sides"][0])]


def _check_always(row: Row, side: str) -> None:
    if not row.get("always"):
        raise Rejected(f"Conflict {row['id']} cannot be answered for later cases too.", hint="Leave out `always`.")
    if side not in (lasting := lasting_sides(row)):
        names = " or ".join(lasting)
        raise Rejected(f"`always` goes only with the side {names}.", hint="Choose that side, or leave out `always`.")


def _side(row: Row, system: str) -> Any:
    if row["kind"] == "negative":
        raise Rejected("A stock level below its minimum has no sides. Give the counted level as the value.")
    sides = {side["system"]: side["value"] for side in row["sides"]}
    if system not in sides:
        raise Rejected(f"Conflict {row['id']} has no side {system!r}.", hint=f"Its sides: {', '.join(sides)}.")
    return sides[system]


def _typed(store: State, row: Row, value: Any, cipher: Cipher | None) -> Any:
    """The value in the field's type, and sealed if it is personal."""
    fields, name = Fields(describe(store).entity(row["entity"]), cipher, store), row["field"]
    if name in fields.personal and value is not None and cipher is None:
        raise Rejected(f"`{name}` is personal data. Choose a side, or give the hub file, whose key encrypts the value.")
    check_key(store, cipher)
    try:
        value = unless_blank(name, value, fields.seal(row["key"], fields.convert({name: value}))[name])
    except (Invalid, ValueError) as error:
        raise Rejected(str(error)) from None
    if value is None and name in fields.ledgers:
        raise Rejected("A count needs a whole number.")
    return value


def value_from_text(store: State, id: str, text: str) -> Any:
    """What a person means by some text as a conflict's value: JSON if the field has no type and no side is text."""
    if (number := views.find_conflict(store, id).get("partition")) is not None:
        store = partition_state(store, number)
    row = views.stored_conflict(store, id)
    kinds = {type(side["value"]) for side in row["sides"]} - {type(None)}
    if describe(store).field(row["entity"], row["field"]).type or not kinds or str in kinds:
        return text
    try:
        return jsontext.loads(text)
    except ValueError:
        if not text.strip() or kinds <= {int, float, bool, Decimal}:
            raise Rejected(f"The value {text!r:.80} is not of the kind that `{row['field']}` has.") from None
        return text


def forget(store: State, entity: str, key: str, *, unknown: bool = False, wait: float = 30) -> list[Row]:
    """Erase a record in the store, the views and every target, and keep its key from coming back.

    Returns place, flow, status and detail for the store, each flow and each table of old data, after up to `wait`
    seconds.  The status is `erased`, `pending`, `failed`, or `manual` for a derived entity's history, and for a system
    or a row that the hub does not write to.  The store is `erased` once every node has rewritten its files.  A key
    that the hub has never seen is refused unless `unknown` is set, because a mistyped key would be blocked for good.
    The entity may be one that has ended or left the file.

    The records that refer to it stay.  They are listed as `manual` too, in rows that also have `keys` and `advice`.
    """
    deadline = store.clock.monotonic() + wait
    return await_files(store, entity, key, erase(store, entity, key, unknown=unknown, wait=wait), deadline)


def await_files(store: State, entity: str, key: str, rows: list[Row], deadline: float) -> list[Row]:
    """Complete the result of `erase`, once the nodes have rewritten their files or the monotonic clock is due."""
    own, *others = rows
    if own["status"] != "erased":
        return rows
    number = partition_of_record(describe(store), f"{entity}:{key}")

    def outcome() -> tuple[str, str]:
        return purges.outcome(store) if number is None else in_partition(store, number, purges.outcome)

    wait_until(store.clock, lambda: outcome()[0] != "pending", deadline)
    status, detail = outcome()
    return [own | {"status": status, "detail": detail or own["detail"]}, *others]


def erase(store: State, entity: str, key: str, *, unknown: bool = False, wait: float = 30) -> list[Row]:
    """The first part of `forget`.  Many records can share one rewrite of the files, which `await_files` awaits."""
    hub, is_partition = describe(store), store.name.startswith(state.PARTITION_BUCKETS)
    require_forgettable(store, hub, entity)
    if not is_key(key):
        raise Rejected(f"A key is text of 1 to {state.KEY_BYTES_MAX:,} bytes.")
    related = [] if is_partition else referrers.named(store, hub, entity, key)  # which needs the record's values
    return [*_erase(store, hub, entity, key, unknown=unknown, wait=wait), *related]


def _erase(store: State, hub: Description, entity: str, key: str, *, unknown: bool, wait: float) -> list[Row]:
    deadline = store.clock.monotonic() + wait
    derived = computed_from(store, hub, entity)
    histories = [{"place": name, "flow": "", "status": "manual", "detail": DERIVED} for name in derived]
    if (number := partition_of_record(hub, f"{entity}:{key}")) is not None:
        rows = in_partition(store, number, erase, entity, key, unknown=unknown, wait=wait)
        return [*rows, *histories]

    def merged() -> Published:
        return load_published(store, entity, [key])[0]

    before = merged().version
    if not (before or unknown or any(views.dead_letters(store, entity=entity, key=key))):
        raise NotFound(f"The hub has never had {entity}:{key}.")
    queues.put(store, queues.MERGE, {"erase": key, "entity": entity})
    store.node.sync()
    asked = store.clock.unique_id()

    def is_carried_out() -> bool:
        """The entry leaves the queue after the request to rewrite the files."""
        return (now := merged()).erased and now.version > before and not backlog(store, queues.MERGE, asked)[0]

    erased = wait_until(store.clock, is_carried_out, deadline)
    writers = [flow for flow in hub.writers(entity) if not flow.is_saga]
    for flow in writers if erased else ():
        # A one-way flow's cursor does not say where it is, and a batch or a run may be hours away.
        if flow.schedule or not flow.two_way:
            deliver_again(store, flow.name, [key])
    until = store.clock.unique_id()
    purging = [flow for name in derived for flow in hub.writers(name) if flow.purges]

    def targets() -> list[Row]:
        return [
            *(_erasure(store, flow, key, until) if erased else _place(flow, "pending") for flow in writers),
            *(_purge(store, flow, derived) if erased else _place(flow, "pending") for flow in purging),
            *(old_data.retained_tables(store, hub, entity) if erased else ()),
            *sagas.erasures(store, hub, entity, key),
        ]

    wait_until(store.clock, lambda: all(row["status"] != "pending" for row in targets()), deadline)
    own = {"place": "store", "flow": "", "status": "erased" if erased else "pending"}
    read = [flow for flow in hub.readers(entity) if not any(flow.links == w.links and w.two_way for w in writers)]
    return [
        own | {"detail": "The record, its sync state, conflicts, dead letters and event payloads. Its key goes later."},
        *targets(),
        *(_place(flow, "manual", "The hub only reads this system. Erase the record there.") for flow in read),
        *histories,
        *old_data.former_places(store, hub, entity),
    ]


def require_forgettable(store: State, hub: Description, entity: str) -> None:
    """Raises NotFound unless the hub has the entity, or still has its records."""
    if entity not in hub.partitions and not (is_key(entity) and store.has_had(entity)):
        hub.entity(entity)


def _place(flow: FlowInfo, status: str, detail: str = "") -> Row:
    return {"place": flow.system, "flow": flow.name, "status": status, "detail": detail}


def _purge(store: State, flow: FlowInfo, derived: dict[str, list[str]]) -> Row:
    """For a flow of one of the `derived` entities.  The marks are read in the order in which they are passed on."""
    rows = store.rows
    is_recomputed = all(mark_of_sources(store, each) == rows.get(state.RECOMPUTED + n) for n, each in derived.items())
    if is_recomputed and rows.get(state.RECOMPUTED + flow.entity) == rows.get(state.PURGED + flow.name):
        return _place(flow, "erased", "The old files of a derived entity.")
    return _place(flow, "pending", PURGE_WAITS)


def _erasure(store: State, flow: FlowInfo, key: str, until: str) -> Row:
    if flow.two_way:
        work = Work(store)
        waiting = work.link(work.record(flow.entity, key), flow.links).exists
    else:
        waiting = backlog(store, queues.outbox(flow.name), until)[0] > 0
    if letter := store.rows.get(state.DEAD_LETTERS + delivery_id(flow, key)):
        return _place(flow, "failed", f"Dead letter {letter['id']}: {letter['reason']}")
    if not waiting and (claim := Claims(store, flow).of([key]).get(key)) is not None and not claim.is_own:
        return _place(flow, "manual", "The row with this key is not the hub's. If it is that person's, erase it there.")
    if not waiting:
        return _place(flow, "erased")
    paused = store.rows.get(state.PAUSED + flow.name)
    return _place(flow, "pending", "The flow is paused." if paused else "The hub keeps trying.")
