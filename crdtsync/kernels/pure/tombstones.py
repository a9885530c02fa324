"""The loops of garbage collection, which run once for each tombstone."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any
from zlib import crc32

from msgspec import msgpack

from crdtsync.kernels.pure.feed import PrefixFilter
from crdtsync.kernels.pure.row_codec import LATEST, decode, is_dead
from crdtsync.kernels.pure.rows import row_covered, row_log_dots

Clock = dict[int, int]
Rows = dict[bytes, bytes | None]


def tombstones_stable(
    rows: Rows, stable: Clock, now_stamp: int, by_log_dots: bool, among: list[bytes] | None = None
) -> tuple[dict[bytes, bytes], int, list[int]]:
    """Return the tombstones that can be collected, the number that `stable` does not cover, and the future stamps.

    With `by_log_dots`, it need not cover the writes that a register's tombstone has beaten. With `among`, only the
    rows with these keys are examined.
    """
    found, waiting, future = {}, 0, []
    for key in rows if among is None else among:
        if (image := rows.get(key)) is None or not is_dead(row := decode(image)):
            continue
        is_logged = by_log_dots and all(seq <= stable.get(actor, 0) for actor, seq in row_log_dots(image))
        if not is_logged and not row_covered(image, stable):
            waiting += 1
        elif row.kind == LATEST and row.latest.stamp > now_stamp:
            future.append(row.latest.stamp)
        else:
            found[key] = image
    return found, waiting, future


def tombstones_horizon(rows: dict[bytes, bytes]) -> tuple[Clock, int]:
    """Return the version vector that covers the rows, and the greatest stamp of a register among them, or 0."""
    clock, stamp = Clock(), 0
    for row in map(decode, rows.values()):
        clock |= {actor: seq for actor, seq in row.context.items() if seq > clock.get(actor, 0)}
        if row.kind == LATEST:
            stamp = max(stamp, row.latest.stamp)
    return clock, stamp


def tombstones_logged(
    rows: Iterable[tuple[bytes, bytes]], now_ms: int, whole: bytes, kind: Any
) -> dict[int, list[Any]]:
    """Return the deletion log's entries by actor, in order: for each object, that actor's last event.

    An entry is the named tuple `kind(seq, head, ms, exact)`. System rows get none, except those that start with
    `whole`, which are their own heads.
    """
    last: dict[int, dict[bytes, Any]] = {}
    for rowkey, image in rows:
        if not rowkey[0] and not rowkey.startswith(whole):
            continue
        head = PrefixFilter.new_objects([rowkey], b"", False, set())[0][0] if rowkey[0] else rowkey
        row = decode(image)
        ms = row.latest.stamp >> 16 if row.kind == LATEST else now_ms
        for actor, seq in row_log_dots(image):
            entries = last.setdefault(actor, {})
            if head not in entries or entries[head][0] < seq:
                entries[head] = kind(seq, head, ms, row.kind == LATEST)
    return {actor: sorted(entries.values()) for actor, entries in last.items()}


def tombstones_encode(entries: list[Any], start: bytes, out: Any) -> None:
    """Add one actor's entries from `tombstones_logged` to the table's `Entries`, under `start` and their seq."""
    for seq, *fields in entries:
        key, body = start + seq.to_bytes(8), msgpack.encode(fields)
        out.add([(key, crc32(body, crc32(key)).to_bytes(4, "little") + body)])


def tombstones_uncache(rows: Rows, caches: tuple[Rows, ...]) -> Rows:
    """Delete a memtable's collected rows from the caches, and return its other rows. The result may be `rows`."""
    collected = [key for key, image in rows.items() if image is None]
    for cache in caches:
        for key in collected:
            cache.pop(key, None)
    return {key: image for key, image in rows.items() if image is not None} if collected else rows
