"""What a system should have of a record, given its flows, and how a record that was read from it differs."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime
from functools import partial
from itertools import chain, islice
from typing import Any, NamedTuple

from msgspec.structs import astuple, replace

from crdtsync.hub._native import Agreement, packed_keys
from crdtsync.hub.commerce.orders.elements import ElementMapper
from crdtsync.hub.commerce.orders.stage import missed_elements
from crdtsync.hub.commerce.stock.accounts import stored_accounts
from crdtsync.hub.config.ids import column_of, field_of
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Event
from crdtsync.hub.kit import codec, expressions
from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.kit.spelling import originals
from crdtsync.hub.mapping.large import RECORD_BYTES_MAX
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.sameness import is_stamp, is_stored_form, same, seconds_of
from crdtsync.hub.mapping.stage import FlowMapping
from crdtsync.hub.operations.unsent_edits import UnsentEdits
from crdtsync.hub.records.merged import Merged, Published
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.shared_links import SharedLinks
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.stored import load_published, read_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.privacy.screen import Outside, Screen, Withheld
from crdtsync.hub.rules.storage_classes import Nulls, StorageClasses
from crdtsync.hub.stages.outbound.ignored_values import has_false_form
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, Snapshot
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.store.state import State

Records = list[tuple[str, Event]]  # a system's, with their keys
StoredRows = list[bytes | None]  # of some records in the store, still packed
ROWS_AT_ONCE = 1000  # that are read under the store's lock, for which writers wait
ELEMENTS_NAMED_MAX = 10  # of one list in a document
NOW_SECONDS = 120  # a time this close to the present was taken from the clock
ZONES_SECONDS = 15 * 3600  # and one without a time zone may be local
UNSENT = (
    "It was edited in {editor}, and the hub does not write it to {system}. Set it back, change it in {system} too, or "
    "list it in `may_differ` of the flow {flow}."
)
UNDONE = (
    "An undo has changed its record, and the hub does not write that to {system}. Make the same change there, or take "
    "the undo back with `crdtsync hub undo {undo}`."
)


class Difference(NamedTuple):
    kind: str  # "missing", "extra", "differing" or "invalid"
    field: str = ""
    found: Any = None  # for "invalid", the reason
    expected: Any = None
    personal: bool = False
    obstacle: str = ""  # if no repair can cure it: why, and what a person can do
    adaptation: str = ""  # if the target may have changed the value as it stored it: the entry for `Side.adapted`


def sides_of(routes: list[Route], system: str = "") -> list[Side]:
    """One for each resource that the routes read or write, in their order, or for those of one system."""
    by_link = grouped(routes, lambda route: route.flow.link)
    by_entity = grouped(routes, lambda route: route.flow.entity)
    return [
        _side_of(route, by_link[route.flow.link], by_entity)
        for route in routes
        if system in ("", route.flow.system)
        if not (route.flow.movements or route.flow.dry_run) and (route.flow.inbound or not route.two_way)
        if not route.flow.each  # its records are repaired with their document
        if route.is_comparable
    ]


def _side_of(route: Route, routes: list[Route], by_entity: Mapping[str, list[Route]]) -> Side:
    """`route` is an inbound flow, or an outbound flow whose records are not read.  `routes` are those of its link."""
    if not route.flow.inbound:
        return Target(route, route)
    lists = [
        ElementList(each, each.mapper, UnsentEdits(each, by_entity[each.flow.entity]))
        for each in routes
        if each.flow.each and each.flow.link == route.flow.link and not (each.flow.dry_run or each.traits.gives_way)
        if isinstance(each.mapper, ElementMapper)
    ]
    if lists:
        return DocumentSide(route, lists, by_entity[route.flow.entity])
    writers = (
        other for other in routes if other.two_way and other.link_prefix == route.link_prefix and other.flow.outbound
    )
    return Side(route, next((other for other in writers if not other.flow.dry_run), None), by_entity[route.flow.entity])


class Side:
    """A system that the hub reads, and may write.

    A field that the hub writes should have the merged value.  Any other should be what the hub last read, and
    should not have been edited in another system; see `unsent_edits.py`.
    """

    def __init__(self, route: Route, writer: Route | None, routes: Sequence[Route] = ()) -> None:
        """`routes` are those of its entity."""
        self._unsent = UnsentEdits(route, routes)
        self.route, self.flow, self.writer = route, route.flow, writer
        self.routes = [route, writer or route]
        self.names = [each.flow.name for each in self.routes]
        self.adapted: set[str] = set()  # the `_adaptations` that a target is known to make, which are no difference

    def begin_pass(self, connector: Connector) -> None:
        """Take the connector that describes the table whose rows are compared next."""

    def unique_fields(self, connector: Connector) -> set[str]:
        """Return the fields whose columns are unique by themselves, apart from the key and the references."""
        flow = self.flow
        if not connector.can("catalogue") or (table := connector.catalogue().table(flow.resource)) is None:
            return set()
        keys = {*map(column_of, flow.key_paths), *(column for key in table.foreign_keys for column in key.columns)}
        return {field_of(flow, key[0]) for key in table.unique_keys if len(key) == 1 and key[0] not in keys} - {""}

    def key(self, event: Event) -> str:
        """Raises Invalid."""
        if event.error:
            raise Invalid(event.error)
        if (key := self.route.mapper.key(event.data)) is None:
            raise Invalid(f"The record has no key: `{self.flow.key}` is missing or empty.")
        return key

    def packed_keys(self, events: list[Event]) -> Sequence[str | None]:
        """Return the key of each event that shows it without being decoded, and None for those that need `key`."""
        columns = FlowMapping(self.route.mapper).columns if self.flow.inbound else None
        return [None] * len(events) if columns is None else packed_keys(columns, events)

    def keyed(self, store: State, events: list[Event]) -> Records:
        """Return the events that show a record, with its key."""
        records = []
        for event in events:
            with suppress(Invalid):
                records += [] if event.deleted else [(self.key(event), event)]
        return self.located(store, records)

    def located(self, store: State, records: Records) -> Records:
        """Rows with their own keys, as rows with their records' keys.  A row that belongs to no record is left out."""
        work = Work(store)
        places = Places(work, self.route)
        if not (places.any or Spellings(work, self.route).any):
            return records
        found = ((places.record_key(key), event) for key, event in records)
        return [(key, event) for key, event in found if key is not None]

    def key_data(self, store: State, key: str) -> dict[str, Any]:
        """The key of a record's row, in the system's shape."""
        work = Work(store)
        location = Places(work, self.route).system_key(key) or key
        return self.route.mapper.key_data(Spellings(work, self.route).of(location))

    def leaves_out(self, event: Event) -> bool:
        """Whether the `where` or the transform of a flow that reads excludes the record."""
        try:
            return self.flow.inbound and not event.error and self.values(event) is None
        except Invalid:
            return False

    def values(self, event: Event) -> dict[str, Any] | None:
        """The record's fields in clear text, or None if the flow filters it out.  Raises Invalid."""
        mapper = self.route.mapper
        return mapper.read(event.data) if not self.flow.inbound or mapper.matches(event.data) else None

    def states(self, store: State, keys: list[str]) -> list[tuple[Merged, Link]]:
        work = Work(store)
        records = work.records(self.flow.entity, keys)
        states = [(record.merged, work.link(record, self.route.link_prefix)) for record in records]
        if (screen := Screen.of(store, self.writer)) is None:
            return states
        pairs = zip(keys, states, strict=True)
        return [(screen.view_in(self.route, key, merged, link), link) for key, (merged, link) in pairs]

    def existing(self, store: State, keys: list[str]) -> list[str]:
        """The keys without those of deleted records, which have a row but no values."""
        records = load_published(store, self.flow.entity, keys)
        return [key for key, record in zip(keys, records, strict=True) if record.exists or record.values]

    def stored_rows(self, store: State, keys: list[str]) -> StoredRows:
        prefix = state.merged_prefix(self.flow.entity)
        return list(chain.from_iterable(store.rows.packed(prefix, some) for some in chunks(keys, ROWS_AT_ONCE)))

    def not_plainly_equal(self, store: State, records: Records, rows: StoredRows, *, is_alone: bool = False) -> Records:
        """Return those that need `differences`.  Most records are settled, and agree without being expanded.

        `is_alone` is `Layout.alone`, with which a settled record has no link rows.
        """
        may_be_withheld = self.writer is not None and self.writer.flow.restriction is not None
        if may_be_withheld or not records:
            return records
        mapper, shared = self.route.mapper, SharedLinks(store.rows, self.flow.entity)
        columns = None if mapper.fields.personal else FlowMapping(mapper).columns  # it does not encrypt
        may_differ = self.writer is None and not self._unsent.are_possible
        agreement = Agreement(
            codec.COMPILED, codec.unpack, self.flow.link, shared, columns, self._packed_fields, may_differ
        )
        if is_alone:
            return agreement.unclear(records, rows, [None] * len(records))
        return agreement.unclear(records, rows, store.rows.packed(self.route.link_prefix, [key for key, _ in records]))

    def _packed_fields(self, key: str, event: Event) -> bytes | None:
        """Return a row's fields as the hub would store them, unless they are invalid or filtered out."""
        try:
            values = self.values(event)
            return None if values is None else codec.pack(self.route.mapper.fields.comparable(key, values))
        except (Invalid, ValueError):
            return None

    def expects(self, merged: Merged, link: Link) -> bool:
        """Return whether the system should have the record.

        A row that has left the subset stays until the hub removes it.  If it is gone earlier, somebody has deleted it.
        """
        if isinstance(merged, Outside):
            return self.route.exact and link.exists and not link.was_deleted_by_hub
        if not merged.version and merged.moved is not None:  # parked: a shop may have deleted it without a webhook
            return merged.moved.link == self.route.link_prefix and self.route.rules.history and link.ref is not None
        if not merged.exists or link.exists or self.writer is None:
            return merged.exists and link.exists
        return link.may_get_row(self.writer.flow, merged.deleted_at) and self._is_written(merged)

    def _is_written(self, merged: Merged) -> bool:
        """Whether the hub writes the record to the system.  A transform can drop it."""
        if self.writer is None or not (mapper := self.writer.mapper).transforms_out:
            return self.writer is not None
        try:
            return mapper.write(mapper.select(merged.values), merged.values) is not None
        except (Invalid, ValueError):  # its delivery is a dead letter
            return True

    def _without_stamps(self, values: dict[str, Any], event: Event) -> dict[str, Any]:
        if not self.flow.transform:
            return values
        names = stamped(values, lambda: self.values(event), event.data.values())
        return {name: value for name, value in values.items() if name not in names}

    def differences(self, key: str, event: Event, merged: Merged, link: Link) -> list[Difference]:
        try:
            return self._differences(key, event, merged, link)
        except (Invalid, ValueError) as error:
            return [Difference("invalid", found=str(error))]

    def _differences(self, key: str, event: Event, merged: Merged, link: Link) -> list[Difference]:
        values = self.values(event)
        if self._has_crossed_filter(event, values, link):
            return [
                Difference("differing", "where" if self.flow.where else "transform", values is not None, values is None)
            ]
        if values is None:
            return []
        if not merged.exists:
            kept = link.exists and not merged.erased and not (self.writer and self.writer.flow.deletes)
            kept &= not isinstance(merged, Withheld)
            return [] if kept else [Difference("extra")]
        if not link.exists and self.writer is None:
            return [Difference("extra")]
        fields, found, values = self.route.mapper.fields, [], self._without_stamps(values, event)
        sent = self.writer.mapper.select(merged.values) if self.writer and self._is_written(merged) else {}
        present = replace(link, known=fields.comparable(key, values, link.known, merged.values), pending={})
        for name, value in values.items():
            written = name in sent and not merged.held_in(self.flow.link, name)
            expected = sent[name] if written else link.known.get(name)
            if not (self.has(present, name, expected) if written else equal(present.known[name], expected)):
                found.append(Difference("differing", name, value, expected, name in fields.personal))
        return found

    def has(self, link: Link, name: str, value: Any) -> bool:
        """Return whether the link has a value, or the system's own form of it."""
        if link.known.get(name) != value and self.writer is not None and has_false_form(self.writer, link, name):
            return False
        return link.has(name, value)

    def unsent_edits(self, store: State, key: str, event: Event, merged: Merged, link: Link) -> list[Difference]:
        """Return the differences that come from undos and other systems' edits, which the hub does not send here."""
        found = _unsent_edits(self.route, self._unsent, merged, link)
        if found and self.route.exact:  # a link keeps the last value of a column that was dropped
            with suppress(Invalid):
                shown = self.values(event) or {}
                return [each for each in found if not each.field or each.field in shown]
        return found

    def unsent_row(self, merged: Merged, link: Link) -> list[Difference]:
        """Return the same for a record that the system has not listed."""
        return [] if link.exists else _unsent_edits(self.route, self._unsent, merged, link)

    def disputed(self, merged: Merged, link: Link) -> list[Difference]:
        """Return the fields in which the system keeps a value of its own until a person resolves a conflict."""
        held = (name for name in link.known if name in merged.values and merged.holding(name))
        personal = self.route.mapper.fields.personal
        return [
            Difference("differing", name, link.known[name], merged.values[name], name in personal)
            for name in held
            if not self.has(link, name, merged.values[name])
        ]

    def waiting_levels(self, store: State, key: str, link: Link) -> Snapshot:
        """The system's levels that differ from the ledger's only until the hub or a person has judged them."""
        accounts = stored_accounts(store, self.flow.entity, self.route.link_prefix, key) if self.route.offers else {}
        return {name: link.known.get(name) for name, each in accounts.items() if each.unexplained or each.is_first}

    def is_left_untracked(self, difference: Difference) -> bool:
        """Whether a shop only lacks a level of 0, for which the hub does not always switch tracking on."""
        return difference.field in self.route.offers and difference.found is None and difference.expected == 0

    def _has_crossed_filter(self, event: Event, values: dict[str, Any] | None, link: Link) -> bool:
        """Whether the row has left the flow's filter, or has come back, without the hub's knowing."""
        if values is not None:
            return link.outside is not None
        if (event.ref != link.ref) if event.aliases else event.shares_key:  # it may be another row than the record's
            return False
        return self.flow.reads_deletes and link.outside is None and bool(link.known.get(EXISTS))

    def is_news(self, key: str, event: Event, link: Link) -> bool:
        """Whether the hub has missed this state of the record, as opposed to having a write outstanding."""
        if not self.flow.inbound:
            return False
        try:
            values = self.values(event)
            if values is None or link.outside is not None:
                return self._has_crossed_filter(event, values, link)
            values = self.route.mapper.fields.comparable(key, self._without_stamps(values, event), link.known)
        except (Invalid, ValueError):
            return True  # it becomes a dead letter
        return not link.exists or any(not equal(link.known.get(name), value) for name, value in values.items())

    def obstacle(self, kind: str, merged: Merged) -> str:
        """Why the hub cannot repair a record that the system has, or ""."""
        if kind == "invalid":
            return "Invalid records have to be corrected in the system."
        remedy = "Forget them again." if self.writer else "Erase them there."
        return f"The system has records that were forgotten. {remedy}" if merged.erased else ""


