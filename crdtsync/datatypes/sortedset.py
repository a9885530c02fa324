"""Sorted set: members with a score each. A member is bytes, and text stands for its UTF-8.

    tail: VALUES member                         [time, score]; of concurrent values, the later counts
          CELL length member group actor        the increments since, as in a decimal counter

A member is in the set while one of its rows is live. Setting or removing it ends only the values and increments that
its node has seen. So an addition wins over a concurrent removal, and increments add up. The order by score is not
stored; the Redis listener keeps an index for it.

A score that Redis's ZADD has set with NX, GT or LT counts only if that condition also holds against the earlier of the
concurrent values. The condition is a negative offset of the time, because release 0.6.0 accepts no third item.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Sequence
from decimal import Decimal
from enum import IntEnum
from operator import itemgetter
from typing import Any

from msgspec import msgpack

from crdtsync.datatypes.decimalcounter import CELLS, EXACT, SUFFIX_BYTES, add_to_cells, is_suffix, sum_of
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import InvalidValue, ValueTooLarge
from crdtsync.kernels import VALUES, row_dead, row_payloads, rows_live, rows_scores
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import (
    ARGUMENTS,
    SLICE,
    VALUE,
    Txn,
    Verb,
    arguments_of,
    put_value,
    remove_below,
    remove_if_live,
    rows_below,
)  # fmt: skip

NAME = "sortedset"
CODE = b"Z"
SCORES = bytes([VALUES])
LENGTH_BYTES = 2
MEMBER_BYTES_MAX = 48 * 1024  # which leaves room in a row key for the key and its fields
START = msgpack.encode((-(2**63), 0.0))  # the value of a member that an increment has added. Any other one beats it
CONDITION_SPAN = 2**60  # of the times of one condition, in microseconds


class Condition(IntEnum):
    """It says which score a write may replace. Its value is the offset of the write's time, in spans."""

    ALWAYS = 0
    IF_GREATER = -1
    IF_LESS = -2
    IF_ABSENT = -3


# -- rows. `prefix` is that of the set


def cells_prefix(prefix: bytes, member: bytes) -> bytes:
    return prefix + CELLS + len(member).to_bytes(LENGTH_BYTES, "big") + member


def member_in(rowkey: bytes, skip: int) -> bytes:
    """Return the member that a row belongs to. `skip` is the length of the set's prefix."""
    return rowkey[skip + 1 :] if rowkey[skip] == VALUES else rowkey[skip + 1 + LENGTH_BYTES : -SUFFIX_BYTES]


def score_of(image: bytes | None, cells: Sequence[Row] = ()) -> float | None:
    """Return a member's score, given its row of values and its live cells. Returns None if it is absent."""
    if cells:
        return float(_exact_score(image, cells))
    payloads = () if image is None else row_payloads(image)
    if len(payloads) > 1:
        return _concurrent_score(payloads)
    return msgpack.decode(payloads[0])[1] if payloads else None


def _concurrent_score(payloads: Sequence[bytes]) -> float:
    """Return the score that concurrent writes leave when they are applied in the order of their times."""
    writes = sorted(_write_of(payload) for payload in payloads if payload != START)
    result: float = writes[0][1] if writes else 0.0
    for _, score, condition in writes[1:]:
        if condition == Condition.IF_GREATER:
            result = max(result, score)
        elif condition == Condition.IF_LESS:
            result = min(result, score)
        elif condition != Condition.IF_ABSENT:
            result = score
    return result


