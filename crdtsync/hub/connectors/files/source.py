"""Inbound flows: finds the files of a resource, and reads those that are complete.

The version of a row is the modification time of its file, so a newer file overrides an older one however often either
is read.  A file is resumed by skipping rows, which works for every format and rebuilds the set of keys seen so far.
"""

from __future__ import annotations

import glob
import hashlib
import logging
import os
import stat
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

from crdtsync import encryption
from crdtsync.errors import CannotDecrypt
from crdtsync.files import Row, Table, UnreadableFile, open_table
from crdtsync.files.text import WrongEncoding
from crdtsync.hub.connector import IDLE_SECONDS, Event, Page, Problem, Unavailable
from crdtsync.hub.connectors.files.options import Settings
from crdtsync.hub.connectors.files.rows import RowRules
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub.files")

PAGE = 1000  # rows
PAGE_BYTES = 4 << 20
FILES_MAX = 10_000  # the position has an entry for each
UNTERMINATED = 5  # a file that ends in the middle of a line waits this many times `settle`
TEMPORARY = (".tmp", ".part", ".partial", ".filepart", ".crdownload", ".swp", "~")
SELF_CHECKING = (b"PAR1", b"PK\x03\x04", b"\x1f\x8b", *encryption.MAGICS)  # files that show whether they are whole
DONE = -1  # in place of the number of rows that have been read


class Found(NamedTuple):
    """A file as it was when the folder was listed.  Sorts oldest first."""

    version: int  # microseconds since 1970
    name: str  # relative to `path`
    stamp: int  # changes when the file does
    changed: float  # when it last changed here; unlike the modification time, no program can set this
    label: str  # the name as valid Unicode


