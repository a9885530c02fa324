"""The complete contents of listed objects, as an export writes them.

A map becomes the objects in its fields, a set the list of its elements, and an extension type the entries of its dump.
A deadline is an object of its own, after the data that it covers: only a key or field that exists can be given one.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import reduce
from typing import TYPE_CHECKING, Any

from crdtsync.client.core.decode import plain
from crdtsync.client.objects import DEADLINE, SETS, Object, ScanPage, handle, has_dump, objects, run_queries
from crdtsync.datatypes.decimalcounter import EXACT
from crdtsync.datatypes.registry import BY_NAME
from crdtsync.errors import InvalidValue, ValueTooLarge
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.client.sync.bucket import RemoteBucket

FIELDS_AT_ONCE = 64  # map fields read per call, if their values fit in one response
NUMERAL = re.compile(r"0|-?[1-9][0-9]{0,18}")
FRACTION = re.compile(r"[+-]?([0-9]++\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]{1,3})?")
SUMMED = ("lwwregister", "pncounter", "decimalcounter")

Path = tuple[str, ...]
Slot = tuple[Path, Sequence[pb.Item]]  # a key or field, and its objects: several where it holds several types


class Contents:
    """Reads the contents of one bucket."""

    def __init__(self, bucket: RemoteBucket) -> None:
        self._bucket = bucket
        self._has_deadlines = False  # whether the current page may have deadlines

    def of(self, page: ScanPage) -> Iterator[Object]:
        """Return the objects of one page of a listing.

        Raises ValueTooLarge for an MV-Register or a dump that exceeds the maximum response size.
        """
        self._has_deadlines = page.deadlines
        return self._slots([((), [item]) for item in page.items])

    def _slots(self, slots: list[Slot]) -> Iterator[Object]:
        """Yield the objects in some keys, or in some fields of a map."""
        deadlines = self._deadlines([pb.Place(key=items[0].key, path=path) for path, items in slots])
        dumped = [(path, item) for path, items in slots for item in items if has_dump(item.type)]
        dumps = self._results([pb.Query(place=_place(item, path), view="dump") for path, item in dumped])
        for (path, items), (exists, deadline) in zip(slots, deadlines, strict=True):
            first, total = "", _incremented_text(items)
            for item in items:
                found = _dumped(item, path, next(dumps)) if has_dump(item.type) else self._item(item, path)
                for one in found if exists and total is None else ():
                    yield one if first in ("", item.type) else one._replace(beside=first)
                    first = first or item.type
            if exists and total is not None:
                first = "lwwregister"
                yield Object(items[0].key, path, first, total)
            if first and deadline is not None:
                yield Object(items[0].key, path, DEADLINE, deadline)

    def _item(self, item: pb.Item, path: Path) -> Iterator[Object]:
        if item.type == "map":
            yield from self._map(item.key, path)
        elif not item.omitted:
            value = [plain(each) for each in item.value.set.values] if item.type in SETS else plain(item.value)
            yield Object(item.key, path, item.type, value)
        elif item.type in SETS:
            yield Object(item.key, path, item.type, list(handle(self._bucket, item.key, path, item.type)))
        else:
            yield from objects(self._bucket, item.key, path, item.type)  # none if deleted since it was listed

    def _map(self, key: str, path: Path) -> Iterator[Object]:
        names = handle(self._bucket, key, path, "map").fields()
        for start in range(0, len(names), FIELDS_AT_ONCE):
            paths = [(*path, name) for name in names[start : start + FIELDS_AT_ONCE]]
            results = self._results([pb.Query(place=pb.Place(key=key, path=inner), value=True) for inner in paths])
            slots: list[Slot] = [
                (inner, self._types(key, inner) if result is None else result.objects.items)
                for inner, result in zip(paths, results, strict=True)
            ]
            yield from self._slots([slot for slot in slots if slot[1]])

    def _types(self, key: str, path: Path) -> list[pb.Item]:
        """Return the objects, without their values, of a field that is too large for one response."""
        return [pb.Item(key=key, type=kind, omitted=True) for kind in sorted(BY_NAME) if self._holds(key, path, kind)]

    def _holds(self, key: str, path: Path, kind: str) -> bool:
        try:
            return run_queries(self._bucket, [pb.Query(place=pb.Place(key=key, path=path, type=kind), exists=True)])[
                0
            ].truth
        except InvalidValue:  # the node's version does not have this type
            return False

    def _deadlines(self, places: list[pb.Place]) -> list[tuple[bool, datetime | None]]:
        """Return, for each key or field, whether it still exists and its deadline.

        One that has expired since it was read also has no TTL, and must not be exported as permanent.
        """
        if not self._has_deadlines or not places:
            return [(True, None)] * len(places)
        queries = [pb.Query(place=place, view="own_ttl") for place in places]
        queries += [pb.Query(place=place, exists=True) for place in places]
        now, results = datetime.now(UTC), run_queries(self._bucket, queries)
        ttls = (plain(result.value) for result in results[: len(places)])
        return [
            (exists.truth, None if ttl is None else now + timedelta(seconds=ttl))
            for ttl, exists in zip(ttls, results[len(places) :], strict=True)
        ]

    def _results(self, queries: list[pb.Query]) -> Iterator[pb.Result | None]:
        """Yield the query results, splitting the call as needed. A result too large for any response is None."""
        try:
            results = run_queries(self._bucket, queries) if queries else ()
        except ValueTooLarge:
            if len(queries) == 1:
                yield None
                return
            yield from self._results(queries[: len(queries) // 2])
            yield from self._results(queries[len(queries) // 2 :])
        else:
            yield from results


def _incremented_text(items: Sequence[pb.Item]) -> str | None:
    """Return the sum of a field that a Redis client has set and then incremented, or None for any other field.

    Such a field has a register with a numeral and counters, and an import could write only one of them.
    """
    if len(items) < 2 or any(item.omitted or item.type not in SUMMED for item in items):
        return None
    parts = {item.type: plain(item.value) for item in items}
    start, form = parts.pop("lwwregister", "0"), FRACTION if "decimalcounter" in parts else NUMERAL
    if type(start) is not str or not form.fullmatch(start):
        return None
    return format(reduce(EXACT.add, parts.values(), Decimal(start)).normalize(EXACT), "f")


def _place(item: pb.Item, path: Path) -> pb.Place:
    return pb.Place(key=item.key, path=path, type=item.type)


def _dumped(item: pb.Item, path: Path, result: pb.Result | None) -> Iterator[Object]:
    if result is None:
        raise ValueTooLarge(
            f"The {item.type} {'/'.join([item.key, *path])!r} exceeds the maximum response size.",
            hint="Raise message_bytes_max on the node, or move the data in a backup.",
        )
    entries: list[Any] = plain(result.value)
    if entries:  # none if deleted since it was listed
        yield Object(item.key, path, item.type, entries)
