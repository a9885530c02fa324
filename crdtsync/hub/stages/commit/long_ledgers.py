"""Deletes records with their ledgers, or moves those to other keys, at any length and while programs post to them.

The batch that deletes a map copies its ledgers' entries.  It reads them under the store's lock, so no post falls
between the two.  If that batch is too large, the ledgers are shortened first.

The older movements of a record are *set aside* in rows of the hub's state.  For each row the ledger gets one movement
with their sum, its *carry*, which moves with the record.  Afterwards each row is put back into the ledger that has its
carry.  Each step is one batch that keeps the level and every id, so a restart can finish from any of them.  No step
overwrites a post, since `revise_movement` yields to posts.  A post finds a movement that is set aside through its
carry, so `datatypes/ledger.py` reads these rows too.

The movements must not go ahead of the record.  After a crash, they would pass for late posts to the new key, and be
forwarded to the record that had it last.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.codec import MICROSECOND
from crdtsync.hub.kit.terms import require_current_term
from crdtsync.hub.records.departures import last_departure, present_key
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.commit.rows import Part
from crdtsync.hub.stages.merge.ledgers import add_entries
from crdtsync.hub.store import state

if TYPE_CHECKING:
    from crdtsync import Ledger

# + entity/unique id: [key, its last departure, a `_Step`].  The row's name is the id of its carry.
SET_ASIDE = state.ROOT + "set-aside/"  # as in rows/hub_keys.py, which the hub may not import
MARK = SET_ASIDE  # the id of a movement of 0, which tells posts that the ledger has carries
EPOCH = datetime.fromtimestamp(0, UTC)
STEP = 1000  # movements in one batch

_Entry = dict[str, Any]  # of `Ledger.entries`
_Movement = tuple[int, datetime]  # its amount and time
_Step = dict[str, tuple[int, int]]  # the movements behind one carry by id, with their times in microseconds


def copy_entries(store: state.State, parts: list[Part]) -> None:
    """Give the entries of the ledgers that `parts` delete to their destinations.  Call it under the store's lock."""
    for part in parts:
        for old, new in _moves(store, [part]):
            add_entries(new, old.entries if part.is_renamed else _without_repeats(store, old.entries, new))


def _without_repeats(store: state.State, late: list[_Entry], new: Ledger) -> list[_Entry]:
    """A retry under a former key has got the present time there, so it would count again after a stock-take."""
    known = _movements(new.entries) if late else {}
    for carry in [id for id in known if id.startswith(SET_ASIDE)]:  # after an interruption
        known = _carried(store.rows.get(carry, [{}])[-1]) | known
    again = ((id, movement, known[id]) for id, movement in _movements(late).items() if id in known)
    repeats = {id for id, (amount, at), (first_amount, first_at) in again if amount == first_amount and at >= first_at}
    return [each for each in late if each.get("id") not in repeats]


def _moves(store: state.State, parts: list[Part]) -> Iterator[tuple[Ledger, Ledger]]:
    for part in parts:
        for field, to in part.ledgers_to.items():
            old, new = store.bucket.map(f"{part.entity}:{part.keys[0]}"), store.bucket.map(to.record)
            yield old.ledger(field), new.ledger(to.field)


@contextmanager
def shortened(store: state.State, parts: list[Part]) -> Iterator[None]:
    """Within the block, the ledgers that `parts` delete have about STEP movements."""
    deleting = [part for part in parts if part.delete]
    records = [(part.entity, part.keys[0]) for part in deleting if part.is_renamed or not part.ledgers_to]
    entities = sorted({entity for entity, _ in records})
    for entity in entities:  # after an interruption, or an id could be set aside twice
        put_back(store, entity)
    for old, new in _moves(store, [part for part in deleting if not part.is_renamed]):
        _pass_on(store, old, new)
    ledgers = [(entity, key, ledger) for entity, key in records for ledger in _ledgers(store, entity, key)]
    try:
        for entity, key, ledger in ledgers:
            _set_aside(store, entity, key, ledger, STEP // len(ledgers))
        yield
    finally:
        for entity in entities:
            put_back(store, entity)


def _pass_on(store: state.State, old: Ledger, new: Ledger) -> None:
    """Move late posts from a former key.  They can have no carry, since `new` may have some of their ids already."""
    for some in chunks(old.entries, STEP):
        with store.bucket.batch():
            add_entries(new, _without_repeats(store, some, new))
            for id, movement in _movements(some).items():
                store.bucket.revise_movement(old, id, movement, None)
            require_current_term()


def _movements(entries: list[_Entry]) -> dict[str, _Movement]:
    return {each["id"]: (each["amount"], each["at"]) for each in entries if "id" in each}


def _carried(step: _Step) -> dict[str, _Movement]:
    return {id: (amount, EPOCH + at * MICROSECOND) for id, (amount, at) in step.items()}


def _ledgers(store: state.State, entity: str, key: str) -> list[Ledger]:
    stored = store.bucket.map(f"{entity}:{key}")
    return [ledger for field in stored if (ledger := stored.ledger(field)).exists]


def _set_aside(store: state.State, entity: str, key: str, ledger: Ledger, kept: int) -> None:
    """Leave the latest `kept` movements, and those of the future, which a count may yet give another time."""
    since, now, counted = last_departure(Work(store), entity, key), store.clock.time(), ledger.counted_at
    movements = _movements(ledger.entries)
    past = sorted((at, id) for id, (_, at) in movements.items() if at.timestamp() <= now)
    for some in chunks(past[: max(len(past) - kept, 0)], STEP):
        carry, leaving = f"{SET_ASIDE}{entity}/{store.clock.unique_id()}", {id: movements[id] for _, id in some}
        step: _Step = {id: (amount, (at - EPOCH) // MICROSECOND) for id, (amount, at) in leaving.items()}
        total = sum(amount for amount, at in leaving.values() if counted is None or at > counted)
        with store.bucket.batch():
            store.rows.put(carry, [key, since, step])
            ledger.post(carry, total, at=some[-1][0])
            ledger.post(MARK, 0, at=some[-1][0])  # no fold removes it and spares a carry
            for id, movement in leaving.items():
                store.bucket.revise_movement(ledger, id, movement, None)
            require_current_term()


def put_back(store: state.State, entity: str) -> None:
    """Return all movements that are set aside to their ledgers.  Hold the pipeline's lock.

    Those whose carry is gone, as with a deleted record, are dropped.
    """
    prefix, work = f"{SET_ASIDE}{entity}/", Work(store)
    by_key: dict[str, dict[str, _Step]] = defaultdict(dict)
    for name, (key, since, step) in store.rows.items(prefix):
        by_key[present_key(work, entity, key, since)][prefix + name] = step
    for key, steps in by_key.items():
        for ledger in _ledgers(store, entity, key):
            _replace_carries(store, ledger, steps)
        store.rows.delete_all(steps)


def _replace_carries(store: state.State, ledger: Ledger, steps: dict[str, _Step]) -> None:
    present = _movements(ledger.entries)
    for carry in filter(present.__contains__, steps):
        with store.bucket.batch():
            for id, movement in _carried(steps[carry]).items():
                store.bucket.revise_movement(ledger, id, None, movement)
            store.bucket.revise_movement(ledger, carry, present[carry], None)
            require_current_term()
    if MARK in present:
        with store.bucket.batch():
            store.bucket.revise_movement(ledger, MARK, present[MARK], None)
            require_current_term()
