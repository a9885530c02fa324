"""Deletes or renames records whose ledgers have too many movements for one batch.

Before the batch, the older movements are *set aside* in rows of the hub's state.  For each row the ledger gets one
movement with their sum, its *carry*, which moves with the record.  Afterwards each row is put back into the ledger that
has its carry.  Each step is one batch that keeps the level and every id, so a restart can finish from any of them.

The movements must not go ahead of the record.  After a crash, they would pass for late posts to the new key, and be
forwarded to the record that had it last.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple

from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.terms import require_current_term
from crdtsync.hub.records.departures import last_departure, present_key
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.commit.rows import Part
from crdtsync.hub.store import state

if TYPE_CHECKING:
    from crdtsync import Ledger

SET_ASIDE = state.ROOT + "set-aside/"  # + entity/id of the carry: [key, its last departure, movements]
CARRY = "~hub-carry-"  # begins the id of a carry
STEP = 1000  # movements in one batch
VOID = -1.0  # a fold removes a movement of 0 with this time, even without a count


class _Movement(NamedTuple):
    at: float
    id: str
    amount: int


def _movements(ledger: Ledger) -> list[_Movement]:
    """Return those that are not void, oldest first."""
    found = (_Movement(each["at"].timestamp(), each["id"], each["amount"]) for each in ledger.entries if "id" in each)
    return sorted(each for each in found if each.amount or each.at != VOID)


def _ledgers(store: state.State, entity: str, key: str) -> list[Ledger]:
    stored = store.bucket.map(f"{entity}:{key}")
    return [ledger for field in stored if (ledger := stored.ledger(field)).exists]


def _set_aside(store: state.State, entity: str, key: str, ledger: Ledger, kept: int) -> None:
    """Leave the latest `kept` movements, and those of the future, which a count may yet give another time."""
    since, now = last_departure(Work(store), entity, key), store.clock.time()
    counted = at.timestamp() if (at := ledger.counted_at) else -math.inf
    movements = [each for each in _movements(ledger) if each.at <= now]
    for step in chunks(movements[: max(len(movements) - kept, 0)], STEP):
        carry = CARRY + store.clock.unique_id()
        with store.bucket.batch():
            store.rows.put(f"{SET_ASIDE}{entity}/{carry}", [key, since, list(map(tuple, step))])
            ledger.post(carry, sum(each.amount for each in step if each.at > counted), at=step[-1].at)
            for each in step:
                ledger.post(each.id, 0, at=VOID)
            require_current_term()
    ledger.fold(VOID, keep=0)


def put_back(store: state.State, entity: str) -> None:
    """Return all movements that are set aside to their ledgers.  Hold the pipeline's lock.

    Those whose carry is gone, as with a deleted record, are dropped.
    """
    prefix, work = f"{SET_ASIDE}{entity}/", Work(store)
    by_key: dict[str, dict[str, list[_Movement]]] = defaultdict(dict)
    for carry, (key, since, step) in store.rows.items(prefix):
        by_key[present_key(work, entity, key, since)][carry] = [_Movement(*each) for each in step]
    for key, steps in by_key.items():
        for ledger in _ledgers(store, entity, key):
            amounts = {each.id: each.amount for each in _movements(ledger)}
            for carry in sorted(steps.keys() & amounts.keys()):
                with store.bucket.batch():
                    for each in steps.pop(carry):  # one that was posted again meanwhile has its new amount
                        ledger.post(each.id, amounts.get(each.id, each.amount), at=each.at)
                    ledger.post(carry, 0, at=VOID)
                    store.rows.delete(prefix + carry)
                    require_current_term()
            ledger.fold(VOID, keep=0)
        store.rows.delete_all(prefix + carry for carry in steps)


@contextmanager
def shortened(store: state.State, parts: list[Part], renames: Mapping[str, str]) -> Iterator[None]:
    """Leave about STEP movements in the ledgers that `parts` delete, so that the block can write them in one batch.

    `renames` has the old names of records, by their new ones.
    """
    records = [(part.entity, part.keys[0]) for part in parts if part.delete]
    entities = sorted({entity for entity, _ in records})
    for entity in entities:  # after an interruption, or an id could be set aside twice
        put_back(store, entity)
    ledgers = [(entity, key, ledger) for entity, key in records for ledger in _ledgers(store, entity, key)]
    try:
        for entity, key, ledger in ledgers:
            _set_aside(store, entity, key, ledger, STEP // len(ledgers))
        for part in (each for each in parts if each.ledgers):
            if old := renames.get(f"{part.entity}:{part.keys[0]}"):
                part.ledgers = {field: store.bucket.map(old).ledger(field).entries for field in part.ledgers}
        yield
    finally:
        for entity in entities:
            put_back(store, entity)
