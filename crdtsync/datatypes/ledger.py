"""Ledger: a level made of the latest count plus all movements after it.

A movement is a multi-value row under its id, so an id counts once wherever and however often it is posted. Posting it
again with another amount or time revises it. Of concurrent versions the most often revised wins, then the earliest.
A count is a level at a time; the latest count supersedes the movements up to and including its time.

    tail                payload
    1 "c"               [time, level]               times are microseconds since 1970
    1 "m" id            [revision, time, amount]

A count that is dated in the future would hide every movement until then. So the next count on a member replaces it,
although it is earlier. A movement that is dated in the future would outlast every count until then, so a count on a
member gives it a new date. An edge node does neither, because its own clock may be the wrong one.

Only a movement's row tells a late movement from a repeated one, so no sum may replace it. A fold removes just the
movements that the count has superseded, and needs no other replica's consent for that. It spares those of the last
`KEEP` seconds, since a retry that has no time is recognised by its id alone.

While the hub renames a long ledger, it keeps the older movements in registers (`hub/stages/commit/long_ledgers.py`).
A post finds them there, so it has its usual effect on every node. The id of each register's *carry*, the movement with
their sum, is the register's key. Its value ends with {id: [amount, time]}. A ledger with carries also has a movement
of 0 whose id is just their prefix, so that a post to any other ledger needs no scan.

`Total` keeps the sum of the movements up to date, so that reading does not scan them.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from crdtsync.datatypes.typeinfo import SummarySource, TypeInfo
from crdtsync.errors import InvalidValue
from crdtsync.kernels import VALUES, MovementSum, movements_between, movements_read, rows_live, rows_remove, values_set
from crdtsync.rows import times, values
from crdtsync.rows.amounts import STEP_MAX
from crdtsync.rows.hub_keys import HUB_SET_ASIDE, hub_row
from crdtsync.rows.keys import Place, check_name
from crdtsync.rows.msgpack_ext import AWARE, unpack
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import (
    ARGUMENTS,
    SLICE,
    VALUE,
    Txn,
    Verb,
    arguments_of,
    put_value,
    rows_below,
    siblings,
    slices_below,
)

NAME = "ledger"
CODE = b"L"
COUNT_TAIL, MOVEMENT_TAIL = bytes([VALUES]) + b"c", bytes([VALUES]) + b"m"
SUM_TAIL = bytes([VALUES]) + b"s"  # never stored: the synthetic row in which `Total` sums up the movements
CARRY_TAIL = MOVEMENT_TAIL + HUB_SET_ASIDE.encode()
YIELDING = -1  # the revision of a movement that the hub has set aside or put back, which loses to every post
NEVER = times.SECONDS_MIN * 1_000_000  # earlier than every valid time
FOREVER = 2**63 - 1  # later than every valid time
FEW = 16  # movements that are quicker to read than to sum up
SKEW_MAX = 60_000_000  # a time that is further ahead of a member's clock comes from a wrong clock
KEEP = 30 * 86_400  # s of movements that a fold spares by default
# The encoding of an aware datetime: the extension's header, the wall-clock time and the offset, in microseconds.
INSTANT, INSTANT_HEAD = struct.Struct(">2sqq"), bytes([0xD8, AWARE])
INSTANTS = range(NEVER + 1, times.SECONDS_MAX * 1_000_000)


class Count(NamedTuple):
    """A level at a time."""

    at: int = NEVER
    level: int = 0


class Movement(NamedTuple):
    """A change of the level at a time."""

    revision: int
    at: int
    amount: int


def _count_of(image: bytes | None) -> Count:
    return Count(*max(siblings(image), default=()))


def _movement_of(image: bytes | None) -> Movement | None:
    versions = siblings(image)
    return _winner(versions) if versions else None


def _between(rows: list[Row], after: int, until: int) -> list[Row]:
    """Return the rows of the movements with after < time <= until."""
    return movements_between(rows, after, until, _movement_of)


def _winner(versions: list[Any]) -> Movement:
    """Return the most often revised of concurrent [revision, time, amount], and of those the earliest."""
    if len(versions) > 1:
        versions = sorted(versions, key=lambda version: (version[0], -version[1], version[2]))
    return Movement(*versions[-1])


def check_id(id: Any) -> bytes:
    """Validate a movement's id and return its UTF-8 bytes. Raises InvalidKey."""
    return check_name(id, "A movement's id")


