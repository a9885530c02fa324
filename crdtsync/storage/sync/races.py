"""Finds the conflicts of a join in which a program's write has met a hub's, and notes them; see `datatypes/races.py`.

A hub writes a record's map in one batch with the record's merged state. So a write is a hub's if its actor has written
that row. Two hubs that conflict there too are left to join their rows themselves.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from crdtsync.clocks.hybrid import written_ms
from crdtsync.clocks.vector import covers
from crdtsync.datatypes import races
from crdtsync.datatypes.expiry import Get
from crdtsync.errors import CrdtsyncError
from crdtsync.kernels import row_conflict, row_context, row_covered, row_latest
from crdtsync.rows.hub_keys import HUB_ENTITIES, merged_row_of
from crdtsync.rows.txn import first_live
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.core import Core
from crdtsync.storage.error_counter import log
from crdtsync.storage.identity import Identity
from crdtsync.storage.sync.leftovers import Leftovers

Clash = tuple[bytes, bytes, bytes]  # a row's key, our version, and the incoming one


class Races:
    """Writes with the permission and the transactions of `leftovers`."""

    def __init__(self, core: Core, identity: Identity, leftovers: Leftovers) -> None:
        self._core, self._identity, self._leftovers = core, identity, leftovers

    def before_snapshot(self, snapshot: Bucket) -> None:
        """Prepare the join of a complete snapshot, which takes many holds of the store's lock."""
        core, clashes = self._core, list[Clash]()
        with core.lock:
            bucket = core.named.get(snapshot.name)
            if bucket is None or covers(snapshot.clock, bucket.clock) or not first_live(bucket, HUB_ENTITIES.encode()):
                return
        start: bytes | None = b""
        while start is not None:
            with core.lock, core.errors:
                rows, start = bucket.scan_page(b"", start, core.slice_rows, skip_damaged=True)
                unsent = [(key, ours) for key, ours in rows if not row_covered(ours, snapshot.clock)]
                both = [(key, ours, theirs) for key, ours in unsent if (theirs := snapshot.peek(key))]
                clashes += [each for each in both if row_conflict(*each[1:])]
            core.let_others_in()
        with core.lock:
            self.note(bucket, clashes, snapshot.peek)

    def note(self, bucket: Bucket, clashes: Iterable[Clash], *unjoined: Get) -> None:
        """Hold the store's lock. `unjoined` looks up the incoming rows, unless the bucket has them already."""
        has_hub = bucket.scan(HUB_ENTITIES.encode(), limit=1, skip_damaged=True)
        if not has_hub or not self._leftovers.may_write(bucket.name):
            return
        for rowkey, (stamp, _, _, payload, _) in list(self._of_programs(bucket, clashes, unjoined)):
            write = partial(races.note, rowkey=rowkey, ms=written_ms(stamp), payload=payload)
            try:
                self._leftovers.transact(bucket.name, write, wait=False, ignore_actor_limit=True)
            except CrdtsyncError as error:  # the join stands in any case
                log.error("%s: the hub cannot be told of a concurrent write to a record: %s", self._core.node, error)
            self._leftovers.on_written()

    def _of_programs(
        self, bucket: Bucket, clashes: Iterable[Clash], unjoined: Sequence[Get]
    ) -> Iterator[tuple[bytes, tuple[int, int, int, bytes | None, int]]]:
        """Yield the row's key and the program's write, for each clash with a hub's write."""
        for rowkey, *images in (each for each in clashes if races.is_hubs_field(bucket.peek, each[0])):
            merged = merged_row_of(rowkey)
            versions = [image for get in (bucket.peek, *unjoined) if (image := get(merged))]
            mergers = {actor for image in versions for actor, _ in row_context(image)}
            writes = list(map(row_latest, images))
            programs = [write for write in writes if write[1] not in mergers]
            if len(programs) == 1 and self._may_note(programs[0][1]):
                yield rowkey, programs[0]

    def _may_note(self, actor: int) -> bool:
        """A device answers only for its own writes."""
        core = self._core
        return not core.config.is_edge or self._identity.node_of(core.actors.ids[actor]) == core.node
