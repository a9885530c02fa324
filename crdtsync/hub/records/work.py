"""A unit of work: the records and other rows that one page reads and changes.  `stages/commit/` stores it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import filterfalse
from operator import attrgetter
from typing import Any

from msgspec import Struct

from crdtsync.hub._native import CreatedBatch, SettledRows
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit import codec
from crdtsync.hub.records import stored
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.record import PostedMovement, Record
from crdtsync.hub.records.settled import MARK, SETTLED_BYTES_MAX
from crdtsync.hub.records.shared_links import SharedLinks
from crdtsync.hub.records.unmerged import as_taken
from crdtsync.hub.store import state
from crdtsync.hub.store.links import edit
from crdtsync.hub.store.links.counters import read_as_numbers
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs.change_log import Change, PackedChange
from crdtsync.hub.store.logs.copies import Copy, Head, Rename
from crdtsync.hub.store.logs.site_renames import position
from crdtsync.hub.store.state import LinkInfo, State

Conversion = Callable[[Record], None]


class Layout(Struct, frozen=True):
    """Says how this node stores the records of one entity at present."""

    links: dict[str, LinkInfo]  # by prefix, all whose edits are merged
    settles: bool = False  # it may write settled rows, which hold the links too
    alone: bool = False  # no other node has a hub, so a settled record has no link rows
    writers: frozenset[str] = frozenset()  # the names of the links that two-way flows write to
    renames: bool = False  # it writes all rows that a rename changes
    copies: bool = False  # the rows that it writes are copied; see `logs/copies.py`
    format: int = state.FORMAT  # of the hub's state
    links_ever: int = 0  # how many links the entity has ever had, merged or not
    creators: frozenset[str] = frozenset()  # those of the `writers` whose flows create records in their systems
    counters: frozenset[str] = frozenset()  # the fields that merge by `sum`
    converts: bool = False  # it writes all rows that change when a field becomes a counter
    special: frozenset[str] = frozenset()  # the fields that merge neither by a plain `lww` nor by a plain `sum`
    branches: frozenset[str] = frozenset()  # the prefixes of the links that branches write; see `config/branches.py`
    elsewhere: frozenset[str] = frozenset()  # those of these that this node does not write, and reads only on demand
    own_link: str = ""  # at a branch, the prefix of the link that the compiled routines change
    local_writers: frozenset[str] = frozenset()  # the `writers` that are not `elsewhere`
    shares_renames: bool = False  # it has branches, which can all follow a rename; see `logs/site_renames.py`
    postpones_renames: bool = False  # some node will be able to carry out a rename that waits for a held row
    answers_requests: bool = False  # it is the office, and writes all rows that a rename changes but the branches'
    own_systems: frozenset[str] = frozenset()  # that this node runs, if the hub has ever had branches

    @property
    def moves_records(self) -> bool:
        """Return whether this node renames a record when it reads a change of key."""
        return self.renames or (self.shares_renames and self.answers_requests)


class Post(Struct):
    """A movement for a ledger."""

    record: str  # its key in the store
    ledger: str
    id: str
    amount: int
    time: float
    is_count: bool = False  # then `amount` is the level
    # Notes it in the accounts of its system, and returns their rows, which have to be written in the same batch.
    book: Callable[[], dict[str, Any]] | None = None


class EntityWork:
    """The records of one entity in a unit of work."""

    def __init__(
        self, store: State, entity: str, layout: Layout, *, untouched: bool = False, convert: Conversion | None = None
    ) -> None:
        """`untouched`: every write by a service to one of the entity's maps has been merged.

        `convert` gets each record as it is loaded, and keeps the compiled shortcuts away; see `merge/switches.py`.
        """
        self._convert = convert
        self.takes_notices = False  # the unit moves this node's links after renames at the office
        self.entity, self.layout, self.prefix = entity, layout, state.merged_prefix(entity)
        self.clock = store.clock
        self.expanded: dict[str, Record] = {}
        self.changes: list[Change | PackedChange] = []  # for the change log
        self.renames: list[Rename] = []  # in their order
        # Of a derived entity, whose changed rows are put into `rows`: by key, the values for their maps.
        self.derived: dict[str, dict[str, Any]] = {}
        self.replaced: set[str] = set()  # those of these whose map is deleted first
        # By key, the movements of records that are not expanded.  `stages/merge/moved_rows.py` changes their `rows`.
        self.moved: dict[str, list[PostedMovement]] = {}
        self.merged_in_rows: list[str] = []
        self.state = store
        self.rows: dict[str, bytes | None] = {}  # by key, the records' own rows as far as they were read
        self._link_rows: dict[str, dict[str, bytes]] = {}  # by key and prefix; only keys that have any
        self.maps: dict[str, dict[str, Any]] | None = (
            None if untouched or layout.own_link else {}
        )  # by key; see `load_maps`
        self.read_maps: dict[str, dict[str, Any]] = {}  # by key, those that `map_of` has read
        self.assumed_maps: dict[str, dict[str, Any]] = {}  # by key, what the merge takes in place of a stored map
        self.shared_links = SharedLinks(store.rows, entity) if layout.links_ever > 1 else None
        self.settled: SettledRows | None = None  # the records that the compiled shortcuts change without expanding them
        if (layout.settles or layout.own_link) and convert is None:
            self.settled = SettledRows(
                codec.COMPILED,
                codec.unpack,
                self.rows,
                self._link_rows,
                self.expanded,
                layout,
                SETTLED_BYTES_MAX,
                self.shared_links,
                edit,
                self.clock.unique_id() if layout.own_link else "",
            )

    @property
    def created_batches(self) -> list[CreatedBatch]:
        """The new records that are held for the commit alone.  Flush the unit before anything else reads one."""
        created = self.settled and self.settled.created
        return created.batches if created else []

    def are_all_new(self, keys: list[str]) -> bool:
        """Return True if no key occurs twice, and the hub has no row for any of them.

        It also returns False in a cluster, and once the unit has loaded rows.  Use it only for a first copy: it lists
        the link rows, and such a listing is slow after many of them have been removed.
        """
        rows = self.state.rows
        if self.rows or not self.layout.alone or len(set(keys)) < len(keys) or any(rows.packed(self.prefix, keys)):
            return False
        for prefix in self.layout.links:
            if next(rows.bucket.keys(prefix), None) is not None and any(rows.packed(prefix, keys)):
                return False
        return True

    def load(self, keys: Iterable[str]) -> None:
        """Read the rows of many records in bulk.  Any other record is read when it is asked for."""
        rows = self.state.rows
        new = list(dict.fromkeys(filterfalse(self.rows.__contains__, keys) if self.rows else keys))
        found = rows.packed(self.prefix, new)
        self.rows.update(zip(new, found, strict=True))
        if self.layout.alone and any(found):
            new = [key for key, row in zip(new, found, strict=True) if row is None or not row.startswith(MARK)]
        for prefix in self.layout.links if new else ():
            links = [] if prefix in self.layout.elsewhere else rows.packed(prefix, new)
            for key, row in zip(new, links, strict=True) if any(links) else ():
                if row is not None:
                    self._link_rows.setdefault(key, {})[prefix] = row

    def load_maps(self, keys: Iterable[str]) -> None:
        """Read the maps of many records in bulk, so that the compiled shortcut can see services' edits."""
        if self.settled is not None and self.maps is not None:
            keys = list(keys)
            self.maps.update(zip(keys, self.state.maps([f"{self.entity}:{key}" for key in keys]), strict=True))

    def row(self, key: str) -> bytes | None:
        """The record's own row, as it was read or as a compiled shortcut has left it."""
        if key not in self.rows:
            self.load([key])
        return self.rows[key]

    def with_shared_links(self, row: bytes | None) -> bytes | None:
        """A record's row with all its links.  Use it wherever links are read from a row."""
        return row if self.shared_links is None else self.shared_links.completed(row)

    def link_rows(self, key: str) -> Collection[str]:
        """The prefixes under which a record that was loaded has a link in the store, but for those `elsewhere`."""
        return self._link_rows.get(key, ())

    def link_row(self, key: str, prefix: str) -> bytes | None:
        """Return the stored row of one of those links."""
        return self._link_rows.get(key, {}).get(prefix)

    def own_link_rows(self, keys: Iterable[str]) -> dict[str, bytes | None]:
        """Return the rows of a branch's link as the compiled shortcuts have left them, by their keys in the store."""
        prefix = self.layout.own_link
        return {prefix + key: self._link_rows[key][prefix] for key in keys}

    def map_of(self, key: str) -> dict[str, Any]:
        """The record as clients see it now.  It is read only for a record that is about to be merged."""
        if key in self.assumed_maps:
            return self.assumed_maps[key]
        self.read_maps[key] = self.state.bucket.map(f"{self.entity}:{key}").value
        return self.read_maps[key]

    def keys_to_merge(self) -> set[str]:
        return {key for key, record in self.expanded.items() if record.to_merge}.union(self.moved)

    def is_stored_settled(self, key: str) -> bool:
        row = self.row(key)
        return row is not None and stored.is_settled(row)

    def record(self, key: str) -> Record:
        """Expand the record if it is settled.  One that the hub does not have is empty."""
        record = self.expanded.get(key)
        if record is None:
            merged, links = stored.read_record(self.with_shared_links(self.row(key)))
            inherited = {state.link_prefix(self.entity, name): link for name, link in links.items()}
            if merged.stand_ins:
                self.review_stand_ins(merged)
            record = self.expanded[key] = Record(self.entity, key, merged, self.clock, inherited)
            if inherited and key in self._link_rows:
                record.outdated = self._outdated_links(record)
            if self.layout.branches:
                self._prepare_branches(record)
            if self.settled is not None and key in self.settled.changed:
                self._take_over_changes(record, self.settled.changed.pop(key) or {})
            if key in self.moved:
                record.take_movements(self.moved.pop(key))
            if self._convert is not None:
                self._convert(record)
        return record

    def review_stand_ins(self, merged: Merged) -> None:
        """Drop those that have ended.  Raises Unavailable if a link of this node has yet to follow a rename."""
        waiting = {
            prefix: each for prefix, each in merged.stand_ins.items() if each.notice > position(self.state, each.system)
        }
        merged.stand_ins = waiting
        if not self.takes_notices and any(each.system in self.layout.own_systems for each in waiting.values()):
            raise Unavailable(f"A change of key in {self.entity} is arriving from the office.")

    def _take_over_changes(self, record: Record, updates: dict[str, Any] | bytes) -> None:
        """Have the expanded record store what the compiled shortcuts have changed."""
        if self.layout.own_link:
            self.link(record, self.layout.own_link)
            record.dirty[self.layout.own_link] = edit.AS_IT_IS
        else:
            record.merged_changed = True
            record.unwritten = dict(record.merged.values) if isinstance(updates, bytes) else updates

    def _prepare_branches(self, record: Record) -> None:
        """A settled row has all edits that the record has taken, also those from before their system was a branch's."""
        if self.rows[record.key] is None or self.is_stored_settled(record.key):
            former = {prefix: link for prefix, link in record.inherited.items() if prefix in self.layout.branches}
            taken = {
                self.layout.links[prefix].name: as_taken(link.edits) for prefix, link in former.items() if link.edits
            }
            record.merged.taken = taken | (record.merged.taken or {})

    def _outdated_links(self, record: Record) -> set[str]:
        """A link's own row can come late, from a node that ran the system before the record was settled."""
        rows = self._link_rows[record.key]
        return {
            prefix
            for prefix, link in record.inherited.items()
            if prefix in rows and stored.read_link(rows[prefix], record.merged).version < link.version
        }

    def link(self, record: Record, prefix: str) -> Link:
        link = record.links.get(prefix)
        stand_in = record.merged.stand_ins.get(prefix)
        if link is None and stand_in is not None and not self.takes_notices:
            link = record.links[prefix] = Link() if stand_in.link is None else Link.unpack(stand_in.link)
            record.apart.add(prefix)
        if link is None:
            if prefix in record.outdated:
                row = None
            elif prefix in self.layout.links and prefix not in self.layout.elsewhere:
                row = self.link_row(record.key, prefix)
            else:
                (row,) = self.state.rows.packed(prefix, [record.key])
            link = stored.read_link(row, record.merged) if row is not None else record.inherited.get(prefix) or Link()
            if row is not None and prefix in self.layout.elsewhere:
                link = max(link, record.inherited.get(prefix, link), key=attrgetter("version"))
                if link is not record.inherited.get(prefix):
                    record.apart.add(prefix)
            if self.layout.counters and prefix in self.layout.branches:
                read_as_numbers(link, self.layout.counters)  # no switch converts a branch's link
            record.links[prefix] = link
        return link


