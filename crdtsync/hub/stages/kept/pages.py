"""The kept rows in the store's log bucket.

A page has the rows of one batch of writes.  What a history shows of them is in the page itself.  Their values are in
its parts, which are compressed, and sealed if the hub has a key: a column that no flow maps may be personal too.  Parts
that do not fit into the page are stored in pieces.  The structs are stored as lists of their fields, so only append.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, TypeVar

import msgspec
import zstandard
from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.gate_policy import Cause
from crdtsync.hub.store.pieces import Pieces, Reference
from crdtsync.hub.store.pii import Cipher, is_sealed
from crdtsync.hub.store.state import State

T = TypeVar("T")

PAGES = "kept/"  # + `Name`: a `Page`
RETURNED = "kept-returned/"  # + `Name`: the keys whose rows an undo has put back
ID_PREFIX = "kept-"
FOLLOWING: tuple[Cause, ...] = ("event", "undo")  # the causes of deletions that follow their records
PAGE_ROWS = 500
PART_BYTES = 1 << 20  # before compression.  A part ends with the row that reaches it
INLINE_BYTES = 200_000  # of the parts within a page


class Name(NamedTuple):
    """A page's name says enough about it that retention and selection need not read the page."""

    table: str  # the flow's `table_id`
    stamp: str  # a `Clock.unique_id`
    follows: bool  # its deletions follow their records
    size: int  # bytes, with its pieces

    @classmethod
    def parse(cls, text: str) -> Name:
        table, stamp, follows, size = text.split("-")
        return cls(table, stamp, follows == "1", int(size))

    def __str__(self) -> str:
        return f"{self.table}-{self.stamp}-{self.follows:d}-{self.size}"

    @property
    def time(self) -> float:
        return int(self.stamp[:13], 16) / 1e6


class Entry(Struct, array_like=True, gc=False):
    """A kept row, without its values."""

    key: str
    is_deletion: bool
    version: int  # of the write
    cascade: dict[str, int] = {}  # by table, the rows that are kept with it


class Row(Struct, array_like=True, gc=False):
    key: str
    key_data: dict[str, Any]
    data: dict[str, Any]  # as in `WholeRow`, like the next
    content: Any
    written: dict[str, Any] = {}  # what has overwritten it


class Cascaded(Struct, array_like=True, gc=False):
    """A page of `CanLookUp.cascaded_rows`."""

    owner: str  # the key of the deleted row
    table: str
    count: int
    content: Any
    records: list[tuple[str, str]]  # (entity, key) of those whose erasure takes these rows along
    # If it is one row of a table that a flow writes: that flow's `table_id`, and the row as in `Row`.
    table_id: str = ""
    key: str = ""
    data: dict[str, Any] = {}


class Page(Struct, array_like=True):
    id: str  # the same for the pages that one flow keeps for one cause without a long break
    cause: Cause
    system: str
    entity: str
    resource: str
    key_paths: list[str]
    has_local_ids: bool
    entries: list[Entry]
    rows: list[Any]  # parts, each a list of `Row`
    cascades: list[Any] = []  # parts, each a list of `Cascaded`
    reached: list[str] = []  # the entities in their `records`

    @property
    def table(self) -> str:
        return self.resource or self.entity


_decode_page = codec.decoder(Page)


class Parts:
    """Makes the parts of one page."""

    def __init__(self, store: State, cipher: Cipher | None) -> None:
        self._pieces, self._cipher = Pieces(store.logs, store.writer), cipher
        self._inline = 0
        self.in_pieces = 0  # bytes

    @property
    def size(self) -> int:
        return self._inline + self.in_pieces

    def of(self, packed_items: Iterable[bytes]) -> Iterator[Any]:
        some: list[bytes] = []
        size = 0
        for packed in packed_items:
            some.append(packed)
            size += len(packed)
            if size >= PART_BYTES:
                yield self._part(some)
                some, size = [], 0
        if some:
            yield self._part(some)

    def _part(self, packed_items: Sequence[bytes]) -> Any:
        compressed = zstandard.compress(codec.pack_list(packed_items), 1)
        part = self._cipher.seal(compressed, "kept") if self._cipher else compressed
        if self._inline + len(part) <= INLINE_BYTES:
            self._inline += len(part)
            return part
        packed = codec.pack(part)
        reference = Reference.unique(packed, self._pieces.clock)
        self._pieces.write(reference, packed)
        self.in_pieces += reference.size
        return reference.text(encrypted=self._cipher is not None)


def items_of(store: State, cipher: Cipher | None, parts: Iterable[Any], kind: type[T]) -> Iterator[T]:
    """Raises ValueError if a part is sealed with another key, or its pieces are gone."""
    for stored in parts:
        part = Pieces(store.logs).read(stored)
        if is_sealed(part) and cipher is None:
            raise ValueError("The kept rows are encrypted. Restore pii_key in the hub file.")
        for item in codec.unpack(zstandard.decompress(cipher.unseal(part) if cipher else part)):
            yield msgspec.convert(item, kind)


def add(store: State, table: str, page: Page, in_pieces: int) -> Name:
    packed = codec.pack(page)
    name = Name(table, store.clock.unique_id(), page.cause in FOLLOWING, len(packed) + in_pieces)
    store.logs.bucket.lwwregister(f"{PAGES}{name}").set(packed)
    return name


def rewrite(store: State, name: Name, old: Page, new: Page) -> None:
    store.logs.put(f"{PAGES}{name}", new)
    _remove_pieces(store, old)


def names(store: State, table: str = "") -> Iterator[Name]:
    """Yield the names of one table's pages, oldest first, or those of all pages."""
    return (Name.parse(key.removeprefix(PAGES)) for key in store.logs.bucket.keys(PAGES + table))


def load(store: State, name: Name) -> Page | None:
    (packed,) = store.logs.packed(PAGES, [str(name)])
    return None if packed is None else _decode_page(packed)


def load_all(store: State, wanted: Iterable[Name]) -> Iterator[tuple[Name, Page]]:
    for some in chunks(wanted, 50):
        for name, packed in zip(some, store.logs.packed(PAGES, map(str, some)), strict=True):
            if packed is not None:
                yield name, _decode_page(packed)


def returned(store: State, name: Name) -> set[str]:
    return set(store.logs.get(f"{RETURNED}{name}", ()))


def note_returned(store: State, name: Name, keys: Collection[str]) -> None:
    if keys:
        store.logs.put(f"{RETURNED}{name}", sorted(returned(store, name).union(keys)))


def _remove_pieces(store: State, page: Page) -> None:
    for reference in filter(None, map(Reference.parse, [*page.rows, *page.cascades])):
        Pieces(store.logs).remove(reference)


def expired(store: State, cutoff: float, bytes_max: int) -> list[Name]:
    """Those from before a time, and those that are too many.  Of the latter, ordinary deletions go first."""
    found, size = [], 0
    for name in sorted(names(store), key=lambda name: (not name.follows, name.stamp), reverse=True):
        size += name.size if name.time >= cutoff else 0
        if name.time < cutoff or size > bytes_max:
            found.append(name)
    return found


def remove(store: State, unwanted: Sequence[Name]) -> None:
    large = [page for _, page in load_all(store, (name for name in unwanted if name.size > INLINE_BYTES // 2))]
    store.logs.delete_all(f"{prefix}{name}" for name in unwanted for prefix in (PAGES, RETURNED))
    for page in large:
        _remove_pieces(store, page)
