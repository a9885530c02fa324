"""Rescue files: what a node held that the cluster did not when it started over; shown, replayed once, or dropped.

A replay makes new local writes of what the file holds, so that it travels like any other write:
- elements and flags that were added there are added; those that were removed there are removed, unless they have been
  added again in the meantime;
- an LWW register takes the value if its write is later than the one that stands, by their stamps;
- an MV register gets the values beside those that stand, what this node wrote since it started over among them;
- a deadline is set, unless it would make data expire that the cluster holds without one;
- a counter changes by the difference between what the file knows of a cell and what the cluster already has of it; a
  cell that the cluster has deleted meanwhile is left alone, as nobody can tell how much of it was deleted.

An actor has one value in a register.  So of several that were rescued each is in a part of its own, see
`one_value_each`, and where a value of this start stands already, the part is written under a new actor.

Each part of a file is one batch together with a mark, a register that is deleted as soon as it is written.  A part that
has its mark is not replayed again, and no mark is collected while its file is there.  So a replay that is cut short
goes on where it was and applies nothing twice.  Parts that are done are dropped from the file when an error ends a
replay, and when the store is opened, if there is room for what is left.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

from crdtsync.clocks.hybrid import stamp_of_ms
from crdtsync.datatypes import expiry, lwwregister
from crdtsync.datatypes.registry import TYPES
from crdtsync.errors import CrdtsyncError, MembershipMisuse
from crdtsync.kernels import (
    CELL,
    LATEST,
    PRESENCE,
    VALUES,
    cell_add,
    latest_set,
    presence_add,
    row_cell,
    row_cell_value,
    row_context,
    row_dead,
    row_join,
    row_kind,
    row_latest,
    row_live_dots,
    row_mend,
    row_payloads,
    values_set,
)
from crdtsync.rows import keys
from crdtsync.rows.keys import Place, parse
from crdtsync.rows.packed import PackedRows, Row
from crdtsync.rows.txn import Txn, remove_row, rows_below
from crdtsync.storage.sync.rescue_file import Rescue as Content
from crdtsync.storage.sync.rescue_file import decode_rescue, encode_rescue, mark_of, one_value_each
from crdtsync.storage.sync.validate import check_part

if TYPE_CHECKING:
    from crdtsync.node.replica import Replica
    from crdtsync.storage.txn import Txn as StoreTxn

FILE = "rescue-"
MARK_LIFE = 30.0  # s that a mark stays at least: the power may go, and bring back a file that has just been removed


class Rescue:
    """The rescue files of one node."""

    def __init__(self, local: Replica) -> None:
        self._local, self._store = local, local.store
        # One at a time: a second replay of a file would not know the marks of the first, once those are collected.
        self._deciding = threading.Lock()
        # Peers would take a stamp beyond the alarm for one of a wrong clock.
        self._mark_life = min(MARK_LIFE, local.config.max_clock_skew_alarm / 2)

    def settle(self) -> None:
        """Drop what a replay before the last crash had applied."""
        for name in self.names():
            with suppress(CrdtsyncError):  # of a damaged file, or a full disk: the file stays, and the node opens
                content = self._parted(name)
                self._keep(name, content, content.parts)

    def _keep(self, name: str, content: Content, left: list[PackedRows]) -> None:
        """Of a file's parts only these are still to be written, but for those that have their marks."""
        with self._store.lock:
            bucket = self._store.bucket(content.bucket)
            left = [part for part in left if bucket is None or bucket.get(_mark(name, part).prefix) is None]
        if not left:
            self._store.disk.remove(name)
        elif len(left) < len(content.parts):
            self._store.disk.write(name, encode_rescue(content.bucket, content.node, content.covered, left))

    def names(self) -> list[str]:
        """Files that wait for a decision, oldest first."""
        self._local.check()
        return sorted(name for name in self._store.disk.list() if name.startswith(FILE) and "." not in name)

    def show(self) -> list[dict[str, Any]]:
        """[{name, bucket, node, rows, objects: [{key, path, type, value}]}]: what each file holds, as it stood here."""
        return [self._shown(name) for name in self.names()]

    def _shown(self, name: str) -> dict[str, Any]:
        content = self._read(name)
        objects: dict[bytes, list[Row]] = {}
        for part in content.parts:
            for row in self._checked(part):
                objects.setdefault(keys.object_prefix(row[0]), []).append(row)
        return {
            "name": name,
            "bucket": content.bucket,
            "node": content.node,
            "rows": sum(map(len, objects.values())),
            "objects": [_shown(prefix, rows) for prefix, rows in sorted(objects.items())],
        }

    def replay(self, name: str) -> dict[str, int]:
        """Write what a file holds, once; the file is gone afterwards.  Returns {applied, skipped}: numbers of rows.

        Of an MV register each rescued value counts.  Raises MembershipMisuse when there is no such file, StoreDamaged
        when it fails its checksum; StartingOver and MembershipMisuse, as every write does, while the node takes no
        writes: the file is kept then.
        """
        self._store.check_apart()
        with self._deciding:
            content = self._parted(name)
            done, written = {"applied": 0, "skipped": 0}, 0
            try:
                for part in content.parts:
                    self._replay_part(name, content, part, done)
                    written += 1
                self._local.wait_durable()
                self._store.disk.remove(name)
            except BaseException as error:  # ^C as well
                with suppress(CrdtsyncError):  # of a closed node or a full disk; then there are the marks
                    self._local.wait_durable()
                    self._keep(name, content, content.parts[written:])
                if isinstance(error, CrdtsyncError) and done["applied"] and error.changed == CrdtsyncError.changed:
                    error.changed = "Part of the file has been written; replayed again, it writes the rest."
                raise
            return done

    def drop(self, name: str) -> None:
        """Forget a file: what it holds is given up.  Raises MembershipMisuse when there is none of that name."""
        with self._deciding:
            if name not in self.names():
                raise self._unknown(name)
            self._store.disk.remove(name)

    def _unknown(self, name: str) -> CrdtsyncError:
        hint = "rescue.show() and `crdtsync rescue show` list them."
        return self._local.refused(MembershipMisuse(f"There is no rescue file {name!r}.", hint=hint))

    def _read(self, name: str) -> Content:
        if name not in self.names():
            raise self._unknown(name)
        try:
            return decode_rescue(self._store.disk.read(name))
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    def _parted(self, name: str) -> Content:
        """A file in parts that can be one batch each."""
        content = self._read(name)
        try:
            return one_value_each(content, self._local.config)
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    def _checked(self, part: PackedRows) -> list[tuple[bytes, bytes]]:
        """The rows of a part, with local actor indexes."""
        staged = check_part(part, self._local.config)
        with self._store.lock:
            self._store.add_actors(self._store.actors.unknown(part.actors))
            return staged.local(self._store.actors.index)

    def _replay_part(self, name: str, content: Content, part: PackedRows, done: dict[str, int]) -> None:
        rows = self._checked(part)
        mark = _mark(name, part)
        covered = self._store.actors.inward(content.covered)
        ids = self._store.actors.ids
        life = stamp_of_ms(int(self._mark_life * 1000))
        applied = 0

        def run(txn: Txn) -> None:
            nonlocal applied
            self._local.check_role()
            if txn.get(mark.prefix) is not None:
                return
            actor, seq = txn.next_event()
            txn.put(mark.prefix, latest_set(None, actor, seq, txn.stamp(0) + life, None))
            applied = sum(_REPLAYS[row_kind(image)](txn, key, image, covered, ids) for key, image in rows)

        while True:
            try:
                self._local.change(content.bucket, run)
                break
            except OwnValueStands:  # nothing has been written; another thread may write there again before the next try
                self._take_new_actor()
        done["applied"] += applied
        done["skipped"] += len(rows) - applied

    def _take_new_actor(self) -> None:
        if not self._store.cluster():
            raise self._local.refused(
                MembershipMisuse(
                    "A node that belongs to no cluster cannot write rescued values beside its own.",
                    hint="Replay the file where it was written, or let this node join a cluster first.",
                )
            )
        self._store.new_actor()


