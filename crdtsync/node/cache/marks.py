"""Marks: each says that the entries which match a pattern are stale if they were written before a timestamp.

An invalidation cannot list the entries that have not arrived yet, so reads check the marks. They are all in one
multi-value register, so that a read finds out with one look whether they have changed. Concurrent values are united.
"""

from __future__ import annotations

from itertools import pairwise
from os.path import commonprefix
from typing import TYPE_CHECKING

from crdtsync.datatypes import mvregister
from crdtsync.errors import ValueTooLarge
from crdtsync.node.cache.entries import Entries
from crdtsync.rows import values
from crdtsync.rows.txn import put_value, remove_if_live, siblings
from crdtsync.support.globs import Pattern, compile_glob, escape_glob

if TYPE_CHECKING:
    from crdtsync.storage.txn import Txn

ROWKEY = b"~cache-marks\0" + mvregister.CODE
BYTES_MAX = 32 * 1024  # of all marks, which pile up only while a replica is away
MARK_BYTES = 16  # what a mark takes besides its pattern


class Marks:
    """The marks of one cache."""

    def __init__(self, entries: Entries) -> None:
        self._entries = entries
        self._bytes_max = min(BYTES_MAX, entries.local.config.cluster.value_bytes_max)
        self._image: bytes | None = None
        self._stamps: dict[bytes, int] = {}
        self._compiled: dict[bytes, Pattern] = {}

    def current(self) -> dict[bytes, int]:
        """Return {pattern: timestamp}, the latest first. Do not change it."""
        if (image := self._entries.get(ROWKEY)) != self._image:
            self._image, self._stamps = image, _marks_in(image)
            self._compiled = {each: self._compiled.get(each) or compile_glob(each) for each in self._stamps}
        return self._stamps

    def covering(self, key: bytes | None, stamp: int) -> int:
        """Return the timestamp of the latest mark that makes a write stale, or 0. An unknown key matches all."""
        for pattern, until in self.current().items():
            if until <= stamp:
                break
            if key is None or self._compiled[pattern].matches(key):
                return until
        return 0

    def check(self, pattern: bytes) -> None:
        """Raise ValueTooLarge unless a mark can have this pattern."""
        if len(pattern) > (most := self._bytes_max // 2):
            raise ValueTooLarge(f"A pattern takes {len(pattern):,} bytes; it may have {most:,}.", hint="Shorten it.")

    def add(self, txn: Txn, pattern: bytes) -> None:
        """Make all that matches a pattern stale. The pattern must have passed `check`."""
        marks = _marks_in(txn.get(ROWKEY))
        marks[pattern] = max(marks.get(pattern, 0), self._entries.present_stamp(txn))
        self._write(txn, marks)

    def drop(self, txn: Txn, done: dict[bytes, int]) -> None:
        """Remove marks, unless they have been renewed."""
        marks = _marks_in(txn.get(ROWKEY))
        if len(kept := {each: until for each, until in marks.items() if until > done.get(each, 0)}) < len(marks):
            self._write(txn, kept)

    def _write(self, txn: Txn, marks: dict[bytes, int]) -> None:
        while len(marks) > 1 and sum(map(len, marks)) + MARK_BYTES * len(marks) > self._bytes_max:
            self._widen(marks)
        if marks:
            put_value(txn, ROWKEY, values.encode(sorted(map(list, marks.items()))))
        else:
            remove_if_live(txn, ROWKEY)

    def _widen(self, marks: dict[bytes, int]) -> None:
        """Replace the most similar marks by one for their common start. That costs misses, and serves nothing stale."""
        starts = {each: (self._compiled.get(each) or compile_glob(each)).start for each in marks}
        common = max((commonprefix(pair) or b"" for pair in pairwise(sorted(starts.values()))), key=len)  # noqa: RUF071
        latest = max([marks.pop(each) for each, start in starts.items() if start.startswith(common)])
        marks[escape_glob(common) + b"*"] = latest


def _marks_in(image: bytes | None) -> dict[bytes, int]:
    marks: dict[bytes, int] = {}
    for pattern, until in sorted((mark for value in siblings(image) for mark in value), key=lambda mark: -mark[1]):
        marks.setdefault(pattern, until)
    return marks
