"""Keeps a lock held for the node that has granted it, when another node has granted the same lock.

A *claim* is a short value that a client has set on the condition that its key was absent. A register keeps only one of
two concurrent claims, and once that one was released or had expired, the other's node would grant the lock again. So a
node remembers its own claims. If one was displaced by another node's, the node writes it again when a client next tests
the key and finds it empty. An unconditional SET or DEL, from any node, ends a claim.

Two things in the rows tell the node what has happened, and releases that do not know them keep both:

- A claim has a mark in the counter of its timestamp. Its release or expiry takes the next timestamp, and so has it too.
- Whoever replaces a value removes the deadlines that it has seen. So if a claim's deadline is still there, the writer
  had not seen the claim. A claim without a deadline therefore cannot be kept.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from crdtsync.clocks.hybrid import COUNTER_BITS, LIFTED
from crdtsync.datatypes import expiry, lwwregister
from crdtsync.kernels import row_latest, row_payloads
from crdtsync.redis.limits import CLAIMS_MAX

if TYPE_CHECKING:
    from crdtsync.storage.bucket import Bucket
    from crdtsync.storage.store import Store

MARK = LIFTED >> 1
PRUNE_US = 10_000_000  # between two searches for claims that have ended


def is_marked(stamp: int) -> bool:
    return MARK <= stamp % (1 << COUNTER_BITS) < LIFTED


def marked(stamp: int) -> int:
    """Return the first marked timestamp from `stamp` on."""
    return stamp if is_marked(stamp) else (stamp + LIFTED) >> COUNTER_BITS << COUNTER_BITS | MARK


@dataclass(slots=True)
class Claim:
    stamp: int
    payload: bytes
    until_us: int  # its deadline once it is displaced. Before that, when to check next whether it has one
    is_displaced: bool = False


class Claims:
    """Holds the claims of one bucket. It listens to the store only while there are some, since that slows writes."""

    def __init__(self, store: Store, name: str, node: str) -> None:
        self._store, self._name, self._author = store, name, expiry.BOUND + node
        self._claims: dict[bytes, Claim] = {}  # by the row key of the register, the oldest first
        self._prune_at_us = 0

    def add(self, head: bytes, stamp: int, payload: bytes) -> None:
        """Remember a claim that has been committed."""
        rowkey = head + lwwregister.CODE
        with self._store.lock:
            self._forget(rowkey)
            if not self._claims:
                self._store.core.on_change.append(self._note)
            self._claims[rowkey] = Claim(stamp, payload, self._store.core.hybrid.now_us() + PRUNE_US)
            if len(self._claims) > CLAIMS_MAX:
                self._forget(next(iter(self._claims)))
            self._note(self._name, [rowkey], True)  # the key may have changed since the commit

    def displaced(self, head: bytes) -> Claim | None:
        """Return the claim on a key that another node's has displaced, if there is one. Needs the store's lock."""
        claim = self._claims.get(head + lwwregister.CODE)
        return claim if claim is not None and claim.is_displaced else None

    def abandon(self, head: bytes) -> None:
        """Forget the claim on a key. Needs the store's lock."""
        self._forget(head + lwwregister.CODE)

    def clear(self) -> None:
        """Forget all claims, and stop listening. Needs the store's lock."""
        for rowkey in list(self._claims):
            self._forget(rowkey)

    def _forget(self, rowkey: bytes) -> None:
        if self._claims.pop(rowkey, None) is not None and not self._claims:
            self._store.core.on_change.remove(self._note)

    def _note(self, name: str, rowkeys: Sequence[bytes], is_local: bool) -> None:
        if (bucket := self._store.buckets.get(self._name)) is None:
            return
        for rowkey in self._claims.keys() & rowkeys if name == self._name else ():
            self._review(bucket, rowkey)
        if (now := self._store.core.hybrid.now_us()) >= self._prune_at_us:
            self._prune_at_us = now + PRUNE_US
            self._prune(bucket, now)

    def _review(self, bucket: Bucket, rowkey: bytes) -> None:
        """Decide what a change of its register means for a claim."""
        claim, image = self._claims[rowkey], bucket.peek(rowkey)
        stamp, _, _, payload, _ = (0, 0, 0, None, 0) if image is None else row_latest(image)
        if (stamp, payload) == (claim.stamp, claim.payload):
            return
        if is_marked(stamp) and not claim.is_displaced and (until := self._deadline(bucket, rowkey)):
            claim.until_us, claim.is_displaced = until, True
        if not (is_marked(stamp) and claim.is_displaced):
            self._forget(rowkey)

    def _prune(self, bucket: Bucket, now_us: int) -> None:
        for rowkey, claim in list(self._claims.items()):
            if claim.until_us <= now_us and not claim.is_displaced:
                claim.until_us = self._deadline(bucket, rowkey)
            if claim.until_us <= now_us:
                self._forget(rowkey)

    def _deadline(self, bucket: Bucket, rowkey: bytes) -> int:
        """Return the deadline that this node has given to a claim, or 0 if that is not in the bucket."""
        image = bucket.peek(expiry.HEAD + rowkey.removesuffix(lwwregister.CODE))
        deadlines = map(expiry.decode_deadline, () if image is None else row_payloads(image))
        own = self._claims[rowkey].stamp, self._author
        return next((each.due for each in deadlines if (each.stamp, each.node) == own), 0)
