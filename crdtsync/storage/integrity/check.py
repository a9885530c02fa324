"""Offline verification of a closed store, with problems reported in plain words."""

from __future__ import annotations

import os
from contextlib import closing
from itertools import chain
from pathlib import Path
from typing import Any

import msgspec

from crdtsync.errors import CrdtsyncError, StoreDamaged
from crdtsync.storage.bucket import DROPPED, LIVE
from crdtsync.storage.checkpointer import IDENTITY, MEMBERS, POSITION
from crdtsync.storage.directory import JOURNAL, TABLE, Directory
from crdtsync.storage.feed.deletion_log import DeletionLog, decode_entry
from crdtsync.storage.integrity import clean_shutdown
from crdtsync.storage.integrity.check_bucket import BucketRecord, check_bucket
from crdtsync.storage.sync.rescue_file import decode_rescue
from crdtsync.storage.table.encoding import (
    ACTORS,
    BUCKETS,
    DELETIONS,
    META,
    OLD_REQUESTS,
    REQUESTS,
    decode_meta,
    number_of,
    unpack,
)
from crdtsync.storage.table.kv import Snapshot
from crdtsync.storage.table.lmdb_kv import LmdbMap
from crdtsync.storage.table.redo import with_pending
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.framing import Position
from crdtsync.storage.wal.mmap_disk import PlainDisk
from crdtsync.storage.wal.record_types import members_of
from crdtsync.storage.wal.replay import describe, replay

PROBLEMS_MAX = 100  # most problems to list individually


class Report(msgspec.Struct):
    """The result of `check`."""

    path: str
    problems: list[str] = []  # empty if the store is intact
    notes: list[str] = []  # observations that are not problems
    figures: dict[str, int] = {}  # items checked: buckets, rows, dead_rows, log_entries, actors, journal_records

    @property
    def ok(self) -> bool:
        """Whether no problem was found."""
        return not self.problems

    def problem(self, text: str) -> None:
        """Record a problem."""
        self.figures["problems"] = self.figures.get("problems", 0) + 1
        if len(self.problems) < PROBLEMS_MAX:
            self.problems.append(text)

    def count(self, what: str, by: int = 1) -> None:
        """Add to the number of items checked."""
        self.figures[what] = self.figures.get(what, 0) + by

    def lines(self) -> list[str]:
        """Return the report as text, one finding per line."""
        lines = [f"WRONG  {problem}" for problem in self.problems]
        hidden = self.figures.get("problems", 0) - len(self.problems)
        if hidden:
            lines.append(f"WRONG  ... and {hidden} more.")
        lines += [f"note   {note}" for note in self.notes]
        seen = ", ".join(counted(value, name.replace("_", " ")) for name, value in self.figures.items())
        verdict = "is sound" if self.ok else "is DAMAGED"
        return [*lines, f"{self.path} {verdict} ({seen})."]


def counted(number: int, what: str) -> str:
    """Format a number with its noun. `what` is given in the plural."""
    one = what.removesuffix("ies") + "y" if what.endswith("ies") else what.removesuffix("s")
    return f"{number:,} {one if number == 1 else what}"


def check(path: str | os.PathLike[str]) -> Report:
    """Verify the closed store at `path` without changing it.

    Raises FileNotFoundError, StoreInUse, ForeignDirectory or UnsupportedFormat if the store cannot be checked at all.
    """
    report = Report(str(path))
    if not Path(path).is_dir():
        raise FileNotFoundError(f"{path} is not a directory")
    try:
        directory = Directory(path, create=False)
    except StoreDamaged as error:
        report.problem(error.message)
        return report
    try:
        if _check_structure(directory.path / TABLE, report):
            _check_table(directory.path, report)
        _check_rescue_files(directory.path, report)
    finally:
        directory.close()
    return report


def _check_structure(table: Path, report: Report) -> bool:
    """Return whether LMDB can safely open the file. Some kinds of corruption make it abort the process."""
    if not table.exists():
        report.problem(f"{table.name} is missing.")
        return False
    problems = clean_shutdown.problems(table)
    for problem in problems:
        report.problem(f"{table.name}: {problem}.")
    return not problems


def _check_table(path: Path, report: Report) -> None:
    try:
        table = LmdbMap(path / TABLE, 1 << 30, is_read_only=True)
    except CrdtsyncError as error:
        report.problem(error.message)
        return
    try:
        with closing(with_pending(table.snapshot())) as snapshot:
            _check_content(path, snapshot, report)
    except StoreDamaged as error:
        report.problem(error.message)
    finally:
        table.close()


def _check_content(path: Path, snapshot: Snapshot, report: Report) -> None:
    """Check the meta entries, then everything else against them."""
    meta: dict[bytes, Any] = {}
    for key in (IDENTITY, POSITION, MEMBERS):
        value = snapshot.get(META, key)
        try:
            if value is None:
                raise StoreDamaged(f"The row table lacks its {key.decode()}.")
            meta[key] = decode_meta(key, value, key.decode())
        except StoreDamaged as error:
            report.problem(error.message)
    if len(meta) < 3:
        return
    members_of(meta[MEMBERS])
    actors = _check_actors(snapshot, report)
    buckets = _read_buckets(snapshot, report)
    for bucket in buckets.values():
        check_bucket(snapshot, bucket, actors, report)
    _check_requests(snapshot, actors, report)
    _check_deletions(snapshot, report)
    _check_wal(path, meta[IDENTITY][1], Position(*meta[POSITION]), set(buckets), report)


