"""Model-based tests of every data type on random histories.

A replica's value must be a function of the operations that it has seen and of their causal pasts. The reference
computes it from plain sets and sums, without rows. This must hold with deletes, with states that arrive late or twice,
and while tombstones are garbage-collected.

The algebraic laws are tested too: merging is commutative, associative and idempotent, an operation only grows the
state, and an operation that changes nothing creates no event.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import pytest

from crdtsync.datatypes import flag, gcounter, gset, lwwregister, map, mvregister, orset, pncounter
from crdtsync.datatypes.registry import DELETE, TYPES, VERBS
from crdtsync.errors import Insufficient
from crdtsync.kernels import LATEST, row_kind, row_latest
from crdtsync.rows import keys, values
from crdtsync.rows.txn import Verb
from tests.datatypes.models import MODELS, Caller, Refused, Slots, Visible
from tests.datatypes.replica import Replica
from tests.laws import seeds
from tests.lengths import first_few

SCHEDULES = seeds(270)
STEPS = 70


class Operation(NamedTuple):
    """One operation in the history, with the operations that its author had seen."""

    number: int
    stamps: dict[bytes, tuple[int, int]]  # of each register it touched: (stamp, actor)
    place: keys.Place
    verb: str
    argument: Any
    seen: frozenset[int]  # numbers of the operations that its author had seen
    slots: Slots  # what it wrote to an extension type: see models.py


class Author:
    """A replica together with the operations that it has seen."""

    def __init__(self, actor: int) -> None:
        self.replica, self.seen = Replica(actor), frozenset[int]()

    def copy(self) -> Author:
        state = copy.copy(self)
        state.replica = self.replica.copy()
        return state

    def merge(self, other: Author) -> None:
        self.replica.merge(other.replica)
        self.seen |= other.seen


# ---- the reference: an object's value, computed from its operations


def covers(later: Operation, earlier: Operation) -> bool:
    """Return whether `later` had seen `earlier` and overwrites or removes it."""
    if earlier.number not in later.seen:
        return False
    prefix = earlier.place.prefix
    if later.verb in ("delete", "map.clear"):
        return prefix.startswith(later.place.prefix)
    if later.verb == "map.remove":
        return prefix.startswith(later.place.field(later.argument))
    if prefix != later.place.prefix:
        return False
    if later.verb in ("orset.discard", "orset.remove"):
        return later.argument in earlier.argument
    return later.verb in (
        "pncounter.reset",
        "orset.clear",
        "flag.disable",
        "lwwregister.clear",
        "mvregister.clear",
    ) or (later.verb in ("mvregister.set", "mvregister.resolve"))


def surviving(history: list[Operation], place: keys.Place) -> list[tuple[Operation, Any]]:
    """Return the writes to an object that have not been removed, each with the remaining part of its argument."""
    left = []
    for op in history:
        if op.place.prefix != place.prefix or not VERBS[op.verb].writes:
            continue
        removers = [later for later in history if covers(later, op)]
        if isinstance(op.argument, list):
            # An element removal removes one element of an update; any other removal removes all of it.
            gone = {later.argument for later in removers if later.verb in ("orset.discard", "orset.remove")}
            if len(gone) < len(removers) and any(
                later.verb not in ("orset.discard", "orset.remove") for later in removers
            ):
                continue
            left.append((op, [element for element in op.argument if element not in gone]))
        elif not removers:
            left.append((op, op.argument))
    return left


def visible(history: list[Operation], place: keys.Place) -> Visible:
    """Return the entries in an extension type's slots that have not been replaced or removed."""
    found: Visible = {}
    for op in history:
        if op.place.prefix == place.prefix and not any(covers(later, op) for later in history):
            after = [later for later in history if later.place.prefix == place.prefix and op.number in later.seen]
            for slot, entry in op.slots.items():
                if entry is not None and not any(slot in later.slots for later in after):
                    found.setdefault(slot, []).append(entry)
    return found


