"""Checks one B-tree of an LMDB 0.9 file that has no duplicate keys. It reads the file, and never maps it.

    page     u64 its number, u16 unused, u16 kind (1 branch, 2 leaf, 4 overflow), u16 lower, u16 upper, then u16 offsets
             of the nodes up to `lower`. The nodes lie from `upper` on. An overflow page has a u32 page count instead.
    branch   u48 child page, u16 key size, key. The first node's key is not used.
    leaf     u32 value size, u16 flags (1: the value is on overflow pages), u16 key size, key, value or u64 first page

All numbers are little-endian.
"""

from __future__ import annotations

import struct
from typing import Any

from crdtsync.support.portable.files import read_at

PAGE, NODE, OVERFLOW = struct.Struct("<QxxHHH"), struct.Struct("<IHH"), struct.Struct("<QxxHI")
BRANCH_PAGE, LEAF_PAGE, OVERFLOW_PAGE = 1, 2, 4
KEY_MAX, DEPTH_MAX = 511, 31


def tree_walk(
    file: int, page_size: int, used: bytearray, root: int, depth: int, nodes: list[Any] | None = None
) -> tuple[int, int, int, int] | None:
    """Check a B-tree. Return its branch pages, leaf pages, overflow pages and entries, or None if it looks corrupt.

    `used` has a byte for each page of the file. The tree's pages must have 0 there, and get 1. Its keys must ascend. If
    `nodes` is given, keys and flags are left to the caller, who gets each entry as (key, flags, value). A value on
    overflow pages is given as (first page, size).
    """
    if not 1 <= depth <= DEPTH_MAX or not 512 <= page_size <= 32768:
        return None
    walk = _Walk(file, page_size, used, nodes)
    return (walk.branches, walk.leaves, walk.overflows, walk.entries) if walk.page(root, depth) else None


class _Walk:
    def __init__(self, file: int, size: int, used: bytearray, nodes: list[Any] | None) -> None:
        self.file, self.size, self.used, self.nodes = file, size, used, nodes
        self.branches = self.leaves = self.overflows = self.entries = 0
        self.last = b""

    def claim(self, page: int, count: int) -> bool:
        if page + count > len(self.used) or 1 in self.used[page : page + count]:
            return False
        self.used[page : page + count] = b"\1" * count
        return True

    def page(self, number: int, height: int) -> bool:
        page = read_at(self.file, self.size, number * self.size) if self.claim(number, 1) else b""
        if len(page) < self.size:
            return False
        stored, kind, lower, upper = PAGE.unpack_from(page)
        expected = BRANCH_PAGE if height > 1 else LEAF_PAGE
        if (stored, kind) != (number, expected) or not PAGE.size < lower <= upper <= self.size or lower % 2:
            return False
        self.branches += height > 1
        self.leaves += height == 1
        before = None
        for place, (offset,) in enumerate(struct.iter_unpack("<H", page[PAGE.size : lower])):
            if not upper <= offset <= self.size - NODE.size:
                return False
            size, flags, key_size = NODE.unpack_from(page, offset)
            end = offset + NODE.size + key_size
            key = page[offset + NODE.size : end]
            if key_size > KEY_MAX or end > self.size:
                return False
            if height == 1:
                intact = self.entry(key, flags, size, page[end : end + (8 if flags == 1 else size)])
            else:
                ordered = before is None or self.nodes is not None or key > before
                intact, before = ordered and self.page(size | flags << 32, height - 1), key if place else None
            if not intact:
                return False
        return True

    def entry(self, key: bytes, flags: int, size: int, value: bytes) -> bool:
        if len(value) < (8 if flags == 1 else size):
            return False
        first, count = int.from_bytes(value[:8], "little"), (PAGE.size - 1 + size) // self.size + 1
        if flags == 1:
            head = read_at(self.file, PAGE.size, first * self.size) if self.claim(first, count) else b""
            if len(head) < PAGE.size or OVERFLOW.unpack(head) != (first, OVERFLOW_PAGE, count):
                return False
            self.overflows += count
        self.entries += 1
        if self.nodes is not None:
            self.nodes.append((key, flags, (first, size) if flags == 1 else value))
            return True
        intact, self.last = flags <= 1 and key > self.last, key
        return intact