def _check_actors(snapshot: Snapshot, report: Report) -> int:
    """Check the actor table and return the number of actor indexes."""
    seen: dict[int, int] = {}
    expected = 0
    for key, value in snapshot.range(ACTORS, b""):
        index = number_of(key)
        try:
            actor = decode_meta(key, value, f"actor {index}")
        except StoreDamaged as error:
            report.problem(error.message)
            actor = None
        if index != expected:
            report.problem(f"Actor index {index} follows where {expected} was expected.")
        if actor is not None and (actor in seen or (actor == 0 and index)):
            report.problem(f"Actor {index} has the id {actor:#x} of actor {seen.get(actor, 0)}.")
        if actor is not None:
            seen[actor] = index
        expected = index + 1
        report.count("actors")
    return expected


def _read_buckets(snapshot: Snapshot, report: Report) -> dict[int, BucketRecord]:
    found: dict[int, BucketRecord] = {}
    names: set[str] = set()
    for key, value in snapshot.range(BUCKETS, b""):
        number = number_of(key)
        try:
            bucket = BucketRecord(number, decode_meta(key, value, f"record of bucket {number}"))
        except StoreDamaged as error:
            report.problem(error.message)
            continue
        if bucket.state == LIVE and bucket.name in names:
            report.problem(f"Two buckets have the name {bucket.name!r}.")
        if bucket.state == LIVE:
            names.add(bucket.name)
        if bucket.state != DROPPED:
            report.count("buckets")
            found[number] = bucket
    receiving = {bucket.name for bucket in found.values() if bucket.staged is not None}
    for bucket in found.values():
        bucket.open_end = bucket.name in receiving  # a snapshot transfer's rows are ahead of the vector until it ends
    return found


def _check_requests(snapshot: Snapshot, actors: int, report: Report) -> None:
    """Check the idempotency keys: each is unique in its bucket, stored under its number, and names a known actor."""
    seen: set[tuple[str, str]] = set()
    for key, value in chain(snapshot.range(OLD_REQUESTS, b""), snapshot.range(REQUESTS, b"")):
        at = number_of(key)
        try:
            number, bucket, request, _, _, actor, _, *_ = decode_meta(key, value, f"entry of request {at}")
        except StoreDamaged as error:
            report.problem(error.message)
            continue
        if number != at or actor >= actors or (bucket, request) in seen:
            report.problem(f"The entry of request {at}, {request!r} of bucket {bucket!r}, contradicts the others.")
        seen.add((bucket, request))
        report.count("requests")


def _check_deletions(snapshot: Snapshot, report: Report) -> None:
    """Verify the checksums of the deletion log."""
    try:
        DeletionLog(0, 0).load(snapshot)
        for key, value in snapshot.range(DELETIONS, b""):
            decode_entry(key, value)
            report.count("logged_deletions")
    except StoreDamaged as error:
        report.problem(error.message)


def _check_wal(path: Path, store: int, start: Position, buckets: set[int], report: Report) -> None:
    """Check every WAL record after the checkpoint. A torn tail is normal after a crash and is only noted."""

    def check_record(data: bytes) -> None:
        fields = unpack(data)
        if fields[0] == record_types.BUCKET:
            buckets.add(fields[1])
        elif fields[0] == record_types.ANSWER and fields[3] and fields[2] not in buckets:
            report.notes.append(f"A WAL record refers to bucket {fields[2]}, which has been dropped.")
        elif (
            fields[0] in (record_types.WRITE, record_types.JOIN, record_types.COLLECT, record_types.ROWS)
            and fields[1] not in buckets
        ):
            report.notes.append(f"A WAL record refers to bucket {fields[1]}, which has been dropped.")
        report.count("journal_records")

    try:
        ending = replay(PlainDisk(path / JOURNAL), store, start, check_record)
    except (OSError, CrdtsyncError) as error:
        report.problem(f"Cannot read the write-ahead log: {error}.")
        return
    if ending.damaged or ending.dropped:
        report.problem(describe(ending))
    elif ending.problem:
        report.notes.append(f"The WAL ends in a torn record, which is normal after a crash: {ending.problem}.")


def _check_rescue_files(path: Path, report: Report) -> None:
    journal = path / JOURNAL
    for name in sorted(os.listdir(journal)) if journal.is_dir() else []:
        if name.endswith(".damaged"):
            report.notes.append(f"{JOURNAL}/{name} was quarantined as corrupt.")
        elif name.startswith("rescue-"):
            try:
                rescue = decode_rescue((journal / name).read_bytes())
                rows = sum(part.count for part in rescue.parts)
                report.notes.append(f"{JOURNAL}/{name} holds {rows} rows rescued from bucket {rescue.bucket!r}.")
            except CrdtsyncError as error:
                report.problem(f"{JOURNAL}/{name}: {error.message}")