def _write_of(payload: bytes) -> tuple[int, float, int]:
    """Return the time, the score and the condition of a write. A wrong clock can give a time before 1970."""
    time, score = msgpack.decode(payload)
    condition = min(0, (time + CONDITION_SPAN // 2) // CONDITION_SPAN)
    return time - condition * CONDITION_SPAN, score, condition


def _exact_score(image: bytes | None, cells: Sequence[Row]) -> Decimal:
    return EXACT.add(Decimal(repr(score_of(image) or 0)), sum_of(cells))


def check_member(member: bytes) -> bytes:
    if len(member) > MEMBER_BYTES_MAX:
        message = f"A member of a sorted set has {len(member):,} bytes; the limit is {MEMBER_BYTES_MAX:,}."
        raise ValueTooLarge(message, hint="Keep large values under keys of their own, and their names in the set.")
    return member


def put_score(txn: Txn, prefix: bytes, member: bytes, score: float, condition: Condition = Condition.ALWAYS) -> None:
    """Write a member's score. The caller has checked the condition on this node, and removes the member's cells."""
    time = txn.now_us() + condition * CONDITION_SPAN
    put_value(txn, prefix + SCORES + member, msgpack.encode((time, score + 0.0)))  # the sum turns -0 into 0


def add_to_score(txn: Txn, prefix: bytes, member: bytes, step: float) -> None:
    """Increment a score, with the rounding of floats. Raises InvalidValue if infinities of both signs meet."""
    rowkey, counter = prefix + SCORES + member, cells_prefix(prefix, member)
    image = txn.get(rowkey)
    before = _exact_score(image, list(rows_below(txn, counter)))
    if math.isinf(after := _score(float(before) + step)):
        remove_below(txn, counter)
        put_score(txn, prefix, member, after)
        return
    if image is None or row_dead(image):  # so that a scan of the values meets the member
        put_value(txn, rowkey, START)
    add_to_cells(txn, counter, EXACT.subtract(Decimal(repr(after)), before))


# -- operations


def _member(member: Any) -> bytes:
    if type(member) not in (str, bytes):
        raise InvalidValue(f"A member of a sorted set is of type {type(member).__name__}.", hint="Use a str or bytes.")
    return check_member(member.encode() if type(member) is str else member)


def _score(score: Any) -> float:
    if type(score) not in (int, float, Decimal) or math.isnan(number := float(Decimal(score))):
        raise InvalidValue("The score of a sorted set's member must be a number.", hint="")
    return number


def _set(txn: Txn, place: Place, member: Any, score: Any) -> None:
    put_score(txn, place.prefix, _member(member), _score(score))
    remove_below(txn, cells_prefix(place.prefix, _member(member)))


def add(txn: Txn, place: Place, arguments: list[bytes]) -> None:
    """Add a member, or replace its score."""
    _set(txn, place, *arguments_of(arguments, "member", "score"))


def increment(txn: Txn, place: Place, arguments: list[bytes]) -> None:
    """Add to a member's score. That of an absent member starts at 0."""
    member, step = arguments_of(arguments, "member", "step")
    add_to_score(txn, place.prefix, _member(member), _score(step))


def discard(txn: Txn, place: Place, payload: bytes) -> None:
    """Remove a member if it is there."""
    member = _member(values.load(payload))
    remove_if_live(txn, place.prefix + SCORES + member)
    remove_below(txn, cells_prefix(place.prefix, member))


def load(txn: Txn, place: Place, payload: bytes) -> None:
    """Add the members of a dump."""
    entries = values.load(payload)
    if type(entries) is not list or any(type(entry) is not list or len(entry) != 2 for entry in entries):
        raise InvalidValue(f"The state of a {NAME} is a list of [member, score].", hint="")
    for member, score in entries:
        _set(txn, place, member, score)


def value(rows: Sequence[Row], skip: int) -> list[list[Any]]:
    """Return [member, score] for each member, the lowest score first. A member is a str if it is UTF-8."""
    scored, cells = bisect_left(rows, True, key=lambda row: row[0][skip] != VALUES), dict[bytes, list[Row]]()
    for row in rows_live(list(rows[scored:])):
        cells.setdefault(member_in(row[0], skip), []).append(row)
    ranked: list[list[Any]] = []
    for first in range(0, scored, SLICE):
        ranked += rows_scores(list(rows[first : min(first + SLICE, scored)]), skip + 1, cells, score_of)
    if cells:  # of members whose row of values has been collected
        ranked += [[values.text_or_bytes(member), score_of(None, increments)] for member, increments in cells.items()]
        ranked.sort(key=lambda entry: _member(entry[0]))
    ranked.sort(key=itemgetter(1))  # members with the same score stay in their order
    return ranked


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer or a file."""
    if tail.startswith(CELLS):
        is_valid = is_suffix(tail[1 + LENGTH_BYTES + int.from_bytes(tail[1 : 1 + LENGTH_BYTES], "big") :])
    else:
        is_valid = tail.startswith(SCORES) and all(map(_is_dated_score, payloads))
    if not is_valid or len(member_in(tail, 0)) > MEMBER_BYTES_MAX:
        raise ValueError(f"malformed {NAME} row")


def _is_dated_score(payload: Any) -> bool:
    is_pair = type(payload) is list and list(map(type, payload)) == [int, float]
    return is_pair and -(2**63) <= payload[0] < 2**63 and not math.isnan(payload[1])


VERBS = (
    ADD := Verb(f"{NAME}.add", add, ARGUMENTS),
    INCREMENT := Verb(f"{NAME}.increment", increment, ARGUMENTS),
    DISCARD := Verb(f"{NAME}.discard", discard, VALUE, writes=False),
    LOAD := Verb(f"{NAME}.load", load, VALUE, bulk=True),
)
TYPE = TypeInfo(NAME, CODE, VERBS, value, value, NAME, views={"dump": value}, load=LOAD, check=check)