def expected(history: list[Operation], place: keys.Place) -> Any:
    name = TYPES[place.code].name
    if keys.is_extension(place.code):
        return MODELS[name].value(visible(history, place))
    writes = surviving(history, place)
    if name in ("gcounter", "pncounter"):
        return sum(argument for _, argument in writes)
    if name in ("gset", "orset"):
        return {values.load(element) for _, elements in writes for element in elements}
    if name == "flag":
        return bool(writes)
    if name == "mvregister":
        return [values.load(payload) for payload in sorted({payload for _, payload in writes})]
    assert name == "lwwregister", f"{name} has no reference"
    # The write or deletion with the greatest stamp wins, regardless of what its author had seen.
    touching = [op for op in history if place.prefix in op.stamps]
    winner = max(touching, key=lambda op: op.stamps[place.prefix], default=None)
    return values.load(winner.argument) if winner and winner.verb == "lwwregister.set" else None


# ---- random histories ----------------------------------------------------------------------------------------------

M = keys.top("key", map.CODE)
INNER = M.inside("inner", map.CODE)
PLACES = [
    *(
        parent
        for code in TYPES
        if code != map.CODE and not TYPES[code].system
        for parent in (keys.top("key", code), M.inside(TYPES[code].name, code))
    ),
    INNER.inside("n", pncounter.CODE),
    INNER.inside("s", orset.CODE),
    M.inside("", lwwregister.CODE),
]
ELEMENTS = [values.encode(element) for element in ("", "a", 1, b"\0", ("t", None))]
REMOVALS: list[tuple[Verb, keys.Place, Any]] = [
    (map.REMOVE, M, b"orset"),
    (map.REMOVE, M, b"pncounter"),
    (map.REMOVE, M, b"ledger"),
    (map.REMOVE, M, b"inner"),
    (map.CLEAR, M, None),
    (map.CLEAR, INNER, None),
    (DELETE, keys.Place("key", (), b"", b"key\0", ()), None),
    (DELETE, keys.Place("key", (), b"", b"key\0s", ()), None),
]


# Operations that the reference treats as another operation.
SYNONYMS = {
    "gcounter.add_and_get": "gcounter.increment",
    "pncounter.add_and_get": "pncounter.add",
    "lwwregister.assign": "lwwregister.set",
    "lwwregister.compare_and_set": "lwwregister.set",
}
MEMBERS = range(1, 4)


def operation(rng: random.Random, places: Sequence[keys.Place]) -> tuple[Verb, keys.Place, Any]:
    """Pick a random (operation, place, argument). Arguments for extension types are not encoded."""
    if rng.random() < 0.1:
        return rng.choice(REMOVALS)
    place = rng.choice(places)
    info = TYPES[place.code]
    if keys.is_extension(place.code):
        name, argument = rng.choice(list(MODELS[info.name].arguments.items()))
        return VERBS[f"{info.name}.{name}"], place, argument(rng)
    verb = rng.choice(info.verbs)
    arguments: dict[str, Callable[[], Any]] = {
        "gcounter.increment": lambda: rng.choice([1, 2, 10**12]),
        "pncounter.add": lambda: rng.choice([1, -1, 5, -(10**12)]),
        "lwwregister.set": lambda: rng.choice([values.encode(None), *ELEMENTS]),
    }
    if draw := arguments.get(SYNONYMS.get(verb.name, verb.name)):
        return verb, place, [draw(), draw()] if verb is lwwregister.COMPARE_AND_SET else draw()
    if verb.name.endswith("update"):
        return verb, place, rng.sample(ELEMENTS, 2)
    return verb, place, rng.choice(ELEMENTS) if place.code in (b"o", b"s", b"v") else None


