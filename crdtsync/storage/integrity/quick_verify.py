"""A fast structural check of a row table, for the LMDB features that crdtsync uses.

It accepts only files that py-lmdb's verifier accepts too. That verifier is far slower, but knows every LMDB format and
names the problems, so it gets each file that is not accepted here.
"""

from __future__ import annotations

import os
import struct
import sys
from itertools import pairwise
from pathlib import Path
from typing import Any

from crdtsync.kernels import tree_walk
from crdtsync.storage.integrity.lmdb_pages import DATABASE, HEADER, MAGIC, META, META_PAGE, NO_PAGE, SUBTREE, VERSION
from crdtsync.support.portable.files import read_at

READ_AHEAD = 1 << 20  # bytes per read
DUPLICATE_FLAGS = 0x74  # of a database; the free list's record also holds flags of the environment


def is_intact(table: Path) -> bool:
    """Return True if every page is sound and is either in one tree or on the free list. Raises OSError."""
    with open(table, "rb", buffering=0) as file:
        block = bytearray(READ_AHEAD)
        while file.readinto(block):  # after a reboot, reading in file order is far faster than in tree order
            pass
        try:
            return sys.byteorder == "little" and _Check(file.fileno()).run()
        except struct.error:  # the file or a record is cut off
            return False


class _Check:
    """The check of one open file."""

    def __init__(self, file: int) -> None:
        self._file, self._size, self._used = file, 0, bytearray()

    def run(self) -> bool:
        self._size = DATABASE.unpack(META.unpack(read_at(self._file, META.size, HEADER.size))[4])[0]
        metas = [meta for number in (0, 1) if (meta := self._meta(number))]
        if len(metas) < 2 or self._size.bit_count() != 1:
            return False
        *_, free, main, last_page, transaction = max(metas, key=lambda meta: meta[7])
        if not transaction or not 0 < last_page < os.fstat(self._file).st_size // self._size:
            return False
        self._used = bytearray(b"\1\1") + bytearray(last_page - 1)
        return self._databases(main) and self._free_list(free, transaction) and 0 not in self._used

    def _meta(self, number: int) -> tuple[Any, ...] | None:
        data = read_at(self._file, HEADER.size + META.size, number * self._size)
        (stored, _, flags, _, _), meta = HEADER.unpack_from(data), META.unpack_from(data, HEADER.size)
        found = stored, flags, *meta[:2], DATABASE.unpack(meta[4])[0], meta[7] % 2
        return meta if found == (number, META_PAGE, MAGIC, VERSION, self._size, number) else None

    def _tree(self, record: bytes, nodes: list[Any] | None = None) -> bool:
        _, _, depth, *counts, root = DATABASE.unpack(record)
        if root == NO_PAGE:
            return not depth and not any(counts)
        return tree_walk(self._file, self._size, self._used, root, depth, nodes) == tuple(counts)

    def _databases(self, main: bytes) -> bool:
        nodes: list[Any] = []
        if not _is_plain(main) or not self._tree(main, nodes) or not _ascend([name for name, _, _ in nodes]):
            return False
        return all(flags == SUBTREE and _is_plain(record) and self._tree(record) for _, flags, record in nodes)

    def _free_list(self, record: bytes, transaction: int) -> bool:
        """Check the tree that maps each transaction to the pages that it freed, and mark those pages."""
        nodes: list[Any] = []
        if DATABASE.unpack(record)[1] & DUPLICATE_FLAGS or not self._tree(record, nodes):
            return False
        for _, flags, value in nodes:
            data = read_at(self._file, value[1], value[0] * self._size + HEADER.size) if flags == 1 else value
            count, *pages = struct.unpack(f"<{len(data) // 8 or 1}Q", data)
            if flags > 1 or count != len(pages) or not _ascend(pages[::-1]):
                return False
            for page in pages:
                if page >= len(self._used) or self._used[page]:
                    return False
                self._used[page] = 1
        return _ascend([0, *(struct.unpack("<Q", key)[0] for key, _, _ in nodes), transaction + 1])


def _is_plain(record: bytes) -> bool:
    """Return whether a database has no flags, so its keys are unique and in byte order."""
    return DATABASE.unpack(record)[:2] == (0, 0)


def _ascend(items: list[Any]) -> bool:
    return all(one < other for one, other in pairwise(items))