def _unsent_edits(route: Route, unsent: UnsentEdits, merged: Merged, link: Link, record: str = "") -> list[Difference]:
    """`record` goes before the names of the fields."""
    flow, personal, found = route.flow, route.mapper.fields.personal, []
    for name, editor in unsent.editors(merged, link).items():
        obstacle = UNSENT.format(editor=editor, system=flow.system, flow=flow.name)
        values = link.known[name], merged.values[name]
        found.append(Difference("differing", record + name, *values, name in personal, obstacle))
    for name, undo in unsent.undos(merged, link).items():
        obstacle = UNDONE.format(system=flow.system, undo=undo)
        if name == EXISTS:
            found.append(Difference("extra" if link.exists else "missing", obstacle=obstacle))
        else:
            values = link.known[name], merged.values.get(name)
            found.append(Difference("differing", record + name, *values, name in personal, obstacle))
    return found


class ElementList(NamedTuple):
    """A flow that reads the elements of a list in a document."""

    route: Route
    mapper: ElementMapper
    unsent: UnsentEdits


class DocumentSide(Side):
    """Documents whose lists are records too.  A document also differs if only one of its elements does."""

    def __init__(self, route: Route, lists: list[ElementList], routes: Sequence[Route]) -> None:
        super().__init__(route, None, routes)
        self._lists = lists
        self._missed: dict[str, list[Difference]] = {}  # by key, those of its elements, as of its last comparison

    def not_plainly_equal(self, store: State, records: Records, rows: StoredRows, *, is_alone: bool = False) -> Records:
        work = Work(store)
        for key, event in records:
            self._missed.pop(key, None)
            with suppress(Invalid):  # then it is in quarantine
                missed = [found for each in self._lists for found in self._in_list(work, each.mapper, key, event)]
                if missed and self.values(event) is not None:
                    self._missed[key] = missed
        return records

    def _in_list(self, work: Work, mapper: ElementMapper, key: str, event: Event) -> list[Difference]:
        """Each names the record of an element as its field.  Raises Invalid."""
        missed = missed_elements(work, mapper, self.flow, key, event)
        if not missed or _is_stamped(mapper, event):
            return []
        named = islice(missed.items(), ELEMENTS_NAMED_MAX)
        return [Difference("differing", f"{mapper.flow.entity}:{element}", *words) for element, words in named]

    def differences(self, key: str, event: Event, merged: Merged, link: Link) -> list[Difference]:
        missed = self._missed.get(key, []) if merged.exists else []
        return super().differences(key, event, merged, link) + missed

    def is_news(self, key: str, event: Event, link: Link) -> bool:
        return key in self._missed or super().is_news(key, event, link)

    def unsent_edits(self, store: State, key: str, event: Event, merged: Merged, link: Link) -> list[Difference]:
        found, work = super().unsent_edits(store, key, event, merged, link), Work(store)
        for route, mapper, unsent in (each for each in self._lists if each.unsent.are_possible and merged.exists):
            with suppress(Invalid):  # then it is in quarantine
                keys = [each for element in mapper.elements(event.data).found if (each := mapper.key(element))]
                for record in work.records(route.flow.entity, keys):
                    element_link = work.link(record, route.link_prefix)
                    found += _unsent_edits(route, unsent, record.merged, element_link, f"{record.name}.")
        return found