def check_amount(amount: Any, what: str) -> int:
    """Return `amount` if it is an int that fits in 64 bits. Raises InvalidValue otherwise."""
    if type(amount) is not int or abs(amount) > STEP_MAX:
        raise InvalidValue(
            f"The {what} of a ledger is {amount!r:.40}; it must be an int within 64 bits.",
            hint="Count in the smallest unit, such as cents or grams.",
        )
    return amount


# ---- writing


def post_arguments(id: str, amount: Any, at: Any) -> list[bytes] | None:
    """Encode the usual arguments of `post`: a valid id, an int and seconds as a float. Returns None for others."""
    if type(id) is not str or type(amount) is not int or type(at) is not float or abs(amount) > STEP_MAX:
        return None
    if not times.SECONDS_MIN < at < times.SECONDS_MAX:
        return None
    return [values.pack_text(id), values.pack_ints(amount), INSTANT.pack(INSTANT_HEAD, round(at * 1_000_000), 0)]


def post(txn: Txn, place: Place, arguments: list[bytes]) -> None:
    """Record a movement. Creates no event if it is already stored with the same amount and time."""
    put_movement(txn, place, *movement_to_post(place, arguments))


def movement_to_post(place: Place, arguments: list[bytes]) -> tuple[bytes, int, int | None]:
    """Return the row key, amount and time in the arguments of `post`. Raises InvalidKey, InvalidValue."""
    if len(arguments) == 3 and arguments[2].startswith(INSTANT_HEAD):
        _, wall, offset = INSTANT.unpack(arguments[2])
        if wall - offset in INSTANTS:
            rowkey = place.prefix + MOVEMENT_TAIL + check_id(unpack(arguments[0]))
            return rowkey, check_amount(unpack(arguments[1]), "amount"), wall - offset
    return _checked_movement(place, *arguments_of(arguments, "id", "amount", "at"))


def _checked_movement(place: Place, id: Any, amount: Any, at: Any) -> tuple[bytes, int, int | None]:
    rowkey, amount = place.prefix + MOVEMENT_TAIL + check_id(id), check_amount(amount, "amount")
    return rowkey, amount, None if at is None else times.instant_us(at)


def put_movement(txn: Txn, place: Place, rowkey: bytes, amount: int, when: int | None) -> None:
    """Write what `movement_to_post` has returned."""
    image = txn.get(rowkey)
    stored = known_movement(txn, place, rowkey, image)
    if when is None:
        when = _now(txn, place) if stored is None else stored.at
    if stored is None or (stored.at, stored.amount) != (when, amount):
        payload = values.pack_ints([0 if stored is None else stored.revision + 1, when, amount])
        actor, seq = txn.next_event()
        txn.put(rowkey, values_set(image, actor, seq, payload))


def known_movement(txn: Txn, place: Place, rowkey: bytes, image: bytes | None) -> Movement | None:
    """Return the movement in a row with this image, or else the one with its id that the hub has set aside."""
    if image is not None and (stored := _movement_of(image)):
        return stored
    head = place.prefix + CARRY_TAIL
    if (mark := txn.get(head)) is None or not siblings(mark):
        return None
    skip = len(place.prefix + MOVEMENT_TAIL)
    id = rowkey[skip:]
    for carry, _ in rows_live(list(rows_below(txn, head))):
        packed = hub_row(txn.get, carry[skip:].decode())
        if id in packed and (found := unpack(packed)[-1].get(id.decode())):  # the search spares most of the unpacking
            return Movement(YIELDING, found[1], found[0])
    return None


def revise(txn: Txn, place: Place, arguments: list[bytes]) -> None:
    """Change, add or remove a movement if it is stored as expected. Creates no event otherwise.

    It does not raise the revision, and gives a new movement the revision YIELDING, so that a concurrent post wins.
    """
    id, *versions = arguments_of(arguments, "id", "expected", "new")
    rowkey = place.prefix + MOVEMENT_TAIL + check_id(id)
    expected, new = (None if each is None else (times.instant_us(each[1]), each[0]) for each in versions)
    stored = _movement_of(image := txn.get(rowkey))
    if expected != (stored and (stored.at, stored.amount)) or new == expected:
        return
    if new is not None:
        put_value(txn, rowkey, values.encode([YIELDING if stored is None else stored.revision, *new]))
    elif image is not None:
        rows_remove(txn, [(rowkey, image)])