def act(author: Author, history: list[Operation], rng: random.Random, places: Sequence[keys.Place] = PLACES) -> None:
    verb, place, argument = operation(rng, places)
    replica = author.replica
    replica.now += rng.choice([0, 0, 1, 500, -500])
    before = (dict(replica.rows), list(replica.events))
    slots: Slots = {}
    if keys.is_extension(place.code):
        slots = act_on_extension(author, history, verb, place, argument)
        assert bool(slots) == (replica.events != before[1]), (verb.name, argument, slots)
    else:
        argument = act_on_core_type(replica, verb, place, argument)
    if replica.events == before[1]:
        assert replica.rows == before[0], "a change without an event"
        return
    number, name = len(history), SYNONYMS.get(verb.name, verb.name)
    history.append(Operation(number, stamps(replica, before[0]), place, name, argument, author.seen, slots))
    author.seen |= {number}


def act_on_core_type(replica: Replica, verb: Verb, place: keys.Place, argument: Any) -> Any:
    """Run an operation on a core type, and return its argument in the form that the reference expects."""
    shown = replica.value(place) if verb.returns else None  # `check` has compared it with the reference
    try:
        result = replica.do(verb, place, argument)
    except KeyError:
        assert verb is orset.REMOVE
        return argument
    if verb is lwwregister.COMPARE_AND_SET:
        assert result is (shown == values.load(argument[0]))
        assert replica.value(place) == (values.load(argument[1]) if result else shown)
        return argument[1]
    if verb.returns:
        assert result == shown + argument
    return [argument] if verb in (gset.ADD, orset.ADD) else argument


def act_on_extension(author: Author, history: list[Operation], verb: Verb, place: keys.Place, argument: Any) -> Slots:
    """Run an operation on an extension type, and return the slots that the model expects it to write."""
    replica, (type_name, _, name) = author.replica, verb.name.partition(".")
    seen = [op for op in history if op.number in author.seen]
    caller = Caller(replica.node, replica.now, len(history))
    try:
        slots = MODELS[type_name].effect(name, argument, visible(seen, place), caller)
    except Refused:
        with pytest.raises(Insufficient):
            replica.call(verb, place, argument)
        return {}
    replica.call(verb, place, argument)
    return slots


def stamps(replica: Replica, before: dict[bytes, bytes]) -> dict[bytes, tuple[int, int]]:
    """Return the stamps of changed registers. The author picks them, so the reference must read them from rows."""
    changed = [(rowkey, image) for rowkey, image in replica.rows.items() if before.get(rowkey) != image]
    return {rowkey: row_latest(image)[:2] for rowkey, image in changed if row_kind(image) == LATEST}


def check(author: Author, history: list[Operation], places: Sequence[keys.Place] = PLACES) -> None:
    seen = [op for op in history if op.number in author.seen]
    for place in places:
        assert author.replica.value(place) == expected(seen, place), (place.prefix, seen)


@pytest.mark.parametrize("seed", first_few(SCHEDULES, 30))
def test_replica_value_matches_the_reference_model(seed: int) -> None:
    rng = random.Random(seed)
    authors = [Author(actor) for actor in MEMBERS]
    history: list[Operation] = []
    sent: list[Author] = []  # old states, which may arrive at any time
    # Use few objects so that operations conflict. Every object is used by some seed.
    places = [PLACES[seed % len(PLACES)], *rng.sample(PLACES, rng.choice([1, 3, 15]))]
    for _ in range(STEPS):
        author = rng.choice(authors)
        if rng.random() < 0.35:
            sent.append(rng.choice(authors).copy())
            author.merge(rng.choice([sent[-1], sent[-1], rng.choice(sent)]))
            author.replica.collect(MEMBERS)
        else:
            act(author, history, rng, places)
        check(author, history, places)
    for author in authors:
        for other in authors:
            author.merge(other)
    shown = []
    for author in authors:
        author.replica.merge(authors[-1].replica)
        check(author, history)
        shown.append(author.replica.value(M))
    assert shown[0] == shown[1] == shown[2]


