"""Ranked register, in which the value with the greatest rank wins, and three variants of it.

    rankedregister   the caller gives the rank; a write with the rank of the present value replaces it
    maxregister      the value is its own rank
    minregister      the value is its own rank, and the least wins
    fwwregister      the rank is the time of the write, and the earliest wins

The state is one multi-value row, so there is no join of its own: a write replaces the values that it has seen only if
it beats them, concurrent values stay side by side, and reading picks the winner. Concurrent values of equal rank are
ordered by their canonical bytes. A payload is [rank, value], or the value alone where it is its own rank.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

from crdtsync.datatypes import expiry
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import InvalidValue, ValueTooLarge
from crdtsync.kernels import VALUES, remove_place, row_payloads
from crdtsync.rows import times, values
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import ARGUMENTS, VALUE, Txn, Verb, arguments_of, put_value

TAIL = bytes([VALUES])
PAIR = b"\x92"  # MessagePack: a list of two
RANK_BYTES_MAX = 1024
# Ranks of different kinds meet only through concurrent writes; then the later kind in this table is the greater.
KINDS: dict[type, int] = {
    bool: 0, int: 0, float: 0, Decimal: 0, str: 1, bytes: 2, timedelta: 3, date: 4, time: 5, datetime: 7, tuple: 9,
    list: 9,
}  # fmt: skip


def order_of(rank: Any) -> tuple[int, Any]:
    """Return a sort key under which all ranks are comparable. Raises InvalidValue for an unordered type."""
    kind = KINDS.get(type(rank))
    if kind is None:
        raise InvalidValue(
            f"A value of type {type(rank).__name__} has no order, so it cannot be a rank.",
            hint="Use a number, str, bytes, date, time, datetime, timedelta, or a tuple of those.",
        )
    if kind == KINDS[tuple]:
        return kind, list(map(order_of, rank))
    return kind + (type(rank) in (time, datetime) and rank.tzinfo is not None), rank


def _comparable(one: tuple[int, Any], other: tuple[int, Any]) -> bool:
    """Return whether two results of `order_of` have the same kinds."""
    return one[0] == other[0] and (one[0] != KINDS[tuple] or all(map(_comparable, one[1], other[1])))


class Ranked:
    """One variant of the ranked register."""

    def __init__(self, name: str, code: bytes, *, least: bool, paired: bool) -> None:
        """Define a variant. With `least`, the lowest rank wins. With `paired`, a payload is [rank, value]."""
        self._least, self._paired = least, paired
        run = self._set_alone if not paired else self._set_first if least else self._set_ranked
        self.set = Verb(f"{name}.set", run, ARGUMENTS if paired else VALUE)
        self.clear = Verb(f"{name}.clear", remove_place, writes=False)
        load = Verb(f"{name}.load", self._load, VALUE)
        views = {"rank": self._rank, "dump": self._dump}
        self.set_with_ttl = Verb(f"{name}.set_with_ttl", self._set_with_ttl, ARGUMENTS)
        verbs = self.set, self.set_with_ttl, self.clear, load
        self.type = TypeInfo(
            name, code, verbs, self._value, self._value, "ranked", views=views, load=load, check=self._check
        )

    # -- writing

    def _set_alone(self, txn: Txn, place: Place, payload: bytes) -> bool:
        return self._offer(txn, place, values.load(payload), payload)

    def _set_ranked(self, txn: Txn, place: Place, arguments: list[bytes]) -> bool:
        _, rank = arguments_of(arguments, "value", "rank")
        if len(arguments[1]) > RANK_BYTES_MAX:
            raise ValueTooLarge(f"A rank takes {len(arguments[1]):,} bytes encoded; the bound is {RANK_BYTES_MAX:,}.")
        return self._offer(txn, place, rank, PAIR + arguments[1] + arguments[0])

    def _set_first(self, txn: Txn, place: Place, arguments: list[bytes]) -> bool:
        _, at = arguments_of(arguments, "value", "at")
        if at is None and self._winner(txn.get(place.prefix + TAIL)) is not None:
            return False  # the stored value was written first, regardless of clock skew
        rank = times.datetime_of(txn.now_us() if at is None else times.instant_us(at))
        return self._offer(txn, place, rank, PAIR + values.encode(rank) + arguments[0])

    def _set_with_ttl(self, txn: Txn, place: Place, arguments: list[bytes]) -> None:
        """Run `set` with a time to live in seconds as last argument. A losing write leaves the deadline unchanged."""
        arguments_of(arguments, *(("value", "rank or time") if self._paired else ("value",)), "ttl")
        if self.set.run(txn, place, arguments[:2] if self._paired else arguments[0]):
            expiry.expire(txn, place, arguments[-1])

    def _offer(self, txn: Txn, place: Place, rank: Any, payload: bytes) -> bool:
        """Write a payload unless the stored one beats it. Returns whether `payload` is now the winner."""
        order, rowkey = order_of(rank), place.prefix + TAIL
        winner = self._winner(txn.get(rowkey))
        if winner is not None:
            present = self._entry(winner)[0]
            present_order = order_of(present)
            if not _comparable(order, present_order):
                raise InvalidValue(
                    f"The {self.type.name} {place.name!r} holds {present!r:.60}; {rank!r:.60} does not compare to it.",
                    hint="Use ranks of one kind, or clear the register first.",
                )
            if order == present_order:
                wins = self._paired and not self._least and payload != winner
            else:
                wins = (order < present_order) == self._least
            if not wins:
                return payload == winner
        put_value(txn, rowkey, payload)
        return True

    def _load(self, txn: Txn, place: Place, payload: bytes) -> None:
        entries = values.load(payload)
        names = {"value", "rank"} if self._paired else {"value"}
        if type(entries) is not list or any(type(entry) is not dict or entry.keys() != names for entry in entries):
            raise InvalidValue(f"The state of a {self.type.name} is a list of dicts of {sorted(names)}.", hint="")
        for entry in entries:
            value = values.encode(entry["value"], 64, len(payload))
            self.set.run(txn, place, [value, values.encode(entry["rank"])] if self._paired else value)

    # -- reading

    def _entry(self, payload: bytes) -> tuple[Any, Any]:
        """Decode a payload to (rank, value)."""
        stored = values.load(payload)
        return (stored[0], stored[1]) if self._paired else (stored, stored)

    def _winner(self, image: bytes | None) -> bytes | None:
        payloads = [] if image is None else row_payloads(image)
        if len(payloads) < 2:
            return payloads[0] if payloads else None
        best = min if self._least else max
        return best(payloads, key=lambda payload: (order_of(self._entry(payload)[0]), payload))

    def _read(self, rows: Sequence[Row]) -> tuple[Any, Any]:
        winner = self._winner(rows[0][1] if rows else None)
        return (None, None) if winner is None else self._entry(winner)

    def _rank(self, rows: Sequence[Row], skip: int) -> Any:
        return self._read(rows)[0]

    def _value(self, rows: Sequence[Row], skip: int) -> Any:
        return self._read(rows)[1]

    def _dump(self, rows: Sequence[Row], skip: int) -> list[dict[str, Any]]:
        rank, value = self._read(rows)
        return [] if rank is None else [{"value": value, "rank": rank} if self._paired else {"value": value}]

    def _check(self, tail: bytes, payloads: list[Any]) -> None:
        if tail != TAIL or (self._paired and any(type(pair) is not list or len(pair) != 2 for pair in payloads)):
            raise ValueError(f"malformed {self.type.name} row")
        for payload in payloads:
            order_of(payload[0] if self._paired else payload)


RANKED = Ranked("rankedregister", b"R", least=False, paired=True)
MAX = Ranked("maxregister", b"X", least=False, paired=False)
MIN = Ranked("minregister", b"N", least=True, paired=False)
FWW = Ranked("fwwregister", b"F", least=True, paired=True)
