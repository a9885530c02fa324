"""Short-lived copies of the rows that the merging node writes for its records and their places.

The store keeps only one of two rows that were written concurrently, and merges two maps field by field.  That happens
at any failover, since the former node may have rows that it had not replicated.  So each batch also appends its rows to
a page under a key of its own, from which `stages/merge/reunion.py` gets back the row that has lost.

Each node has a *head*: by node, the id of the last page that its own rows take into account.  Two nodes have worked
concurrently exactly if neither head covers the other.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

import zstandard
from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import packed_to_fit
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EchoedEdit, Version
from crdtsync.hub.store.state import ROW_BYTES_MAX, State

HEADS = state.ROOT + "copies/heads/"  # + node
PAGES = state.ROOT + "copies/pages/"  # + node/id/number, and SETTLED
SETTLED = "s"  # ends the key of a page that may have settled rows with several links
COMPRESSION_LEVEL = 1
TIME_DIGITS = 13  # with which a `Clock.unique_id` starts

Head = dict[str, str]


class PlaceCopy(Struct, array_like=True, gc=False):
    """One batch has changed a `Place` in this way.  The rows are None where the key has no place."""

    route: str  # its `Route.places`
    key: str
    before: bytes | None
    after: bytes | None


class Rename(Struct, array_like=True, gc=False):
    old: str
    new: str
    source: str  # the `Route.places` of the system that has changed the key
    version: Version  # its `Places.last_change` at that time


class Copy(Struct, array_like=True, gc=False):
    """What one batch has written for some records of an entity."""

    entity: str
    rows: dict[str, bytes | None]  # by their keys in the store: the records' own rows and their links'; None deletes
    fields: dict[str, list[str]] = {}  # by the key of a record, those that were written to its map
    deleted: list[str] = []  # the keys of the records whose maps were deleted
    renamed: list[str] = []  # the keys that a record has come to or has left
    echoed: dict[str, list[EchoedEdit]] = {}  # by the key of a record
    place: PlaceCopy | None = None  # a copy that has one has nothing else
    renames: list[Rename] = []  # in their order
    joined: Head = {}  # if the rows are the result of a join, its `Fork.joined`

    def records(self) -> Iterator[tuple[str, str, bytes | None]]:
        """For each row its prefix, the key of its record, and the row."""
        own, links = state.merged_prefix(self.entity), state.link_prefix(self.entity, "")
        for name, row in self.rows.items():
            length = len(own if name.startswith(own) else links)
            yield name[:length], name[length:], row

    def without(self, keys: Collection[str]) -> Copy:
        rows = {prefix + key: row for prefix, key, row in self.records() if key not in keys}
        fields = {key: names for key, names in self.fields.items() if key not in keys}
        echoed = {key: edits for key, edits in self.echoed.items() if key not in keys}
        place = None if self.place and self.place.key in keys else self.place  # a refusal may quote the row
        return replace(self, rows=rows, fields=fields, echoed=echoed, place=place)


class PageInfo(NamedTuple):
    key: str
    node: str
    id: str

    @property
    def time(self) -> float:
        """At which it was written, by its node's clock."""
        return int(self.id[:TIME_DIGITS], 16) / 1e6

    @property
    def has_settled_links(self) -> bool:
        return self.key.endswith(SETTLED)


class Fork(NamedTuple):
    """Nodes have written concurrently."""

    common: Head  # what all of them knew
    joined: Head  # what they know together

    def is_joined_in(self, copy: Copy, node: str) -> bool:
        """Return whether a node's copy is from an interrupted join of this fork."""
        return bool(copy.joined) and _covers(copy.joined, self.joined | {node: ""})


_decode = codec.decoder(list[Copy])


