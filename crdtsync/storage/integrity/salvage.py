"""Rebuilds a corrupt row table from its readable parts (`accept_damage`), without guessing or silent loss.

The identity, actors and bucket records are small and essential: unless all of them are readable, the store is refused.
Rows have their own checksums. A lost row whose key is still in the event log or the tree is quarantined like any row
that fails its checksum, and peers repair it. If more rows are missing than can be named, the bucket gets a quarantined
entry without a key. The node then does a full resync, and rows that only it holds go to a rescue file. A store that was
never published has no peer to repair it, so its missing rows are dropped and counted.

The new table is written without blocks, like one of an earlier format, and is converted when it is opened.
"""

from __future__ import annotations

import contextlib
import logging
import os
import struct
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import lmdb
import msgspec

from crdtsync.errors import StoreDamaged
from crdtsync.kernels import LOG_KEY, NUMBER, encode_log, row_dead, row_log_dots
from crdtsync.storage.bucket import DROPPED, HIDDEN
from crdtsync.storage.integrity.lmdb_pages import Pages
from crdtsync.storage.integrity.salvage_blocks import block_entries
from crdtsync.storage.table.blocks import PACKED
from crdtsync.storage.table.encoding import (
    ACTORS,
    BUCKETS,
    DEAD,
    KEY_MAX,
    LOG,
    META,
    PREFIX,
    ROWS,
    decode_log,
    decode_meta,
    decode_row,
    encode_meta,
    number_of,
    rowkey_of,
)
from crdtsync.storage.table.kv import Pairs
from crdtsync.storage.table.lmdb_file import open_environment
from crdtsync.storage.table.redo import REDO, REDO_COUNT, Pending
from crdtsync.storage.wal.mmap_disk import chown_to_parent
from crdtsync.support.portable import sync_directory

log = logging.getLogger("crdtsync.storage")
REQUIRED_META = (b"identity", b"position", b"members")
ESSENTIAL = (META, ACTORS, BUCKETS)  # databases that must be fully readable
ROWS_AT, DEAD_AT, STATE_AT, CLOCK_AT, DAMAGED_AT, SCAN_AT = 1, 2, 4, 5, 8, 9  # fields of a bucket's record


# The exceptions that parsing a corrupt file can raise.
PARSE_ERRORS = (ValueError, LookupError, TypeError, struct.error, lmdb.Error, StoreDamaged)


class Salvaged(msgspec.Struct):
    """The result of salvaging a table."""

    rows: int = 0  # rows recovered
    quarantined: int = 0  # missing rows whose keys are known; peers repair them
    unknown: int = 0  # missing rows whose keys are unknown
    forgotten: int = 0  # rows missing from a store that was never published


def salvage(table: Path) -> Salvaged:
    """Replace a corrupt table with a rebuilt one. The original is kept as `table.mdb.damaged`.

    Raises StoreDamaged if too much is lost.
    """
    new = table.with_name(table.name + ".new")
    _clear(new)
    try:
        result = _Salvager(table, new).run()
    except PARSE_ERRORS as error:
        _clear(new)
        raise _unsalvageable(table, str(error)) from error
    except BaseException:
        _clear(new)
        raise
    kept = table.with_name(table.name + ".damaged")
    with contextlib.suppress(FileNotFoundError):
        kept.unlink()
    os.link(table, kept)
    chown_to_parent(new)
    os.replace(new, table)
    sync_directory(table.parent)
    _clear(new)
    text = (
        "%s was corrupt and has been salvaged because accept_damage is set: %d rows recovered, %d for peers to repair, "
        "%d missing with unknown keys, %d missing that were never published"
    )
    log.error(text, table, result.rows, result.quarantined, result.unknown, result.forgotten)
    return result


def _clear(new: Path) -> None:
    for path in (new, new.with_name(new.name + "-lock")):
        with contextlib.suppress(FileNotFoundError):
            path.unlink()


def _unsalvageable(table: Path, why: str) -> StoreDamaged:
    hint = "Recover from a peer or a backup: without its meta entries, the rest of the table cannot be trusted."
    return StoreDamaged(f"{table} is damaged beyond what can be salvaged: {why}.", hint=hint)