def count(txn: Txn, place: Place, arguments: list[bytes]) -> None:
    """Record a count. Creates no event if a later count is stored, unless that is in the future."""
    _count(txn, place, *arguments_of(arguments, "level", "at"))


def _count(txn: Txn, place: Place, level: Any, at: Any) -> None:
    now, stored = txn.now_us(), _count_of(txn.get(place.prefix + COUNT_TAIL))
    is_misdated = not txn.is_edge and stored.at > now + SKEW_MAX
    default = now if is_misdated else _now(txn, place)
    new = Count(default if at is None else times.instant_us(at), check_amount(level, "level"))
    replaces_misdated = is_misdated and new.at <= now + SKEW_MAX
    if not replaces_misdated and (new.at < stored.at or new == stored):
        return
    if not txn.is_edge and abs(new.at - now) <= SKEW_MAX:
        _backdate(txn, place, now + SKEW_MAX, new.at)  # they have happened, so a count of the present includes them
    elif replaces_misdated:
        _backdate(txn, place, now + SKEW_MAX, now)  # they may have followed a count of the past, so they stay
    put_value(txn, place.prefix + COUNT_TAIL, values.encode(list(new)))


def _backdate(txn: Txn, place: Place, beyond: int, to: int) -> None:
    """Give another time to the movements that are dated `beyond` a time."""
    head = place.prefix + MOVEMENT_TAIL
    slices: Iterable[list[Row]] = [first := txn.scan(head, b"", FEW)]
    if len(first) == FEW:
        if (total := txn.summary(place.prefix)) is not None and total.latest <= beyond:
            return
        slices = slices_below(txn, head)
    for rowkey, image in [row for rows in slices for row in _between(rows, beyond, FOREVER)]:
        revision, _, amount = _winner(siblings(image))
        put_value(txn, rowkey, values.encode([revision + 1, to, amount]))


def _now(txn: Txn, place: Place) -> int:
    """Return the default time. It follows the latest count, even one from a fast clock, or the write would vanish."""
    return max(txn.now_us(), _count_of(txn.get(place.prefix + COUNT_TAIL)).at + 1)


def fold(txn: Txn, place: Place, arguments: list[bytes]) -> str | None:
    """Run one step of removing the movements up to a given time that the count has superseded.

    The first step has the cursor None. Returns the cursor for the next step, or None when done.
    """
    with_keep = [*arguments, values.encode(KEEP)] if len(arguments) == 2 else arguments
    before, cursor, keep = arguments_of(with_keep, "before", "cursor", "keep")
    until = min(times.instant_us(before, "before"), txn.now_us() - times.duration_us(keep, "keep"))
    head, counted = place.prefix + MOVEMENT_TAIL, _count_of(txn.get(place.prefix + COUNT_TAIL))
    start = b"" if cursor is None else head + check_id(cursor)
    if not NEVER < counted.at <= txn.now_us() + SKEW_MAX:  # an earlier count can replace one from the future
        return None
    rows = txn.scan(head, start, SLICE)
    rows_remove(txn, _between(rows, NEVER, min(until, counted.at)))
    return rows[-1][0][len(head) :].decode() if len(rows) == SLICE else None


def load(txn: Txn, place: Place, payload: bytes) -> None:
    """Write the entries that `dump` returned."""
    entries = values.load(payload)
    for entry in entries if type(entries) is list else [None]:
        match entry:
            case {"id": id, "amount": amount, "at": at}:
                put_movement(txn, place, *_checked_movement(place, id, amount, at))
            case {"level": level, "at": at}:
                _count(txn, place, level, at)
            case _:
                raise InvalidValue("A ledger's state is a list of {level, at} and {id, amount, at}.", hint="")


# ---- reading