class Copies:
    """Use it under the pipeline's lock, except to list and remove pages."""

    def __init__(self, store: State) -> None:
        self._store = store
        self._me = store.writer
        self.head: Head = {}  # this node's.  It is stored with the next page

    # -- heads

    def other_heads(self) -> dict[str, Head]:
        return {node: head for node, head in self._store.rows.items(HEADS) if node != self._me}

    def is_forked(self) -> bool:
        """Return whether the store has concurrent rows that no node has joined yet."""
        heads = [head for _, head in self._store.rows.items(HEADS)]
        return len(heads) > 1 and not any(all(_covers(head, other) for other in heads) for head in heads)

    def follow(self, others: Iterable[Head]) -> Fork | None:
        """Go on from the latest head.  If there is no such head, join the records, and then call `note_joined`."""
        self.head = self.head or self._store.rows.get(HEADS + self._me, {})
        latest: list[Head] = []
        for head in (self.head, *others):
            if not any(_covers(other, head) for other in latest):
                latest = [other for other in latest if not _covers(head, other)] + [head]
        if len(latest) == 1:
            self.head = latest[0]
            return None
        ids = {node: [head.get(node, "") for head in latest] for node in set().union(*latest)}
        return Fork({node: min(each) for node, each in ids.items()}, {node: max(each) for node, each in ids.items()})

    def note_joined(self, fork: Fork) -> None:
        self.head = fork.joined | {self._me: self._next_id()}
        self._store.rows.put(HEADS + self._me, self.head)

    def _next_id(self) -> str:
        id, last = self._store.clock.unique_id(), self.head.get(self._me, "")
        return id if id > last else f"{int(last, 16) + 1:0{len(last)}x}"  # the clock has gone back

    # -- pages

    def rows_to_append(self, copies: Sequence[Copy], *, has_settled_links: bool) -> dict[str, bytes]:
        """Write them in the batch that they copy."""
        id, suffix = self._next_id(), SETTLED if has_settled_links else ""
        self.head = self.head | {self._me: id}
        rows = {f"{PAGES}{self._me}/{id}/{number:04x}{suffix}": page for number, page in enumerate(_fitting(copies))}
        return rows | {HEADS + self._me: codec.pack(self.head)}

    def pages(self, node: str = "", after: str = "") -> Iterator[PageInfo]:
        """Yield the pages of all nodes, or those of one node after an id.  Each node's are in order."""
        prefix = f"{PAGES}{node}/" if node else PAGES
        for key in self._store.bucket.keys(prefix, after=f"{prefix}{after}/~" if after else ""):
            writer, id, _ = key.removeprefix(PAGES).rsplit("/", 2)
            yield PageInfo(key, writer, id)

    def read(self, node: str, after: str) -> Iterator[Copy]:
        """What a node has written after the page with an id, as far as it is kept."""
        for page in self.pages(node, after):
            yield from self.read_page(page)

    def read_page(self, page: PageInfo) -> list[Copy]:
        compressed = self._store.bucket.lwwregister(page.key).value
        return [] if compressed is None else _decode(zstandard.decompress(compressed))

    def erase(self, entity: str, keys: Collection[str]) -> None:
        """Remove all copies of some records."""
        for item in self._store.bucket.items(PAGES):
            packed = zstandard.decompress(item.value)
            if any(key.encode() in packed for key in keys):
                copies = _decode(packed)
                kept = [copy.without(keys) if copy.entity == entity else copy for copy in copies]
                if kept != copies:
                    self._store.bucket.lwwregister(item.key).set(_compress(kept))


def _covers(head: Head, other: Head) -> bool:
    return all(head.get(node, "") >= id for node, id in other.items())


def _compress(copies: Sequence[Copy]) -> bytes:
    return zstandard.compress(codec.pack(copies), COMPRESSION_LEVEL)


def _fitting(copies: Sequence[Copy]) -> Iterator[bytes]:
    """Pages that each fit into a row of the store.  The copy of one row does, since that row has some room left."""
    for some, compressed in packed_to_fit(copies, _compress, ROW_BYTES_MAX):
        if len(compressed) <= ROW_BYTES_MAX:
            yield compressed
        else:
            (copy,) = some
            yield _compress([replace(copy, rows={}, echoed={})])
            for key, edits in copy.echoed.items():
                yield from (_compress([Copy(copy.entity, {}, echoed={key: [edit]})]) for edit in edits)
            for key, row in copy.rows.items():
                yield _compress([Copy(copy.entity, {key: row}, joined=copy.joined)])
