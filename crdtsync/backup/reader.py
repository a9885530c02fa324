"""Reads a backup file. Every byte is checksummed before use, and rows are validated as untrusted input."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from typing import Any, BinaryIO, NamedTuple, TypeVar

import msgspec

from crdtsync.backup import content, framing
from crdtsync.backup.content import Header, Section, Summary
from crdtsync.config import Config
from crdtsync.encryption import Keys, open_plaintext
from crdtsync.errors import BackupDamaged, CrdtsyncError
from crdtsync.kernels import keys_unpack
from crdtsync.rows.packed import PackedRows
from crdtsync.storage.sync.validate import ValidatedChunk, check_part, check_table

EXPANDED = 4  # a payload may decompress to framing.SMALL_MAX plus this many times part_bytes_max
T = TypeVar("T")


class Rows(NamedTuple):
    """A validated chunk of a section's rows."""

    section: int
    staged: ValidatedChunk


class Kept(NamedTuple):
    """The end of a key range in a section. `keys` are the unchanged keys in the range that still exist."""

    section: int
    until: bytes
    keys: PackedRows


class Backup:
    """One backup file. The header and sections are read on open; `parts` reads the rest, reopening if needed."""

    header: Header
    sections: list[Section]
    config: Config

    def __init__(self, path: str | os.PathLike[str], keys: Keys = ()) -> None:
        """Open the file and read its header and sections. `keys` are the identities for an encrypted one.

        Raises BackupDamaged, CannotDecrypt, UnsupportedFormat, OSError.
        """
        self.path, self._keys = os.fspath(path), keys
        if not stat.S_ISREG(os.stat(self.path).st_mode):  # reading a pipe or a device could block forever
            raise BackupDamaged(f"{self.path} is not a crdtsync backup: it is not a regular file.")
        self._file: BinaryIO = open_plaintext(self.path, keys)
        try:
            self.bytes = os.stat(self.path).st_size
            self._records = framing.RecordReader(self._file, self.path, self.bytes)
            self._read_head()
        except BaseException:
            self._file.close()
            raise
        self.rows = self.kept = 0

    def _read_head(self) -> None:
        """Read the header and contents records that start every backup."""
        self.header = self._decode(framing.HEADER, content.decode_header)
        try:
            self.config = self.header.config()
        except CrdtsyncError as error:
            raise self._records.fault(error.message) from error
        self._records.expanded_max += EXPANDED * self.header.settings.part_bytes_max
        self.sections = self._decode(framing.CONTENTS, content.decode_contents)
        for section in self.sections:
            self._check_section(section)
        names = [section.name.encode() for section in self.sections]
        if names != sorted(set(names)) or not 0 < self.header.cluster < 2**64:
            raise BackupDamaged(f"{self.path}: its buckets are not in order, or it names no cluster.")

    def _check_section(self, section: Section) -> None:
        try:
            section.check()
        except (CrdtsyncError, ValueError) as error:
            raise BackupDamaged(f"{self.path}: bucket {section.name!r}: {error}.") from error

    def _decode(self, kind: int, decode: Callable[[bytes], T]) -> T:
        record = self._records.next()
        if record.kind != kind:
            raise BackupDamaged(f"{self.path}: expected a record of kind {kind}, found kind {record.kind}.")
        return self._decode_payload(record.payload, decode)

    def _decode_payload(self, payload: bytes, decode: Callable[[bytes], T]) -> T:
        try:
            return decode(payload)
        except (msgspec.DecodeError, ValueError) as error:
            raise self._records.fault(f"its payload cannot be decoded ({error})") from error

    @property
    def incremental(self) -> bool:
        """Whether it builds on another backup."""
        return any(section.flat_base for section in self.sections)

    @property
    def offset(self) -> int:
        """Bytes read so far."""
        return self._records.offset

    # -- rows and kept keys

    def parts(self) -> Iterator[Rows | Kept]:
        """Yield the records that follow the contents. The file is fully verified only once the iterator is exhausted.

        Raises BackupDamaged, CannotDecrypt.
        """
        if self._file.closed:
            self._file = open_plaintext(self.path, self._keys)
            self._records.go_on_in(self._file)
        at, ended = 0, False  # the current section, and whether its last key range has ended
        while True:
            record = self._records.next()
            if record.kind == framing.END:
                self._end(record)
                self._check_ranges(at, len(self.sections), ended)
                return
            if record.kind not in (framing.ROWS, framing.KEPT):
                raise BackupDamaged(f"{self.path}: a second record of kind {record.kind}.")
            part = self._rows(record) if record.kind == framing.ROWS else self._kept(record)
            if part.section != at:
                self._check_ranges(at, part.section, ended)
                at, ended = part.section, False
            if ended:
                raise self._records.fault("it comes after the end of its bucket")
            ended = isinstance(part, Kept) and part.until == b""
            yield part

    def _check_ranges(self, first: int, stop: int, ended: bool) -> None:
        """Check that each section in range(first, stop) that lists kept keys has listed them to its end."""
        for number in range(first, stop):
            if self.sections[number].kept and not (ended and number == first):
                raise BackupDamaged(f"{self.path}: bucket {self.sections[number].name!r} is incomplete.")
        if stop < first:
            raise self._records.fault("its bucket has already ended")

    def _section(self, number: int) -> Section:
        if not 0 <= number < len(self.sections):
            raise self._records.fault(f"there is no section {number}")
        return self.sections[number]

    def _rows(self, record: framing.Record) -> Rows:
        decoded = self._decode_payload(record.payload, content.decode_rows)
        section = self._section(decoded.section)
        staged = self._checked(
            lambda: check_part(
                PackedRows(tuple(decoded.actors), decoded.count, decoded.keys, decoded.images), self.config
            )
        )
        at = staged.beyond(section.clock)
        if at >= 0:
            raise self._records.fault(f"row {staged.rows[at][0]!r} has an event beyond the backup's version vector")
        self.rows += decoded.count
        return Rows(decoded.section, staged)

    def _kept(self, record: framing.Record) -> Kept:
        decoded = self._decode_payload(record.payload, content.decode_kept)
        if not self._section(decoded.section).kept:
            raise self._records.fault("it lists kept keys for a bucket that has none")
        self._checked(lambda: check_table(decoded.actors, self.header.actors_max))
        self._checked(lambda: keys_unpack(decoded.count, decoded.keys, len(decoded.actors)))
        self.kept += decoded.count
        return Kept(decoded.section, decoded.until, PackedRows(tuple(decoded.actors), decoded.count, decoded.keys, b""))

    def _checked(self, check: Callable[[], Any]) -> Any:
        try:
            return check()
        except CrdtsyncError as error:
            raise self._records.fault(error.message.removesuffix(".")) from error
        except (ValueError, OverflowError) as error:
            raise self._records.fault(str(error)) from error

    def _end(self, record: framing.Record) -> None:
        end = self._decode_payload(record.payload, content.decode_end)
        found = content.EndRecord(self._records.records - 1, self.rows, self.kept, record.before)
        if end != found:
            raise BackupDamaged(f"{self.path}: the totals or the digest in its end record do not match its content.")
        if not self._records.at_end():
            raise BackupDamaged(f"{self.path}: there is data after its end record.")

    def summary(self) -> Summary:
        """Return the backup's summary. `rows` and `kept` count what has been read so far."""
        header = self.header
        return Summary(
            id=header.id, parent=header.parent, cluster=header.cluster, node=header.node, created=header.created,
            token=header.token, incremental=self.incremental, buckets=len(self.sections), rows=self.rows,
            kept=self.kept, bytes=self.bytes, holds=header.holds,
        )  # fmt: skip

    # -- closing

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def __enter__(self) -> Backup:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


def read_summary(path: str | os.PathLike[str], keys: Keys = ()) -> Summary:
    """Return the summary of the backup at `path` from its header alone, so `rows` and `kept` are 0.

    Raises BackupDamaged, CannotDecrypt, UnsupportedFormat, OSError.
    """
    with Backup(path, keys) as backup:
        return backup.summary()