class Source:
    """The files of one flow.  Its methods raise Unavailable or OSError."""

    def __init__(self, root: Path, settings: Settings, flow: Flow, keys: encryption.Keys = ()) -> None:
        """`keys` are the identities for encrypted files."""
        self._root, self._settings, self._flow, self._keys = root, settings, flow, keys
        self._rules = RowRules(flow)

    def present(self) -> dict[str, Any]:
        """The position at which every file counts as read."""
        return {_id(file): [file.stamp, file.version, DONE] for file in self._list() if self._marked(file)}

    def poll(self, position: dict[str, Any]) -> Iterator[Page]:
        """The rows of new and changed files.  The position is {file: [stamp, version, rows read]}."""
        files = self._list()
        state = {name: position[name] for name in map(_id, files) if name in position}
        events: list[Event] = []
        for file in files:
            stamp, version, count = state.get(_id(file), (None, -1, 0))
            if stamp != file.stamp:  # a file that is restored from a backup is older than the one it replaces
                version, count = max(file.version, version + 1), 0
            if count == DONE or not self._marked(file) or self._unsettled(file):
                continue
            for chunk, read in self._read(file._replace(version=version), count):
                state[_id(file)] = [file.stamp, version, read]
                events += chunk
                if read != DONE or len(events) >= PAGE:
                    yield Page(events, dict(state))
                    events = []
        yield Page(events, state)

    def scan(self, position: list[Any] | None) -> Iterator[Page]:
        """The rows of all files.  The position is [version, file, stamp, rows read]."""
        files = [file for file in self._list() if self._marked(file)]
        total = sum(map(self._count, files))
        yield Page(total=total)
        deadline = time.monotonic() + self._settings.settle * UNTERMINATED + IDLE_SECONDS
        for file in files:
            place = [file.version, os.fsencode(file.name), file.stamp]
            count = position[3] if position and position[:3] == place else 0
            if count == DONE or (position and place[:2] < position[:2]):
                continue
            while (wait := self._unsettled(file)) and time.monotonic() < deadline:
                time.sleep(min(wait, IDLE_SECONDS))
                yield Page(total=total)
            for events, read in self._read(file, count):
                yield Page(events, [*place, read], total)

    def _list(self) -> list[Found]:
        if not self._root.is_dir():
            raise Unavailable(f"The folder {self._root} does not exist. Create it, or correct `path`.")
        os.scandir(self._root).close()  # glob would take a folder that it may not read for an empty one
        pattern, marker, files = self._flow.resource, self._settings.marker, []
        if (self._root / pattern).is_dir():
            pattern = f"{glob.escape(pattern)}/*"
        literal = (self._root / pattern).is_file()
        for name in [pattern] if literal else set(glob.iglob(pattern, root_dir=self._root, recursive=True)):
            base = os.path.basename(name)
            if not literal and (base.startswith(("_", "~$")) or base.endswith((*TEMPORARY, marker or "~"))):
                continue
            try:
                status = (self._root / name).stat()
            except FileNotFoundError:
                continue
            if stat.S_ISREG(status.st_mode):
                version = min(status.st_mtime_ns, status.st_ctime_ns) // 1000  # a future date would block later files
                label = os.fsencode(name).decode(errors="replace")
                files.append(Found(version, name, _stamp(status), status.st_ctime, label))
        if len(files) > FILES_MAX:
            raise Unavailable(f"More than {FILES_MAX:,} files match {pattern}. Move away those that have been read.")
        return sorted(files)

    def _marked(self, file: Found) -> bool:
        """Whether the file has a marker that is not left over from an earlier version, or needs none."""
        try:
            marker = self._settings.marker
            return not marker or (self._root / (file.name + marker)).stat().st_mtime_ns // 1000 >= file.version
        except FileNotFoundError:
            return False

    def _unsettled(self, file: Found) -> float:
        """Seconds until the file has been unchanged for long enough."""
        settle, age = 0 if self._settings.marker else self._settings.settle, time.time() - file.changed
        if not settle or age >= settle * UNTERMINATED:
            return 0
        try:
            with (self._root / file.name).open("rb") as stream:
                self_checking = stream.read(encryption.HEAD_BYTES).startswith(SELF_CHECKING)
                stream.seek(max(0, stream.seek(0, os.SEEK_END) - 4))
                ended = self_checking or stream.read().rstrip(b"\0").endswith((b"\n", b"\r"))
        except (FileNotFoundError, PermissionError):
            ended = True  # `_read` deals with both
        return max(0, settle * (1 if ended else UNTERMINATED) - age)

    @contextmanager
    def _table(self, stream: BinaryIO, file: Found) -> Iterator[Table]:
        """Raises UnreadableFile."""
        try:
            with encryption.whole_plaintext(stream, "The file", self._keys) as plain:
                yield open_table(plain, file.name, self._rules.layout)
        except CannotDecrypt as error:
            advice = "Copy it again, or correct the flow's `identity_file` and run `crdtsync hub backfill`."
            raise UnreadableFile(f"{error.message} {advice}") from None
        except WrongEncoding as error:  # a poll reads only files that have changed
            raise UnreadableFile(f"{error.message} After setting it, run `crdtsync hub backfill`.") from None

    def _count(self, file: Found) -> int:
        try:
            with (self._root / file.name).open("rb") as stream, self._table(stream, file) as table:
                return table.total
        except (UnreadableFile, FileNotFoundError):
            return 0

    def _read(self, file: Found, count: int) -> Iterator[tuple[list[Event], int]]:
        """(events, rows read so far or DONE), after the first `count` rows."""
        try:
            with (self._root / file.name).open("rb") as stream:
                for events, read in self._chunks(stream, file, count):
                    if _stamp(os.fstat(stream.fileno())) != file.stamp:
                        log.info("%s is still being written. A later poll reads it.", file.label)
                        return
                    yield events, read
        except FileNotFoundError:
            return

    def _chunks(self, stream: Any, file: Found, count: int) -> Iterator[tuple[list[Event], int]]:
        events: list[Event] = []
        try:
            with self._table(stream, file) as table, closing(self._rules.apply(table, file.label)) as rows:
                size = 0
                for row, deleted in islice(rows, count, None):
                    events.append(self._event(file, row, table.unit, deleted))
                    size += row.size
                    if len(events) == PAGE or size > PAGE_BYTES:
                        count += len(events)
                        yield events, count
                        events, size = [], 0
        except UnreadableFile as error:
            events.append(self._event(file, Row(0, {}, str(error))))
        yield events, DONE

    def _event(self, file: Found, row: Row, unit: str = "", deleted: bool = False) -> Event:
        label = file.label
        event = Event(self._flow.resource, row.data, deleted, time=file.version / 1e6, version=file.version)
        event.shares_key = True  # a row that `where` excludes is no duplicate
        event.correlation = f"{label}:{row.number}" if row.number else label
        if row.error:
            event.error = f"{label}, {unit} {row.number}: {row.error}" if row.number else f"{label}: {row.error}"
        return event

    def check(self) -> list[Problem]:
        """Reads the header of the newest file."""
        flow, files = self._flow, self._list()
        if not files:
            return [Problem(f"No file matches {flow.resource} in {self._root} yet.", flow, "resource", warning=True)]
        newest = files[-1]
        try:
            with (self._root / newest.name).open("rb") as stream, self._table(stream, newest) as table:
                columns = table.columns
        except UnreadableFile as error:
            return [Problem(f"{newest.label}: {error}", flow, "resource")]
        return [
            Problem(f"{newest.label} has no column {name!r}, so it will not set that field.", flow, "map", warning=True)
            for name in self._rules.mapped
            if columns is not None and name not in columns
        ]


def _hash(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=8).digest()


def _id(file: Found) -> str:
    return _hash(os.fsencode(file.name)).hex()


def _stamp(status: os.stat_result) -> int:
    return int.from_bytes(_hash(f"{status.st_size} {status.st_mtime_ns}".encode()))
