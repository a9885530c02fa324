"""Which partition has a record.  Stored records depend on the answer, so it never changes."""

from __future__ import annotations

from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from crdtsync.hub.spelling import plain_form


def partition_of(key: str, partitions: int) -> int:
    """The number of the partition that has the record with this key, among so many.

    All spellings of a key have the same one, since a system may answer the key 007 with 7.
    """
    is_plain = key.isascii() and key.isdigit() and key[0] != "0"
    return xxh3_64_intdigest((key if is_plain else plain_form(key)).encode(errors="replace")) % partitions


class Share(NamedTuple):
    """The records of an entity that one partition has."""

    number: int
    partitions: int

    def has(self, key: str | None) -> bool:
        """What has no readable key is the first partition's to report."""
        return self.number == (0 if key is None else partition_of(key, self.partitions))
