"""A parser for version 1 of the pgoutput protocol, which sends complete transactions in commit order.

The manual describes the messages under "Logical Replication Message Formats".  The compiled `read_page` decodes
BEGIN, COMMIT and the commonest changes, and gives all other messages to `Decoder.feed`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from crdtsync.hub import _native
from crdtsync.hub.connector import Event, Gap
from crdtsync.hub.connectors.postgres import values
from crdtsync.hub.connectors.postgres.migrations import Logged, present_names
from crdtsync.hub.connectors.postgres.position import Commit
from crdtsync.hub.connectors.postgres.rows import KEY_CHANGE_STEP, Source, lsn_of
from crdtsync.hub.connectors.postgres.shapes import Attribute
from crdtsync.hub.kit.packed import PackedEvent

EPOCH = 946_684_800  # PostgreSQL counts microseconds from 2000
BEGIN, COMMIT, DELETE, INSERT, MESSAGE, RELATION, TRUNCATE, UPDATE = b"BCDIMRTU"
NEW, KEY_ONLY, TEXT, NULL = b"NKtn"
OPERATIONS = {INSERT: "insert", UPDATE: "update", DELETE: "delete"}
MARK = "crdtsync"  # the prefix of the logical message that announces the hub's own writes
MOVE_MARK = "crdtsync-move"  # the prefix of the one that names the keys which the hub's rows are about to leave
NO_KEY = [""]  # in a mark.  No row shows this column, so it stands for all rows

Limits = tuple[int, int, int]  # of a page: its messages, events and bytes

_uint32 = struct.Struct(">I").unpack_from
_parse_mark = msgspec.json.Decoder(tuple[int, list[str], list[list[str]]]).decode


@dataclass(slots=True)
class _Layout:
    """A table's columns at this point of the log."""

    source: Source
    columns: values.Columns
    identity: list[str]


def mark_of_all_rows(table: int) -> str:
    """The mark for a table in which nothing but the hub's statements can change a row, until the next mark."""
    return values.dumps([table, NO_KEY, []]).decode()


class _Mark:
    """The rows that the hub wrote in a transaction.  What triggers did to other rows remains the application's edit."""

    __slots__ = ("_keys", "_names", "_texts", "covers_all", "table")

    def __init__(self, table: int, names: list[str], texts: list[list[str]]) -> None:
        self.table, self._names, self._texts = table, names, texts
        self.covers_all = names == NO_KEY
        self._keys: set[Any] | None = None  # parsed at the first row, because the table's layout may follow the mark

    def covers(self, layout: _Layout, data: dict[str, Any]) -> bool:
        """Whether a row has one of the keys, or does not show its key."""
        if self.covers_all:
            return True
        if self._keys is None:
            try:
                self._keys = self._parse_keys(layout)
            except (ArithmeticError, LookupError):  # the server would have refused such a key from the hub
                self._keys = set()
        try:
            if len(self._names) == 1:
                return _comparable(data[self._names[0]]) in self._keys
            return tuple([_comparable(data[name]) for name in self._names]) in self._keys
        except KeyError:
            return True

    def _parse_keys(self, layout: _Layout) -> set[Any]:
        by_column = zip(self._names, zip(*self._texts, strict=False), strict=False)
        columns = [_key_parts(layout, name, texts) for name, texts in by_column]
        return set(columns[0] if len(columns) == 1 else zip(*columns, strict=True))


def _key_parts(layout: _Layout, name: str, texts: Sequence[str]) -> list[Any]:
    """What a column stores for these texts, in comparable form."""
    parser = dict(layout.columns).get(name)
    if parser is int:
        with suppress(ValueError):
            return list(map(int, texts))
    if parser is values.PARSERS[values.BOOLEAN]:
        texts = ["t" if text == "1" else text for text in texts]
    if column := layout.source.table.columns.get(name):
        texts = column.stored_texts(texts)
    return [_comparable(values.parse(parser, text)) for text in texts]


def _comparable(value: Any) -> Any:
    """A hashable form of a key's part, which is equal only for values that also print alike."""
    return value if type(value) is int or type(value) is str else (repr(value),)


@dataclass(slots=True)
class _Transaction:
    id: str = ""
    time: float = 0
    version: Any = 0  # of its latest change: an int, or a Decimal after a KEY_CHANGE_STEP
    version_max: Any = 0
    mark: _Mark | None = None


def _read_stored_tuple(message: bytes, at: int, columns: values.Columns, codec: str) -> tuple[dict[str, Any], int]:
    """Read a row whose text the server has not converted, since `read_tuple` takes only UTF-8.  See `Decoder.codec`."""
    data: dict[str, Any] = {}
    at += 2
    for name, parser in columns:
        _require(message, at + 1)
        kind = message[at]
        at += 1
        if kind == TEXT:
            start = at + 4
            at = start + int.from_bytes(message[at:start])
            _require(message, at)
            data[name] = values.parse(parser, _text(message[start:at], codec))
        elif kind == NULL:
            data[name] = None
    _require(message, at)
    return data, at