class _Salvager:
    """One salvage run, which copies from the corrupt file into a new one."""

    def __init__(self, table: Path, new: Path) -> None:
        self.table, self.new, self.pages = table, new, Pages(table)
        self.trees = self.pages.databases()
        pieces = ((key, value or b"") for key, value in self._stored(REDO))
        self.pending = Pending(dict(self._stored(META)).get(REDO_COUNT), pieces)  # of an unfinished checkpoint
        self.pending.changed[META][REDO_COUNT] = None
        self.result = Salvaged()
        self.found: Counter[int] = Counter()  # rows by bucket
        self.dead: Counter[int] = Counter()
        self.lost: dict[int, dict[bytes, bytes]] = {}  # lost rows with known keys: bucket -> physical key -> row key

    def run(self) -> Salvaged:
        essential = {name: list(self._pairs(name)) for name in ESSENTIAL}
        if self.pages.losses:
            raise ValueError("pages of its meta entries, actors or buckets are lost")
        heads = {key: decode_meta(key, value, key.decode()) for key, value in essential[META] if key in REQUIRED_META}
        records = {number_of(key): decode_meta(key, value, "record of a bucket") for key, value in essential[BUCKETS]}
        if set(heads) != set(REQUIRED_META):
            raise ValueError("some of its meta entries are missing")
        self._check_actors([number_of(key) for key, _ in essential[ACTORS]], records)
        for key, value in essential[ACTORS]:
            decode_meta(key, value, "actor")
        size = max(4 * self.table.stat().st_size, 1 << 26)
        with contextlib.closing(open_environment(str(self.new), size)) as env:
            self._fill(env, essential, records, published=bool(heads[b"identity"][2]))
        return self.result

    def _pairs(self, name: str) -> Iterator[tuple[bytes, bytes]]:
        """Yield the fully readable entries of a database."""
        return ((key, value) for key, value in self._entries(name) if value is not None)

    def _entries(self, name: str) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield the entries of a database after any pending steps. The value of a lost one is None."""
        return self.pending.over(name, self._stored(name))

    def _stored(self, name: str) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield the entries of a database, whether in blocks or not."""
        if PACKED.get(name) in self.trees:
            for key, block in self.pages.entries(self.trees[PACKED[name]]):
                yield from (
                    () if block is None else block_entries(key, block, decode_row if name == ROWS else decode_log)
                )
        if name in self.trees:
            yield from self.pages.entries(self.trees[name])

    def _check_actors(self, indexes: list[int], records: dict[int, Any]) -> None:
        known = set(indexes) | {0}
        if known != set(range(len(known))):
            raise ValueError("actors are missing")
        for record in records.values():
            if not known.issuperset(record[CLOCK_AT][::2]):
                raise ValueError("a clock names an actor that is missing")

    def _fill(self, env: Any, essential: dict[str, Pairs], records: dict[int, Any], published: bool) -> None:
        names = {*self.trees, *self.pending.changed, *ESSENTIAL, ROWS, LOG, DEAD} - {REDO, *PACKED.values()}
        handles = {name: env.open_db(name.encode()) for name in sorted(names)}
        with env.begin(write=True) as txn:
            for name in names - {ROWS, LOG, DEAD, BUCKETS}:  # idempotency keys, and any that a later version adds
                _put(txn, handles[name], essential[name] if name in ESSENTIAL else list(self._pairs(name)))
            self._copy_rows(txn, handles, set(records))
            self._copy_log(txn, handles, published)
            for number, record in records.items():
                self._update_record(record, number, published)
                key = NUMBER.pack(number)
                _put(txn, handles[BUCKETS], [(key, encode_meta(key, record))])

    def _copy_rows(self, txn: Any, handles: dict[str, Any], buckets: set[int]) -> None:
        """Copy all readable rows, and rebuild their event log and tombstone index entries."""
        for key, value in self._entries(ROWS):
            number = NUMBER.unpack_from(key)[0] if PREFIX < len(key) <= KEY_MAX else 0
            if number not in buckets:
                self.pages.losses += 1
            elif value is None:
                self._record_lost(number, key, b"")
            else:
                self._copy_row(txn, handles, number, key, value)

    def _copy_row(self, txn: Any, handles: dict[str, Any], number: int, key: bytes, value: bytes) -> None:
        self.found[number] += 1
        self.result.rows += 1
        _put(txn, handles[ROWS], [(key, value)])
        row = decode_row(key, value)
        if row is not None:  # a corrupt row is quarantined when it is first read
            for dot in row_log_dots(row[1]):
                at = LOG_KEY.pack(number, *dot)
                _put(txn, handles[LOG], [(at, encode_log(at, key))])
            if row_dead(row[1]):
                self.dead[number] += 1
                _put(txn, handles[DEAD], [(key, b"")])

    def _copy_log(self, txn: Any, handles: dict[str, Any], published: bool) -> None:
        """Copy the event log entries of corrupt and missing rows, since they identify those rows."""
        for at, value in self._pairs(LOG):
            key = decode_log(at, value)
            if key is None:
                continue
            if txn.get(key, db=handles[ROWS]) is None:
                self._record_lost(NUMBER.unpack_from(key)[0], key, b"")
                if not published:
                    continue
            if txn.get(at, db=handles[LOG]) is None:
                _put(txn, handles[LOG], [(at, value)])

    def _record_lost(self, number: int, key: bytes, value: bytes) -> None:
        self.lost.setdefault(number, {})[key] = rowkey_of(key, value) or b""

    def _update_record(self, record: list[Any], number: int, published: bool) -> None:
        """Update a bucket's record to match what was recovered."""
        lost, expected = self.lost.get(number, {}), record[ROWS_AT]
        missing = expected - self.found[number]
        if not missing and not lost and self.pages.both:
            record[DEAD_AT] = self.dead[number]
            return
        if record[STATE_AT] == HIDDEN:  # the snapshot transfer will be repeated
            record[STATE_AT], record[SCAN_AT] = DROPPED, None
        elif record[STATE_AT] != DROPPED and published:
            self._quarantine(record, number, lost, missing)
        elif record[STATE_AT] != DROPPED:
            self.result.forgotten += missing
        record[0], record[DEAD_AT] = None, self.dead[number]
        record[ROWS_AT] = self.found[number] + (len(lost) if published else 0)

    def _quarantine(self, record: list[Any], number: int, lost: dict[bytes, bytes], missing: int) -> None:
        damaged = dict(zip(record[DAMAGED_AT][::2], record[DAMAGED_AT][1::2], strict=True)) | lost
        self.result.quarantined += len(lost)
        if missing != len(lost) or not self.pages.both:
            self.result.unknown += max(missing - len(lost), 1)
            damaged[NUMBER.pack(number)] = b""
        record[DAMAGED_AT] = [item for pair in damaged.items() for item in pair]


def _put(txn: Any, handle: Any, pairs: Pairs) -> None:
    for key, value in pairs:
        txn.put(key, value, db=handle)