class Work:
    """To change records with it, hold the pipeline's lock.  Operators' tools use one just to read."""

    def __init__(
        self,
        store: State,
        layouts: Mapping[str, Layout] | None = None,
        is_untouched: Callable[[str], bool] = lambda entity: False,
        finish: Callable[[Work], None] | None = None,
        conversion: Callable[[Work, str], Conversion | None] = lambda work, entity: None,
    ) -> None:
        """`finish` merges and commits."""
        self.state, self._layouts, self._is_untouched = store, layouts or {}, is_untouched
        self.clock, self._finish, self._conversion = store.clock, finish, conversion
        self.flushes = 0
        self.joined: Head = {}  # if it joins concurrent rows, their `Fork.joined`
        self._begin()

    def _begin(self) -> None:
        self.atomic = False  # commit it in one batch
        self.is_joining_steps = False  # until its next flush; see `end_step`
        self.entities: dict[str, EntityWork] = {}
        self.before_deletion: dict[str, bytes] = {}  # by the key of their row: links that this page has seen deleted
        self.early: dict[str, Any] = {}  # rows to write before the records, because a repeat of them is harmless
        self.late: dict[str, Any] = {}  # rows to write with or after the last record, such as a position
        self.place_copies: dict[str, Copy] = {}  # by the key of their place's row in `late`
        self.posts: dict[str, list[Post]] = {}  # by the key of their document's row in `late`, if they have one
        self.decoded: dict[str, Any] = {}  # by key, rows that the extension changes in place and writes itself
        self.moved_links: list[tuple[str, str, str]] = []  # (prefix, old key, new key)
        self.remote_systems: set[str] = set()  # whose edits it has merged, and another node has read
        self._read: dict[str, Any] = {}  # see `cached`

    def flush(self, *, atomic: bool = False) -> None:
        """Merge and commit all so far, and go on with an empty unit.  Records and links from before are out of date."""
        assert self._finish is not None
        self.atomic = atomic or self.is_joining_steps
        self._finish(self)
        self.flushes += 1
        self._begin()

    def end_step(self, *, atomic: bool = False) -> None:
        """`flush`, unless the caller knows that the steps concern different records, and commits them all at once."""
        if not self.is_joining_steps:
            self.flush(atomic=atomic)

    def entity(self, name: str) -> EntityWork:
        found = self.entities.get(name)
        if found is None:
            layout = self._layouts.get(name) or _layout_for_reading(self.state.links(name))
            untouched, convert = self._is_untouched(name), self._conversion(self, name)
            found = self.entities[name] = EntityWork(self.state, name, layout, untouched=untouched, convert=convert)
        return found

    def is_copied(self, entity: str) -> bool:
        """Return whether this node copies the rows that it writes for an entity."""
        return entity in self._layouts and self._layouts[entity].copies

    def record(self, entity: str, key: str) -> Record:
        return self.entity(entity).record(key)

    def records(self, entity: str, keys: list[str]) -> list[Record]:
        """Like `record` for each key, but read in bulk."""
        records = self.entity(entity)
        records.load(keys)
        return [records.record(key) for key in keys]

    def link(self, record: Record, prefix: str) -> Link:
        return self.entities[record.entity].link(record, prefix)

    def exists(self, name: str) -> bool:
        """Return whether a record, such as `product:A-1`, is stored or was created earlier in this page."""
        entity, _, key = name.partition(":")
        if (records := self.entities.get(entity)) is not None:
            if records.settled is not None and records.settled.changed.get(key):
                return True
            if any(key in batch.rows for batch in records.created_batches):
                return True
            record = records.expanded.get(key)
            if record is not None and (record.unwritten or any(record.links[each].exists for each in record.dirty)):
                return True
        return "\0" not in name and name in self.state.bucket

    def get(self, key: str) -> Any:
        """A row other than a record's, as this unit has left it."""
        if key in self.late:
            return self.late[key]
        if key in self.early:
            return self.early[key]
        return self.state.rows.get(key)

    def preload(self, keys: Iterable[str]) -> None:
        """Read rows in bulk, for `cached` with its usual decoder."""
        new = [key for key in keys if key not in self._read]
        rows = self.state.rows.packed("", new)
        self._read.update(zip(new, [None if row is None else codec.unpack(row) for row in rows], strict=True))

    def cached(self, key: str, decode: Callable[[bytes], Any] = codec.unpack) -> Any:
        """Like `get`, for a row that is asked for often."""
        if key in self.late or key in self.early:
            return self.get(key)
        return self.stored(key, decode)

    def stored(self, key: str, decode: Callable[[bytes], Any] = codec.unpack) -> Any:
        """Like `cached`, but without this unit's changes."""
        if key not in self._read:
            self._read[key] = self.state.rows.load(key, decode)
        return self._read[key]


def _layout_for_reading(links: Mapping[str, LinkInfo]) -> Layout:
    return Layout(merged_links(links), links_ever=len(links))


def merged_links(links: Mapping[str, LinkInfo]) -> dict[str, LinkInfo]:
    return {prefix: link for prefix, link in links.items() if link.merged}