def stamped(output: dict[str, Any], again: Callable[[], dict[str, Any] | None], given: Iterable[Any]) -> set[str]:
    """The fields of a transform's `output` that it sets on every call, such as a `synced_at`.  They cannot be compared.

    `again` calls it once more, and `given` is what it got.
    """
    second, inputs = again() or {}, list(given)
    return {
        name for name, value in output.items() if second.get(name) != value or (_is_now(value) and value not in inputs)
    }


def _is_now(value: Any) -> bool:
    now = time.time()
    if isinstance(value, int | float):
        return any(abs(value / per_second - now) < NOW_SECONDS for per_second in (1, 1e3))
    if (seconds := seconds_of(value)) is None:
        return False
    is_day = len(value) <= len("2026-01-31") if isinstance(value, str) else not isinstance(value, datetime)
    if is_day and isinstance(value, str | date):
        return -ZONES_SECONDS < now - seconds < 86_400 + ZONES_SECONDS
    quarter_hours = round((seconds - now) / 900)
    return abs(seconds - now) < ZONES_SECONDS and abs(seconds - now - 900 * quarter_hours) < NOW_SECONDS


def _is_stamped(mapper: ElementMapper, event: Event) -> bool:
    """Whether a transform adds the present time to the elements, which would then always differ."""
    elements = mapper.elements(event.data).found if mapper.flow.transform else []
    return any(stamped(mapper.read(each) or {}, partial(mapper.read, each), each.values()) for each in elements)


