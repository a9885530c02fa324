"""Which partition has a record.  Stored records depend on the answer, so it never changes.

Databases compute it too, so that each partition can ask for only its rows (`connectors/sql/share_filter.py`).  SQL
cannot find a key's plain form.  So the formula ignores all that `plain_form` changes in a *regular* key, which is one
without a match of `IRREGULAR`:

1. Take the key in lower case, without `PUNCTUATION`.
2. If only digits are left, the hash is the number that the last 18 make, times `MULTIPLIER`, modulo `PRIME`.
3. Otherwise remove zeros and full stops too.  The hash is the first 7 hexadecimal digits of the SHA-256 of the rest.

Any other key is brought into its plain form first.  If that is not ASCII or has a time stamp, no regular key has it,
and the hash is the faster XXH3.
"""

from __future__ import annotations

import re
from hashlib import sha256
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from crdtsync.hub.kit.spelling import plain_form

TIME_STAMP = "-[0-9][0-9][ Tt]+[0-9][0-9]:"
# Anything but printable ASCII, an escape, a time stamp, or what may be a whole number with a decimal point.  Python,
# PostgreSQL, MySQL and MariaDB read the pattern alike.
IRREGULAR = f"[^ -~]|[%&]|{TIME_STAMP}|[.]0*[ ]*$"
PUNCTUATION = "-+{} "
FILLERS = "0."
NUMBER_DIGITS = 18  # which fit into a BIGINT
PRIME, MULTIPLIER = 2**31 - 1, 1_583_458_089  # so does their product
DIGEST_DIGITS = 7

is_irregular = re.compile(IRREGULAR).search
_has_time_stamp = re.compile(TIME_STAMP).search
_PUNCTUATION, _FILLERS = PUNCTUATION.encode(), FILLERS.encode()


def partition_of(key: str, partitions: int) -> int:
    """The number of the partition that has the record with this key, among so many.

    All spellings of a key have the same one, since a system may answer the key 007 with 7.
    """
    is_ascii = key.isascii()
    if is_ascii and key.isdigit():
        return int(key[-NUMBER_DIGITS:]) * MULTIPLIER % PRIME % partitions
    if not is_ascii or _has_time_stamp(key) or is_irregular(key):  # the first two only save time
        key = plain_form(key)
        if not key.isascii() or _has_time_stamp(key):
            return xxh3_64_intdigest(key.encode(errors="replace")) % partitions
    bare = key.encode().lower().translate(None, _PUNCTUATION)
    if bare.isdigit():
        return int(bare[-NUMBER_DIGITS:]) * MULTIPLIER % PRIME % partitions
    return int(sha256(bare.translate(None, _FILLERS)).hexdigest()[:DIGEST_DIGITS], 16) % partitions


class Share(NamedTuple):
    """The records of an entity that one partition has."""

    number: int
    partitions: int

    def has(self, key: str | None) -> bool:
        """What has no readable key is the first partition's to report."""
        return self.number == (0 if key is None else partition_of(key, self.partitions))
