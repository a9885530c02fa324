"""Decimal counter: an exact sum of fractions, which therefore does not depend on the order of its cells.

An amount is split into groups of nine decimal digits, and each group is added to a PN-counter of its own:

    tail: CELL group actor      the cell counts units of 10 ^ (9 * (group - 40))

So resets and folds work as for any counter, and an actor's cell has room for nine billion steps.
"""

from __future__ import annotations

from collections.abc import Iterable
from decimal import Context, Decimal
from typing import Any

from crdtsync.datatypes.escrow import ACTOR_BYTES
from crdtsync.datatypes.gcounter import overflow
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import InvalidValue
from crdtsync.kernels import CELL, cell_add, row_cell_value, row_dead
from crdtsync.rows import values
from crdtsync.rows.keys import Place, place_of
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import VALUE, Txn, Verb

NAME = "decimalcounter"
CODE = b"D"
CELLS = bytes([CELL])
GROUP_DIGITS, UNITS_GROUP = 9, 40
DIGITS_MAX = GROUP_DIGITS * UNITS_GROUP  # on each side of the point, which is enough for any float
SUFFIX_BYTES = 1 + ACTOR_BYTES  # of a cell's row key: its group and its actor
EXACT = Context(prec=3 * DIGITS_MAX, traps=[])  # no sum of amounts is rounded in it


def amount_of(number: Any) -> Decimal:
    """Return an int, a float or a Decimal as an amount. A float counts as it is printed. Raises InvalidValue."""
    if type(number) in (int, float, Decimal):
        amount = Decimal(str(number))
        if amount.is_finite() and int(amount.as_tuple().exponent) >= -DIGITS_MAX and amount.adjusted() < DIGITS_MAX:
            return amount
    raise InvalidValue(f"An amount must be a number of up to {DIGITS_MAX} digits on each side of the point.", hint="")


def add_to_cells(txn: Txn, prefix: bytes, amount: Decimal) -> None:
    """Add to this actor's cells under a prefix. An amount of 0 writes a cell too. Raises CounterOverflow."""
    lowest = int(amount.as_tuple().exponent) // GROUP_DIGITS
    rest, group = abs(int(amount.scaleb(-GROUP_DIGITS * lowest, EXACT))), UNITS_GROUP + lowest
    if not rest:
        _add_to_cell(txn, prefix + bytes([UNITS_GROUP]), 0)
    while rest:
        rest, units = divmod(rest, 10**GROUP_DIGITS)
        if units:
            _add_to_cell(txn, prefix + bytes([group]), -units if amount < 0 else units)
        group += 1


def _add_to_cell(txn: Txn, counter: bytes, units: int) -> None:
    actor, seq = txn.next_event()
    rowkey = counter + actor.to_bytes(ACTOR_BYTES, "big")
    try:
        image = cell_add(txn.get(rowkey), actor, seq, max(units, 0), max(-units, 0))
    except OverflowError:
        raise overflow(place_of(rowkey)) from None
    txn.put(rowkey, image)


def sum_of(cells: Iterable[Row]) -> Decimal:
    """Return the sum of cells, with no zeros at the end of its fraction."""
    total = Decimal(0)
    for rowkey, image in cells:
        exponent = GROUP_DIGITS * (rowkey[-SUFFIX_BYTES] - UNITS_GROUP)
        total = EXACT.add(total, EXACT.scaleb(row_cell_value(image), exponent))
    return EXACT.add(total.normalize(EXACT), 0)


def add(txn: Txn, place: Place, payload: bytes) -> None:
    """Add an amount, which may be negative. Raises InvalidValue or CounterOverflow."""
    add_to_cells(txn, place.prefix + CELLS, amount_of(values.load(payload)))


def load(txn: Txn, place: Place, payload: bytes) -> None:
    """Add the amounts of a dump."""
    if type(entries := values.load(payload)) is not list:
        raise InvalidValue(f"The state of a {NAME} is a list of amounts.", hint="")
    for entry in entries:
        add_to_cells(txn, place.prefix + CELLS, amount_of(entry))


def value(rows: Iterable[Row], skip: int) -> Decimal:
    return sum_of(rows)


def dump(rows: Iterable[Row], skip: int) -> list[Decimal]:
    live = [row for row in rows if not row_dead(row[1])]
    return [sum_of(live)] if live else []


def is_suffix(suffix: bytes) -> bool:
    """Return whether these bytes are a valid group and an actor."""
    return len(suffix) == SUFFIX_BYTES and suffix[0] < 2 * UNITS_GROUP


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer or a file."""
    if not (tail.startswith(CELLS) and is_suffix(tail[1:])):
        raise ValueError(f"malformed {NAME} row")


VERBS = (ADD := Verb(f"{NAME}.add", add, VALUE), LOAD := Verb(f"{NAME}.load", load, VALUE, bulk=True))
TYPE = TypeInfo(NAME, CODE, VERBS, value, value, NAME, views={"dump": dump}, load=LOAD, check=check)