class Total:
    """The summary of one ledger: its count, and the sum of the movements after that."""

    def __init__(self, rows: Sequence[Row], skip: int) -> None:
        self._count_image: bytes | None = None
        self.count = Count()
        self._counted_at: datetime | None = None
        self._sum = MovementSum(NEVER, _movement_of)
        first, end = 0, len(rows)
        if rows and rows[0][0][skip:] == COUNT_TAIL:
            self.apply(COUNT_TAIL, None, rows[0][1])
            first += 1
        if rows and rows[-1][0][skip:] == SUM_TAIL:  # it has no value once the key has expired
            self._sum.moved = sum(siblings(rows[-1][1]))
            end -= 1
        for at in range(first, end, SLICE):
            self._sum.feed(list(rows[at : min(at + SLICE, end)]))

    @classmethod
    def stored(cls, bucket: SummarySource, prefix: bytes) -> Total:
        """Return the summary of a ledger in a bucket."""
        counted = bucket.get(prefix + COUNT_TAIL)
        total = cls([] if counted is None else [(COUNT_TAIL, counted)], 0)
        bucket.feed(total._sum, prefix + MOVEMENT_TAIL)
        return total

    @property
    def latest(self) -> int:
        """A time that no movement follows."""
        return self._sum.latest

    def apply(self, tail: bytes, before: bytes | None, after: bytes | None) -> bool:
        """Update the summary for one changed row. Returns False if it must be rebuilt from the rows."""
        if tail == COUNT_TAIL:
            stored, self.count, self._count_image = self.count, _count_of(after), after
            self._counted_at = None if self.count.at == NEVER else times.datetime_of(self.count.at)
            self._sum.after = self.count.at
            if self.count.at >= self.latest:
                self._sum.moved = 0
                return True
            return self.count.at == stored.at
        if before is not None:
            self._sum.subtract([(tail, before)])
        if after is not None:
            self._sum.feed([(tail, after)])
        return True

    def read(self, view: str) -> Any:
        """Return the level, or for the view "counted_at" the time of the count."""
        return self._counted_at if view else self.count.level + self._sum.moved

    def rows(self, prefix: bytes) -> list[Row]:
        """Return at most two rows that have the same value as the complete ledger."""
        rows = [] if self._count_image is None else [(prefix + COUNT_TAIL, self._count_image)]
        if self._sum.live:
            rows.append((prefix + SUM_TAIL, values_set(None, 0, 1, values.encode(self._sum.moved))))
        return rows


def value(rows: Sequence[Row], skip: int) -> int:
    """Return the level."""
    level: int = Total(rows, skip).read("")
    return level


def counted_at(rows: Sequence[Row], skip: int) -> Any:
    """Return the time of the latest count, or None."""
    at = _count_of(rows[0][1]).at if rows and rows[0][0][skip:] == COUNT_TAIL else NEVER
    return None if at == NEVER else times.datetime_of(at)


def dump(rows: Sequence[Row], skip: int) -> list[dict[str, Any]]:
    """Return the count, followed by the movements in the order of their ids."""
    entries: list[dict[str, Any]] = []
    has_count = bool(rows) and rows[0][0][skip:] == COUNT_TAIL
    if has_count and (counted := _count_of(rows[0][1])).at != NEVER:
        entries.append({"level": counted.level, "at": times.datetime_of(counted.at)})
    skip += len(MOVEMENT_TAIL)
    for first in range(has_count, len(rows), SLICE):
        entries += movements_read(list(rows[first : first + SLICE]), skip, _movement_of)
    return entries


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer or a file."""
    if tail != COUNT_TAIL:
        if not tail.startswith(MOVEMENT_TAIL):
            raise ValueError("malformed ledger row")
        check_id(tail[len(MOVEMENT_TAIL) :].decode())
    for payload in payloads:
        entry = Count(*payload) if tail == COUNT_TAIL else Movement(*payload)
        if type(payload) is not list or len(payload) != len(entry) or any(type(item) is not int for item in entry):
            raise ValueError("malformed ledger row")
        if not NEVER < entry.at < times.SECONDS_MAX * 1_000_000 * 1.1:  # default times may exceed SECONDS_MAX
            raise ValueError("a ledger's time is out of range")


VERBS = (
    POST := Verb("ledger.post", post, ARGUMENTS),
    COUNT := Verb("ledger.count", count, ARGUMENTS),
    FOLD := Verb("ledger.fold", fold, ARGUMENTS, writes=False, bulk=True, returns=True),
    LOAD := Verb("ledger.load", load, VALUE, bulk=True),
)
REVISE = Verb("ledger.revise", revise, ARGUMENTS)  # only for the hub, so no client can name it
VIEWS = {"counted_at": counted_at, "dump": dump}
TYPE = TypeInfo(NAME, CODE, VERBS, value, value, NAME, views=VIEWS, load=LOAD, check=check, summary=Total.stored)