def _text(raw: bytes, codec: str) -> str:
    return raw.decode(codec, "surrogateescape") if codec else raw.decode()


def _require(message: bytes, size: int) -> None:
    if len(message) < size:
        raise ValueError("A row in the replication stream is cut off")


class Decoder:
    """Turns messages into `events`."""

    def __init__(self, slot: str, lsn_offset: int, parser: Callable[[int], values.Parser | None]) -> None:
        self.sources: Sequence[Source] = ()
        self.events: list[Event] = []
        self.moved: list[tuple[Source, Event]] = []  # rows under a new key that lack an unchanged TOAST value
        self.old_keys: dict[str, _Mark] = {}  # by transaction, until `partition_moves.py` has seen all of it
        self.lsn = 0  # every transaction that committed before it has been decoded in full
        self.in_transaction = False
        self.gaps: list[Gap] = []
        self.has_new_layout = False  # the server has described a table, as it does after a migration
        self.is_current: Callable[[Source], bool] = lambda _: True  # whether its resource still names its table
        self.is_replaced: Callable[[int], bool] = lambda _: False  # whether a new copy has taken an OID's place
        self.attributes_of: Callable[[int], Sequence[Attribute]] = lambda _: ()  # a table now, by its OID
        self.codec = ""  # set while the server sends text as it is stored; see `Database.texts`
        self._slot, self._offset, self._parser = slot, lsn_offset, parser
        self._tables: dict[int, _Layout] = {}
        self._relations: dict[int, bytes] = {}  # the last message about each table's layout
        self._transaction = _Transaction()

    @property
    def commit_time(self) -> float:
        """Return the commit time of the last transaction that the decoder has begun, or 0."""
        return self._transaction.time

    @property
    def last_commit(self) -> Commit | None:
        transaction = self._transaction
        if not transaction.id:
            return None
        lsn = lsn_of(transaction.version_max, self._offset)
        return Commit(lsn, int(transaction.id), round((transaction.time - EPOCH) * 1e6))

    @property
    def transaction_id(self) -> str:
        """Return the id of the last transaction that it has begun to decode."""
        return self._transaction.id

    def count_open_events(self) -> int:
        """Return how many of the last `events` belong to a transaction whose COMMIT has not been read."""
        events, count = self.events if self.in_transaction else [], 0
        while count < len(events) and events[-1 - count].transaction == self._transaction.id:
            count += 1
        return count

    def restart(self, codec: str) -> None:
        """Expect a new connection, which repeats an unfinished transaction in full."""
        del self.events[len(self.events) - self.count_open_events() :]
        self.codec, self.in_transaction = codec, False
        self._relations.clear()

    def use(self, sources: Sequence[Source]) -> None:
        """Decode for these from now on.  The server does not repeat the layouts that it has sent."""
        self.sources = sources
        for message in self._relations.values():
            self._relation(message)

    @property
    def _layouts(self) -> dict[int, _Layout]:
        """The tables whose changes `read_page` may decode by itself.  It takes only UTF-8."""
        return {} if self.codec else self._tables

    def feed(self, message: bytes) -> None:
        """Decode a message that `read_page` has declined."""
        kind = message[0]
        if kind in OPERATIONS:
            self._change(kind, message)
        elif kind == RELATION:
            self._relations[_uint32(message, 1)[0]] = message
            self._check_layout(self._relation(message))
        elif kind == MESSAGE:
            self._mark(message)
        elif kind == TRUNCATE:
            self._truncate(message)
        elif kind in (BEGIN, COMMIT):
            raise ValueError("A BEGIN or COMMIT in the replication stream has the wrong size")

    def _change(self, kind: int, message: bytes) -> None:
        (oid,) = _uint32(message, 1)
        layout = self._tables.get(oid)
        if layout is None or (layout.source.outbox and kind != INSERT):
            return
        source, transaction, previous, old = layout.source, self._transaction, None, None
        read = partial(_read_stored_tuple, codec=self.codec) if self.codec else _native.read_tuple
        data, end = read(message, 6, layout.columns)
        if message[5] != NEW:
            old = {name: data[name] for name in layout.identity if name in data} if message[5] == KEY_ONLY else data
            data = old if kind == DELETE else {**old, **read(message, end + 1, layout.columns)[0]}
            if any(name in old and old[name] != data[name] for name in source.keys):
                previous = {name: old[name] for name in source.keys if name in old}
        event = Event(source.resource, data, kind == DELETE, "", transaction.time)
        old_keys = self.old_keys.get(transaction.id) if kind == DELETE else None
        if transaction.version < transaction.version_max:
            transaction.version += 1
        elif previous or source.unique_at_commit or (old_keys and source.splits_moves):
            transaction.version = transaction.version_max = transaction.version + KEY_CHANGE_STEP
        else:
            event.current = True
        event.version, event.type, event.transaction = transaction.version, OPERATIONS[kind], transaction.id
        if old and kind == UPDATE:
            event.old = source.old_values(old)
        if previous:
            event.previous, event.replaces = previous, source.always_unique
            if len(data) < len(layout.columns):
                self.moved.append((source, event))
        if transaction.mark is not None and transaction.mark.table == oid:
            event.own = transaction.mark.covers(layout, data)
        if old_keys and old_keys.table == oid and source.splits_moves:
            event.own = old_keys.covers(layout, data)
        self.events.append(event if source.plain else source.complete(event))

    def _string(self, message: bytes, at: int) -> tuple[str, int]:
        end = message.index(0, at)
        return _text(message[at:end], self.codec), end + 1

    def _mark(self, message: bytes) -> None:
        prefix, at = self._string(message, 10)
        kind, _, slot = prefix.partition(":")
        if slot != self._slot or kind not in (MARK, MOVE_MARK):
            return
        try:
            mark = _Mark(*_parse_mark(_text(message[at + 4 :], self.codec)))
        except ValueError:  # any role can emit a message
            return
        if kind == MARK:
            self._transaction.mark = mark
        else:
            self.old_keys[self._transaction.id] = mark

    def _relation(self, message: bytes) -> _Layout | None:
        (oid,) = _uint32(message, 1)
        schema, at = self._string(message, 5)
        name, at = self._string(message, at)
        self._tables.pop(oid, None)
        if (source := self._source_of(oid, schema, name)) is None:
            return None
        layout = self._tables[oid] = _Layout(source, [], [])
        self.has_new_layout = True
        at, logged, types = at + 3, [], []
        while at < len(message):
            is_key = bool(message[at] & 1)
            name, at = self._string(message, at + 1)
            logged.append(Logged(name, is_key))
            types.append(_uint32(message, at)[0])
            at += 8
        for column, name, kind in zip(logged, self._names_now(oid, source, logged), types, strict=True):
            layout.columns.append((name, source.table.parser_of(name, self._parser(kind))))
            layout.identity += [name] * column.is_key
        return layout

    def _names_now(self, oid: int, source: Source, logged: list[Logged]) -> list[str]:
        names, table = [column.name for column in logged], source.table
        renamed = {first: name for flow in source.readers for first, name in flow.renamed.items()}
        if oid != table.oid or not renamed or names == list(table.columns):
            return names
        key = table.key if source.counters else table.identity  # which then has all columns
        return present_names(logged, self.attributes_of(oid), renamed, key)

    def _source_of(self, oid: int, schema: str, name: str) -> Source | None:
        renamed = next((source for source in self.sources if source.table.oid == oid), None)
        if renamed is None and self.is_replaced(oid):
            return None
        if renamed is None or renamed.first_resource == renamed.resource:  # or another may have its earlier name now
            for source in self.sources:
                if source.table.address == (schema, name):
                    return source
        if renamed is None or self.is_current(renamed):
            return renamed
        # What happens to a table that was just swapped out, such as being cleared, says nothing about the records.
        self.gaps.append(Gap(f"The table {renamed.resource} was renamed.", resource=renamed.resource))
        return None

    def _check_layout(self, layout: _Layout | None) -> None:
        """Edits of a mapped column are missed while it has another name."""
        if layout and (absent := layout.source.replicated - {name for name, _ in layout.columns}):
            resource = layout.source.resource
            self.gaps.append(Gap(f"The table {resource} had no column {min(absent)} for a while.", resource=resource))

    def _truncate(self, message: bytes) -> None:
        for (oid,) in struct.iter_unpack(">I", message[6:]):
            if (layout := self._tables.get(oid)) and not layout.source.outbox:
                resource = layout.source.resource
                self.gaps.append(Gap(f"The table {resource} was truncated.", "emptied", resource, self._transaction.id))


def read_page(
    read: Callable[[], Any],
    waits: Callable[[], bool],
    decoder: Decoder,
    confirmed: int,
    stored: int | None,
    limits: Limits,
) -> bool:
    """Feed the decoder until a page must end.  If `read` has no message, `waits` says whether to go on.

    `stored` is the LSN of the last page, or None if that page may not be on disk.  Returns whether the page is full
    and the next may be read before it is on disk.

    After a message at a `confirmed` LSN, psycopg2 would answer a keepalive by confirming all that it has read.  The
    rows of overlapping transactions are such messages, so a page ends there unless earlier transactions are on disk.
    """
    return _native.read_page(read, waits, decoder, confirmed, stored, limits, _Transaction, PackedEvent)