class Target(Side):
    """A system that the hub only writes.  It should have what the flow would write now."""

    _distinctions: Sequence[StorageClasses | Nulls] = ()  # which `same` does not make

    def begin_pass(self, connector: Connector) -> None:
        self._distinctions = StorageClasses(connector, self.flow), Nulls(connector, self.flow)

    def located(self, store: State, records: Records) -> Records:
        """A target does not tell the hub how it spells keys, so what a column's type does to them is undone here."""
        prefix, keys = state.merged_prefix(self.flow.entity), dict(records)
        unknown = [key for key, row in zip(keys, store.rows.packed(prefix, keys), strict=True) if row is None]
        stored = {key: self.route.mapper.key_values(keys[key].data) for key in unknown}
        pairs = [(key, each) for key in unknown for each in originals(key, stored[key])]
        merged = load_published(store, self.flow.entity, [original for _, original in pairs])
        found = {key: original for (key, original), each in zip(pairs, merged, strict=True) if each.exists}
        return super().located(store, [(found.get(key, key), event) for key, event in records] if found else records)

    def states(self, store: State, keys: list[str]) -> list[tuple[Merged, Link]]:
        """As flows that only write see them."""
        records = [Merged(*astuple(each)) for each in load_published(store, self.flow.entity, keys)]
        if (screen := Screen.of(store, self.route)) is not None:
            records = list(map(screen.view, keys, records))
        return [(each, Link()) for each in records]

    def not_plainly_equal(self, store: State, records: Records, rows: StoredRows, *, is_alone: bool = False) -> Records:
        if self.flow.restriction is not None:
            return records
        return [(key, event) for (key, event), row in zip(records, rows, strict=True) if not self._has(event, row)]

    def _has(self, event: Event, row: bytes | None) -> bool:
        """Whether the system has a record exactly as it is written."""
        try:
            data = self._written(read_published(row))
        except (Invalid, ValueError):
            return False
        return data is not None and data.items() <= event.data.items()

    def _written(self, merged: Published) -> dict[str, Any] | None:
        mapper = self.route.mapper
        if not merged.exists or (self.flow.where and not mapper.matches(mapper.fields.unseal(merged.values))):
            return None
        return mapper.write(mapper.select(merged.values), merged.values)

    def expects(self, merged: Merged, link: Link) -> bool:
        try:
            return self.flow.creates and self._written(merged) is not None
        except (Invalid, ValueError):  # its delivery is a dead letter
            return True

    def _differences(self, key: str, event: Event, merged: Merged, link: Link) -> list[Difference]:
        mapper, data = self.route.mapper, self._written(merged)
        if data is None:
            must_go = self.flow.deletes or merged.erased or isinstance(merged, Withheld)
            return [Difference("extra")] if must_go or not merged.version else []
        paths = {} if mapper.transforms_out else self.flow.map
        if paths:
            getters = {name: expressions.getter(paths[name]) for name in mapper.select(merged.values)}
            pairs = {name: (get(event.data), get(data)) for name, get in getters.items()}
        else:
            pairs = {name: (event.data.get(name), value) for name, value in data.items()}
        stamps = stamped(data, lambda: self._written(merged), merged.values.values()) if mapper.transforms_out else ()
        personal = mapper.fields.personal
        anywhere = bool(personal) and self.flow.pii and mapper.transforms_out  # a transform can move personal data
        differences = []
        for name, (found, expected) in pairs.items():
            if name in stamps or self.flow.tolerates(name):
                continue
            if any(each.differ(paths[name] if paths else name, found, expected) for each in self._distinctions):
                adaptations = []
            elif same(found, expected):
                continue
            else:
                adaptations = self._adaptations(name, found, expected, merged.version / 1e6)
            if self.adapted.isdisjoint(adaptations):
                shown, is_personal = None if found is expressions.MISSING else found, anywhere or name in personal
                adaptation = next(iter(adaptations), "")
                differences.append(
                    Difference("differing", name, shown, _in_short(expected), is_personal, "", adaptation)
                )
        return differences

    def has(self, link: Link, name: str, value: Any) -> bool:
        return link.has(name, value) or not self.adapted.isdisjoint(self._adaptations(name, link.known[name], value, 0))

    def _adaptations(self, name: str, found: Any, written: Any, changed_at: float) -> list[str]:
        """Return the field's name if the value may be rounded or padded, and another if it may be a trigger's stamp.

        They are known separately, or a column that rounds times would pass with any recent time.
        """
        rounded = [name] if is_stored_form(found, written) else []
        return rounded + (
            [f"{name} (stamped)"] if is_stamp(found, written, changed_at, self.route.clock.time()) else []
        )

    def obstacle(self, kind: str, merged: Merged) -> str:
        if kind == "invalid":
            return "Records that the flow cannot map are not delivered. See the dead letters."
        return "" if merged.version else "Extra records that the hub has never had are left alone."


def _in_short(value: Any) -> Any:
    """A page of a target that lacks its large values must not bring them all into memory."""
    packed = codec.pack(value)
    return value if len(packed) <= RECORD_BYTES_MAX else Reference.to(packed).text(encrypted=False)
