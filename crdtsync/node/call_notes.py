"""Notes what each call has done to a hub's record, on a node that cannot validate it.

A map shows neither which fields one call has set, nor the values that it has replaced. The hub needs both in order to
take back an invalid call and nothing else. `hub/stages/merge/calls.py` reads the notes and deletes them.

- A note is a register that the call's own transaction writes. Its value is [record, microseconds, seq, writes].
- A node has a fixed number of such registers for each record, and takes one that is empty. So the notes of an offline
  node are bounded, and the hub's deletion of a note is never concurrent with the next one in its place.
- A note never makes a call fail. A call without room for one gets none.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

from crdtsync.datatypes import bounded, decimalcounter, gcounter, gset, ledger, lwwregister, orset, pncounter
from crdtsync.datatypes.registry import RECORDS, TYPES
from crdtsync.errors import InvalidValue, ValueTooLarge
from crdtsync.handles.base import Operation
from crdtsync.handles.records import FAST
from crdtsync.kernels import row_dead
from crdtsync.rows import keys, values
from crdtsync.rows.hub_keys import HUB_CALLS
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import rows_below

if TYPE_CHECKING:
    from crdtsync.storage.store import Store
    from crdtsync.storage.txn import Txn

NOTES_MAX = 1000  # of one node about one record
COUNTERS = {bounded.CODE, decimalcounter.CODE, gcounter.CODE, pncounter.CODE}
SETS = {gset.CODE, orset.CODE}


class Write(NamedTuple):
    path: tuple[str, ...]  # the field, and the fields of nested maps
    verb: str  # see `hub/stages/merge/calls.py`
    argument: Any = None


def note_call(store: Store, bucket: str, txn: Txn, rowkeys: Iterable[bytes], operations: list[Operation]) -> None:
    """Add a note to `txn` for each record among the rows that it has written."""
    by_record: dict[str, list[Write]] = {}
    for prefix, some in groupby(sorted(set(rowkeys)), keys.object_prefix):
        place = keys.parse(prefix)
        if place.fields and place.code != ledger.CODE and not TYPES[place.code].system:
            written = [(rowkey, image) for rowkey in some if (image := txn.rows[rowkey]) is not None]
            by_record.setdefault(place.name, []).extend(_writes(store, bucket, txn, place, written))
    for verb, field, payload in FAST.expanded(operations):
        if verb is RECORDS.assign and field.name in by_record and field.prefix not in txn.rows:
            by_record[field.name].append(Write(field.fields, "repeat", values.load(payload)))
    limits, notes = store.config.cluster, {}
    for record, writes in by_record.items():
        note = [record, txn.now_us(), txn.first, [[list(path), verb, argument] for path, verb, argument in writes]]
        with suppress(InvalidValue, ValueTooLarge):
            notes[record] = values.encode(note, limits.depth_max, limits.value_bytes_max)
    size = sum(len(rowkey) + len(image or b"") for rowkey, image in txn.rows.items()) + sum(map(len, notes.values()))
    if size < limits.batch_bytes_max // 4:  # which leaves room for the notes' keys, and for a browser's trace
        for record, payload in notes.items():
            _put(txn, record, payload)


def _writes(store: Store, bucket: str, txn: Txn, place: keys.Parsed, written: list[Row]) -> Iterator[Write]:
    """Yield the changes of one object. Those of a set or a counter are relative, so they hold without earlier calls."""
    path, prefix, plain = place.fields, place.prefix, TYPES[place.code].plain
    if place.code in SETS:
        for rowkey, image in written:
            yield Write(path, "discard" if row_dead(image) else "add", values.load(rowkey[len(prefix) :]))
    elif not (rows := _live(written if place.code == lwwregister.CODE else rows_below(txn, prefix))):
        yield Write(path, "remove")
    elif place.code in COUNTERS:
        stored = store.buckets.get(bucket)
        before = _live(() if stored is None else rows_below(stored, prefix))
        yield Write(path, "increment", plain(rows, len(prefix)) - plain(before, len(prefix)))
    else:
        yield Write(path, "set", plain(rows, len(prefix)))


def _live(rows: Iterable[Row]) -> list[Row]:
    return [row for row in rows if not row_dead(row[1])]


def _put(txn: Txn, record: str, payload: bytes) -> None:
    stem = f"{HUB_CALLS}{_digest(record)}/{_digest(txn.node)}/"

    def place(number: int) -> keys.Place:
        return keys.top(f"{stem}{number}", lwwregister.CODE)

    def is_empty(number: int) -> bool:
        return (image := txn.get(place(number).prefix)) is None or row_dead(image)

    # The empty ones need not be the last. The search ends at one all the same, unless the very last is taken.
    if (number := bisect_left(range(NOTES_MAX), True, key=is_empty)) < NOTES_MAX:
        lwwregister.write(txn, place(number), payload)


def _digest(name: str) -> str:
    return sha256(name.encode()).hexdigest()[:16]
