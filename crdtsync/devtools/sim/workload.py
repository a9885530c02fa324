"""The basic workload: the core types, nested maps, resets and deletes, on few keys so that conflicts are common.

It calls the production operations of `crdtsync.datatypes`, and compares each one's effect on the local value with a
plain Python model.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import cache
from itertools import accumulate
from typing import Any, NamedTuple

from crdtsync import kernels
from crdtsync.datatypes import flag, gcounter, gset, lwwregister, map, mvregister, orset, pncounter
from crdtsync.datatypes.registry import TYPES
from crdtsync.devtools.sim.history import Change
from crdtsync.devtools.sim.world import Violation
from crdtsync.rows import values
from crdtsync.rows.keys import Place, top
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import SLICE, Txn, Verb, remove_below

PRODUCT = top("product", map.CODE)
SIZES = PRODUCT.inside("sizes", map.CODE)
VIEWS, VISITS = top("views", gcounter.CODE), PRODUCT.inside("visits", gcounter.CODE)
STOCK, SOLD = top("stock", pncounter.CODE), SIZES.inside("sold", pncounter.CODE)
SEEN, COLOURS = top("seen", gset.CODE), SIZES.inside("colours", gset.CODE)
TAGS, LABELS = top("tags", orset.CODE), PRODUCT.inside("tags", orset.CODE)
OPEN, SHOWN = top("open", flag.CODE), SIZES.inside("", flag.CODE)
PRICE, OWNER = top("price", lwwregister.CODE), top("owner", lwwregister.CODE)
NAME = PRODUCT.inside("name", lwwregister.CODE)
NOTE, SIZE = top("note", mvregister.CODE), SIZES.inside("size", mvregister.CODE)
SHELVES = tuple(top(f"shelf-{number}", pncounter.CODE) for number in range(3))
ELEMENTS = ("a", "b", "c", 1, 1.0, True)


class Operation(NamedTuple):
    """One client operation."""

    verb: str
    place: Place
    argument: Any
    run: Callable[[Txn, Place, Any], None]
    plain: Verb | None = None  # set if the operation may take the fast path
    self_checking: bool = False  # `run` compares its outcome with a model: see models.py

    def __str__(self) -> str:
        return f"{'/'.join((self.place.name, *self.place.fields))}.{self.verb}({self.argument!r})"


class Choice(NamedTuple):
    """An operation to draw: its weight, the places that it may write, and a generator of arguments."""

    weight: float
    verb: Verb
    places: tuple[Place, ...]
    argument: Callable[[random.Random], Any]


def _nothing(rng: random.Random) -> None:
    return None


def _element(rng: random.Random) -> bytes:
    return values.encode(rng.choice(ELEMENTS))


def _value(rng: random.Random) -> bytes:
    return values.encode(rng.choice((None, 1, "x", {"amount": "25.00"}, rng.randrange(1000))))


CHOICES = (
    Choice(8, gcounter.INCREMENT, (VIEWS, VISITS), lambda rng: rng.randint(1, 5)),
    Choice(10, pncounter.ADD, (STOCK, SOLD), lambda rng: rng.choice((1, 2, 12, -1, -3))),
    Choice(4, pncounter.RESET, (STOCK, SOLD), _nothing),
    Choice(5, gset.ADD, (SEEN, COLOURS), _element),
    Choice(14, orset.ADD, (TAGS, LABELS), _element),
    Choice(12, orset.DISCARD, (TAGS, LABELS), _element),
    Choice(1, orset.CLEAR, (TAGS, LABELS), _nothing),
    Choice(5, flag.ENABLE, (OPEN, SHOWN), _nothing),
    Choice(5, flag.DISABLE, (OPEN, SHOWN), _nothing),
    Choice(14, lwwregister.SET, (PRICE, OWNER, NAME), _value),
    Choice(5, lwwregister.CLEAR, (PRICE, OWNER, NAME), _nothing),
    Choice(7, mvregister.SET, (NOTE, SIZE), _value),
    Choice(3, mvregister.RESOLVE, (NOTE, SIZE), _value),
    Choice(3, mvregister.CLEAR, (NOTE, SIZE), _nothing),
    Choice(2, map.REMOVE, (PRODUCT,), lambda rng: rng.choice((b"visits", b"tags", b"name", b"sizes"))),
    Choice(1, map.REMOVE, (SIZES,), lambda rng: rng.choice((b"sold", b"", b"size", b"colours"))),
    Choice(1, map.CLEAR, (PRODUCT, SIZES), _nothing),
)
WEIGHTS = list(accumulate(choice.weight for choice in CHOICES))
COUNTING = (
    Choice(4, gcounter.INCREMENT, (VIEWS, VISITS), lambda rng: rng.randint(1, 5)),
    Choice(20, pncounter.ADD, (STOCK, SOLD, *SHELVES), lambda rng: rng.choice((1, 2, 12, -1, -3))),
    Choice(3, pncounter.RESET, (STOCK, SOLD, *SHELVES), _nothing),
    Choice(0.3, map.REMOVE, (PRODUCT,), lambda rng: rng.choice((b"visits", b"sizes"))),
)
COUNTING_WEIGHTS = list(accumulate(choice.weight for choice in COUNTING))
DELETE_SHARE = 0.01
COLD_KEYS = 200  # number of rarely written keys of each kind


@cache
def cold(place: Place, number: int) -> Place:
    """Return the same object under one of the rarely written keys."""
    found = top(f"{place.name}-{number}", map.CODE if place.fields else place.code)
    for depth, field in enumerate(place.fields, 1):
        found = found.inside(field, map.CODE if depth < len(place.fields) else place.code)
    return found


def _delete_key(txn: Txn, place: Place, nothing: None) -> None:
    remove_below(txn, place.name.encode() + b"\0")


def choose(rng: random.Random, cold_share: float = 0.0, counting: float = 0.0) -> Operation:
    """Draw an operation on one of the few hot keys or, with probability `cold_share`, on a cold one.

    With probability `counting` it is an operation on counters.
    """
    choices, weights = (COUNTING, COUNTING_WEIGHTS) if counting and rng.random() < counting else (CHOICES, WEIGHTS)
    choice = rng.choices(choices, cum_weights=weights)[0]
    place = rng.choice(choice.places)
    if cold_share and rng.random() < cold_share:
        place = cold(place, rng.randrange(COLD_KEYS))
    if rng.random() < DELETE_SHARE:
        return Operation("delete", place, None, _delete_key)
    return Operation(choice.verb.name, place, choice.argument(rng), choice.verb.run, choice.verb)


def count_or_reset(rng: random.Random) -> Operation:
    """Draw an update or, equally often, a reset of one of the hot counters."""
    verb, argument = rng.choice(((pncounter.ADD, rng.randint(1, 99)), (pncounter.RESET, None)))
    return Operation(verb.name, rng.choice((STOCK, SOLD, *SHELVES)), argument, verb.run, verb)


LAST = Operation("increment", VIEWS, 1, gcounter.INCREMENT.run)  # the final write that every member must accept


class RecordingTxn:
    """A transaction wrapper that records every row written, with the row that it replaced."""

    def __init__(self, txn: Txn, changes: list[Change]) -> None:
        self.txn, self.changes, self.is_edge = txn, changes, txn.is_edge
        self.get, self.scan, self.next_event, self.stamp = txn.get, txn.scan, txn.next_event, txn.stamp
        self.remove_later = txn.remove_later
        self.node, self.now_us, self.sync_before_publishing = txn.node, txn.now_us, txn.sync_before_publishing

    def __getattr__(self, name: str) -> Any:
        return getattr(self.txn, name)

    def put(self, rowkey: bytes, image: bytes) -> None:
        self.changes.append((rowkey, self.txn.get(rowkey), image))
        self.txn.put(rowkey, image)


def perform(txn: Txn, operations: list[Operation], changes: list[Change], check_model: bool) -> None:
    """Run the operations in one transaction, appending to `changes`. `check_model` compares each with its model."""
    recording = RecordingTxn(txn, changes)
    for operation in operations:
        if operation.self_checking or not check_model:
            operation.run(recording, operation.place, operation.argument)
            continue
        before = value_of(recording, operation.place)
        operation.run(recording, operation.place, operation.argument)
        found, expected = value_of(recording, operation.place), _expected(operation, before)
        if found != expected:
            raise Violation(f"operation: {operation} should turn {before!r} into {expected!r}, not {found!r}")


def value_of(txn: Txn, place: Place) -> Any:
    """Return an object's value: sets and MV registers as canonical bytes (1 == True), maps as live rows by field."""
    rows: list[Row] = txn.scan(place.prefix, b"", SLICE)
    skip = len(place.prefix)
    if place.code in (gset.CODE, orset.CODE):
        return gset.members(rows, skip)
    if place.code == mvregister.CODE:
        return [payload for _, image in rows for payload in kernels.row_payloads(image)]
    if place.code == map.CODE:
        live = [row for row in rows if not kernels.row_dead(row[1])]
        return {field: below for field, below, _ in map.by_field(live, skip)}
    return TYPES[place.code].value(rows, skip)


def _expected(operation: Operation, before: Any) -> Any:
    """Return the value that an operation should produce from the value `before`."""
    argument, verb = operation.argument, operation.verb.rpartition(".")[2]
    code = operation.place.code
    if code == map.CODE:
        return {field: rows for field, rows in before.items() if verb == "remove" and field != argument}
    if code in (gcounter.CODE, pncounter.CODE):
        return before + argument if verb in ("increment", "add") else 0
    if code in (gset.CODE, orset.CODE):
        others = [element for element in before if element != argument]
        return sorted([*others, argument]) if verb == "add" else others if verb == "discard" else []
    if code == flag.CODE:
        return verb == "enable"
    if code == mvregister.CODE:
        return [argument] if verb in ("set", "resolve") else []
    return values.load(argument) if verb == "set" else None