class OwnValueStands(Exception):
    """A register holds a value of the actor that was to write beside it, and would replace it.  Never leaves here."""


def _mark(name: str, part: PackedRows) -> Place:
    """Where the mark of one part of a file lives."""
    return keys.top(mark_of(name, part), lwwregister.CODE)


def _shown(prefix: bytes, rows: list[Row]) -> dict[str, Any]:
    parsed = parse(prefix)
    info = TYPES[parsed.code]
    return {
        "key": parsed.name,
        "path": list(parsed.fields),
        "type": info.name,
        "value": info.plain(rows, len(prefix)),
    }


# ---- replaying one row; True when something was written ----------------------------------------------------------


def _news(image: bytes, covered: dict[int, int]) -> bool:
    """Whether a live event of the row was unknown to the cluster."""
    return any(seq > covered.get(actor, 0) for actor, seq in row_live_dots(image))


def _removed(txn: Txn, rowkey: bytes, image: bytes) -> bool:
    """Remove what the row's removal had seen, unless something newer stands."""
    current = txn.get(rowkey)
    if current is None or row_dead(current):
        return False
    seen = dict(row_context(image))
    if any(seq > seen.get(actor, 0) for actor, seq in row_live_dots(current)):
        return False
    remove_row(txn, rowkey, current)
    return True


