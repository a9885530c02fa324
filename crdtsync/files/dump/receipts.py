"""Receipts, which keep the amounts of a file from being added to their counters twice.

- An *amount* is an object that an import adds to a counter.  Writing any other object again does no harm.
- A receipt says how many amounts an import has added, with a digest of them.  It is stored in the bucket, by the same
  batch as the amounts, so every node that has these has the receipt too, whenever the import was interrupted.
- Its key is the digest of the first batch's amounts.  So a file is recognized under any name, in any format and from a
  pipe, and after rows were appended or its other columns were corrected.
- It is the one element of a set.  A batch removes the former element, and so fails if another run has replaced that.
"""

from __future__ import annotations

import hashlib
from itertools import accumulate
from typing import TYPE_CHECKING, Any, NamedTuple

from crdtsync.client import raw_writes
from crdtsync.client.objects import Object, handle
from crdtsync.errors import InvalidValue
from crdtsync.files.dump.formats import Line

if TYPE_CHECKING:
    from crdtsync.client.sync.bucket import RemoteBucket
    from crdtsync.node import Bucket

PREFIX = "~import/"
COUNTER_TYPES = frozenset(("gcounter", "pncounter", "decimalcounter", "boundedcounter"))


class Tally(NamedTuple):
    """The amounts of a file up to some line."""

    amounts: int = 0
    digest: bytes = b""

    def after(self, one: Object) -> Tally:
        return Tally(self.amounts + 1, hashlib.blake2s(self.digest + repr(one[:4]).encode(), digest_size=16).digest())


class Receipt(NamedTuple):
    amounts: int = 0
    digest: bytes = b""
    is_finished: bool = False


def is_amount(one: Object) -> bool:
    return one.type in COUNTER_TYPES and one.value != 0


def claim(bucket: RemoteBucket | Bucket, amounts: list[Object], repeated: str) -> str:
    """Return the key of the receipt for an import that begins with these amounts.  Raises InvalidValue.

    `repeated` says what to do if an earlier import has added them: "error", "skip" or "add".  An interrupted import is
    continued in any case, unless its counters have been deleted.
    """
    keys = [PREFIX + tally.digest.hex() for tally in accumulate(amounts, Tally.after, initial=Tally())][1:]
    stored = bucket.lookup([raw_writes.place_of(bucket, key, ()) for key in keys])
    earlier = [(_latest(found["orset"]), key) for key, found in zip(keys, stored, strict=True) if "orset" in found]
    if not (earlier := [each for each in earlier if each[0].amounts]):
        return keys[-1]
    (receipt, key), first = earlier[-1], amounts[0]
    if repeated == "skip" or (not receipt.is_finished and handle(bucket, first.key, first.path, first.type).exists):
        return key
    if repeated == "error":
        raise InvalidValue(
            f"An earlier import into bucket {bucket.name} has added the amounts that this file begins with.",
            hint="To add them to the counters again, pass --repeated add. To import all but those amounts, pass "
            "--repeated skip.",
            changed="No counter was changed.",
        )
    bucket.delete(keys[-1])
    return keys[-1]


class Receipts:
    """Reads and advances the receipt of one import.  `tally` has the amounts that its earlier runs have passed."""

    def __init__(self, bucket: RemoteBucket | Bucket, key: str, tally: Tally) -> None:
        self._key, self._set, self.tally = key, bucket.orset(key), tally
        if not self._set.exists:
            self._set.add(Receipt())
        self._stored = _latest(self._set.value)  # read again, since another run may have begun meanwhile

    def without_added(self, lines: list[Line]) -> list[Line]:
        """Count the next lines, and leave out the amounts that the receipt covers.  Raises InvalidValue."""
        new, stored = [], self._stored
        for line in lines:
            if is_amount(line.object):
                self.tally = tally = self.tally.after(line.object)
                if tally.amounts == stored.amounts and tally.digest != stored.digest:
                    raise self._other_file()
                if tally.amounts <= stored.amounts:
                    continue
            new.append(line)
        return new

    def advance(self, *, is_finished: bool = False) -> None:
        """Call it in the batch of those lines, which raises KeyError if another run has been faster."""
        receipt = Receipt(*self.tally, is_finished)
        if receipt.amounts > self._stored.amounts or is_finished:
            self._set.remove(self._stored)
            self._set.clear()
            self._set.add(receipt)
            self._stored = receipt

    def withdraw_if_empty(self) -> None:
        self._set.discard(Receipt())

    def check_end(self) -> None:
        """Raise InvalidValue if the file has ended before the amounts that were left out could be compared."""
        if self.tally.amounts < self._stored.amounts:
            raise self._other_file()

    def _other_file(self) -> InvalidValue:
        return InvalidValue(
            f"The file begins like one of which {self._stored.amounts:,} amounts were imported, but then it differs.",
            hint=f"Pass that file. Or, to add all amounts of this one, first run: crdtsync delete '{self._key}'",
            changed="No counter was changed.",
        )


def _latest(elements: Any) -> Receipt:
    return max((Receipt(*element) for element in elements), default=Receipt())