@pytest.mark.parametrize("seed", range(40))
def test_merging_is_a_join(seed: int) -> None:
    rng = random.Random(seed)
    authors = [Author(actor) for actor in range(1, 4)]
    history: list[Operation] = []
    for _ in range(40):
        author = rng.choice(authors)
        act(author, history, rng)
        if rng.random() < 0.2:
            author.merge(rng.choice(authors))
    a, b, c = (author.replica for author in authors)

    def merged(*replicas: Replica) -> dict[bytes, bytes]:
        result = copy.deepcopy(replicas[0])
        for replica in replicas[1:]:
            result.merge(replica)
        return result.rows

    bc = copy.deepcopy(b)
    bc.merge(c)
    assert merged(a, b) == merged(b, a)
    assert merged(a, b, c) == merged(c, a, b) == merged(a, bc)
    assert merged(a, a) == a.rows
    assert merged(a, b, b, a, b) == merged(a, b)


def test_no_op_creates_no_event() -> None:
    replica = Replica(1)
    no_ops = [
        (orset.DISCARD, orset, ELEMENTS[1]),
        (orset.CLEAR, orset, None),
        (pncounter.RESET, pncounter, None),
        (flag.DISABLE, flag, None),
        (lwwregister.CLEAR, lwwregister, None),
        (mvregister.CLEAR, mvregister, None),
        (map.CLEAR, map, None),
        (map.REMOVE, map, b"x"),
        (DELETE, map, None),
    ]
    for round_ in range(2):
        for verb, module, argument in no_ops:
            replica.do(verb, keys.top("k", module.CODE), argument)
        assert len(replica.events) == round_ * 2
        place = keys.top("k", pncounter.CODE)
        replica.do(pncounter.ADD, place, 3)
        replica.do(pncounter.RESET, place)
        if round_ == 0:
            assert len(replica.events) == 2


def test_resolving_to_the_only_value_creates_no_event() -> None:
    place, one, two = keys.top("k", mvregister.CODE), Replica(1), Replica(2)
    for replica, value in ((one, 1), (two, 2)):
        replica.do(mvregister.SET, place, values.encode(value))
    one.merge(two)
    assert one.value(place) == [1, 2]
    one.do(mvregister.RESOLVE, place, values.encode(2))
    assert one.value(place) == [2]
    events = len(one.events)
    one.do(mvregister.RESOLVE, place, values.encode(2))
    assert len(one.events) == events


def test_equal_concurrent_values_are_deduplicated() -> None:
    place, one, two = keys.top("k", mvregister.CODE), Replica(1), Replica(2)
    for replica in (one, two):
        replica.do(mvregister.SET, place, values.encode("same"))
    one.merge(two)
    assert one.value(place) == ["same"]


def test_field_with_concurrent_types_is_shown_by_type() -> None:
    one, two = Replica(1), Replica(2)
    one.do(pncounter.ADD, M.inside("x", pncounter.CODE), 2)
    two.do(lwwregister.SET, M.inside("x", lwwregister.CODE), values.encode("two"))
    two.do(flag.ENABLE, M.inside("y", flag.CODE))
    one.merge(two)
    assert one.value(M) == {"x": {"lwwregister": "two", "pncounter": 2}, "y": True}


def test_deleted_gset_is_emptied_and_can_be_reused() -> None:
    replica, place = Replica(1), keys.top("k", gset.CODE)
    replica.do(gset.ADD, place, ELEMENTS[1])
    replica.do(DELETE, place)
    assert replica.value(place) == set()
    replica.do(gset.ADD, place, ELEMENTS[1])
    assert replica.value(place) == {"a"}


def test_removing_a_gcounter_field_keeps_concurrent_increments() -> None:
    one, two = Replica(1), Replica(2)
    place = M.inside("hits", gcounter.CODE)
    one.do(gcounter.INCREMENT, place, 5)
    two.merge(one)
    two.do(gcounter.INCREMENT, place, 7)
    one.do(map.REMOVE, M, b"hits")
    assert one.value(M) == {}
    one.merge(two)
    assert one.value(M) == {"hits": 7}, "an increment concurrent with the removal must survive"