def _presence(txn: Txn, rowkey: bytes, image: bytes, covered: dict[int, int], ids: list[int]) -> bool:
    if row_dead(image):
        return _removed(txn, rowkey, image)
    if not _news(image, covered):
        return False
    actor, seq = txn.next_event()
    txn.put(rowkey, presence_add(txn.get(rowkey), actor, seq))
    return True


def _values(txn: Txn, rowkey: bytes, image: bytes, covered: dict[int, int], ids: list[int]) -> bool:
    if row_dead(image):
        return _removed(txn, rowkey, image)
    rescued = row_join(None, image, covered, ids)  # without the values that the cluster knew
    if rescued is None or row_dead(rescued):
        return False
    if rowkey.startswith(expiry.HEAD) and _would_expire_others(txn, rowkey):
        return False
    (payload,) = row_payloads(rescued)
    current = txn.get(rowkey)
    if current is not None and payload in row_payloads(current):
        return False
    actor, seq = txn.next_event()
    if current is not None and actor in dict(row_live_dots(current)):
        raise OwnValueStands
    txn.put(rowkey, row_mend(current, values_set(None, actor, seq, payload), ids))
    return True


def _would_expire_others(txn: Txn, rowkey: bytes) -> bool:
    """Whether a rescued deadline covers data that the replay has not written, and that has no deadline now."""
    if expiry.deadline_of(txn.get(rowkey)) is not None:
        return False
    rows, own = rows_below(txn, rowkey[len(expiry.HEAD) :]), cast("StoreTxn", txn).actor
    return any(actor != own for _, image in rows if not row_dead(image) for actor, _ in row_live_dots(image))


def _latest(txn: Txn, rowkey: bytes, image: bytes, covered: dict[int, int], ids: list[int]) -> bool:
    stamp, _, _, payload, expires = row_latest(image)
    current = txn.get(rowkey)
    standing = -1 if current is None else row_latest(current)[0]
    if not _news(image, covered) or standing >= stamp or (payload is None and (current is None or row_dead(current))):
        return False
    new = txn.stamp(max(standing, stamp))
    actor, seq = txn.next_event()
    txn.put(rowkey, latest_set(current, actor, seq, new, payload, expires))
    return True


def _cell(txn: Txn, rowkey: bytes, image: bytes, covered: dict[int, int], ids: list[int]) -> bool:
    current = txn.get(rowkey)
    owner, start, *_ = row_cell(image)
    if current is None and covered.get(owner, 0) >= start:
        return False
    has = 0 if current is None else row_cell_value(current)
    difference = row_cell_value(row_mend(current, image, ids)) - has
    if difference == 0 or (difference < 0 and parse(rowkey).code == b"g"):
        return False
    actor, seq = txn.next_event()
    own = rowkey[:-4] + actor.to_bytes(4, "big")
    txn.put(own, cell_add(txn.get(own), actor, seq, max(difference, 0), max(-difference, 0)))
    return True


Replay = Callable[[Txn, bytes, bytes, dict[int, int], list[int]], bool]
_REPLAYS: dict[int, Replay] = {PRESENCE: _presence, VALUES: _values, LATEST: _latest, CELL: _cell}
