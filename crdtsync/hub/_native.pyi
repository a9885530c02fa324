from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any, Self, TypeVar, final
from uuid import UUID

from crdtsync.hub.connector import Event, Result, Write
from crdtsync.hub.mapping.pages import Arrival, Finding, Item, Origin, Reading
from crdtsync.hub.records.shared_links import SharedLinks
from crdtsync.hub.records.work import Layout
from crdtsync.hub.store.links.intent import Creations
from crdtsync.hub.store.logs.change_log import Change, ChangedRecord, PackedChange

__test__: dict[str, Any]  # Cython makes one in every module

_Event = TypeVar("_Event")
_Columns = list[tuple[str, Callable[[str], Any] | None]]

@final
class Codec:
    def __new__(
        cls,
        extensions: Sequence[tuple[type, Callable[[Any], str], Callable[[str], Any]]],
        reference: Callable[[Any], bytes],
    ) -> Self: ...
    def pack(self, value: Any) -> bytes: ...
    def ext_hook(self, code: int, payload: bytes | memoryview) -> Any: ...

@final
class Row:
    def __new__(cls, codec: Codec, unpack: Callable[[bytes], Any]) -> Self: ...

@final
class CreatedBatch:
    @property
    def count(self) -> int: ...
    @property
    def rows(self) -> dict[str, bytes]: ...
    def __new__(cls, bytes_max: int) -> Self: ...
    def encoded_registers(self, other_rows: dict[str, bytes]) -> bytes: ...
    def encoded_records(self) -> bytes: ...
    def packed_changes(self) -> bytes: ...

@final
class Created:
    @property
    def link(self) -> str: ...
    @property
    def batches(self) -> list[CreatedBatch]: ...
    def __new__(
        cls, link: str, row_prefix: str, map_prefix: str, batch_bytes: int, log_bytes: int, keeps_rows: bool
    ) -> Self: ...
    def has(self, key: str) -> bool: ...

@final
class SettledRows:
    created: Created | None
    @property
    def changed(self) -> dict[str, dict[str, Any] | bytes | None]: ...
    @property
    def due(self) -> dict[str, list[str]]: ...
    def __new__(
        cls,
        codec: Codec,
        unpack: Callable[[bytes], Any],
        rows: dict[str, bytes | None],
        link_rows: dict[str, Any],
        expanded: dict[str, Any],
        layout: Layout,
        bytes_max: int,
        shared_links: SharedLinks | None,
        arithmetic: object,
        edit_id: str,
    ) -> Self: ...

@final
class SettledReader:
    @property
    def version_min(self) -> int: ...
    def __new__(
        cls,
        records: SettledRows,
        flow: object,
        maps: dict[str, dict[str, Any]] | None,
        changes: list[Change | PackedChange],
        is_valid: Callable[[dict[str, Any]], bool] | None,
        version_min: int,
    ) -> Self: ...
    def take(self, reading: Reading) -> Finding | None: ...
    def take_links(self, keys: list[str], link_rows: list[bytes | None], now: float) -> list[str]: ...

def edited_links(keys: list[str], link_rows: list[bytes | None]) -> dict[str, bytes | None]: ...

@final
class SettledWriter:
    def __new__(cls, records: SettledRows, flow: object, builder: ItemBuilder | None) -> Self: ...
    def plan(
        self, keys: Sequence[str], creations: Creations, digest: Callable[[bytes], str], items: list[Item]
    ) -> list[str]: ...
    def plan_page(self, rows: dict[str, bytes]) -> list[str]: ...
    def confirm_shared(
        self, items: list[Item], results: list[Result], creations: Creations, now: float
    ) -> list[int]: ...
    def confirm_page(self, rows: dict[str, bytes], now: float) -> list[str]: ...
    def confirm(self, items: list[Item], results: list[Result], symmetric: bool, now: float) -> list[int]: ...

@final
class Maker:
    def __new__(cls, kind: type) -> Self: ...

@final
class ColumnReader:
    def __new__(
        cls,
        codec: Codec,
        unpack: Callable[[bytes], Any],
        mapping: object,
        key_columns: tuple[str, ...],
        columns: dict[str, str] | None,
        types: dict[str, str],
        bytes_max: int,
        reading_type: type[Reading],
    ) -> Self: ...
    def read(self, arrival: Arrival) -> Reading | None: ...

@final
class ItemBuilder:
    def __new__(
        cls,
        codec: Codec,
        unpack: Callable[[bytes], Any],
        key_columns: tuple[str, ...],
        columns: dict[str, str] | None,
        sends: Callable[[str], bool],
        types: tuple[type[Write], type[Item], type[Write], type[Item]],
        undo_prefix: str,
        empty_key: str,
    ) -> Self: ...
    def whole_records(
        self, keys: Sequence[str], rows: list[bytes | None], flow_id: str, digest: Callable[[bytes], str]
    ) -> list[Item | None]: ...
    def packed_records(
        self, keys: Sequence[str], rows: list[bytes | None], flow_id: str, digest: Callable[[bytes], str]
    ) -> list[Item | None]: ...

@final
class NewRows(Sequence[Write]):
    @property
    def first(self) -> Write | None: ...
    def __new__(cls, builder: ItemBuilder, flow_id: str, digest: Callable[[bytes], str]) -> Self: ...
    def add_rows(self, rows: dict[str, bytes]) -> bool: ...
    def add_changes(self, changes: bytes) -> bool: ...
    def __len__(self) -> int: ...
    def __getitem__(self, index: Any, /) -> Any: ...
    def __iter__(self) -> Iterator[Write]: ...

@final
class CopyText:
    def __new__(
        cls,
        names: tuple[str, ...],
        key_count: int,
        columns: list[Any],
        json_parser: object,
        time_stamp_parser: object,
        text_of: Callable[[Any, Any], str | None],
        dumps: Callable[[Any], bytes],
    ) -> Self: ...
    def of(self, writes: Iterable[Write]) -> bytes | None: ...

@final
class TextRow:
    def __new__(cls, columns: _Columns, texts: Sequence[str | None]) -> Self: ...
    def parsed(self) -> dict[str, Any]: ...

@final
class StoredRecord:
    def unpack_into(self, write: Write) -> None: ...

@final
class Snapshot: ...

@final
class Lane:
    reader: SettledReader | None
    may_overtake: bool
    are_all_new: bool
    @property
    def keys(self) -> list[str]: ...
    @property
    def edited_keys(self) -> list[str]: ...
    @property
    def delays(self) -> list[float]: ...
    @property
    def applied(self) -> int: ...
    @property
    def unchanged(self) -> int: ...
    @property
    def created(self) -> bytearray: ...
    @property
    def amended(self) -> bytearray: ...
    def __new__(cls, columns: ColumnReader, events: int) -> Self: ...

@final
class Express:
    @property
    def entries(self) -> list[bytes | None]: ...
    @property
    def lanes(self) -> dict[str, Lane]: ...
    def __new__(
        cls,
        codec: Codec,
        event_type: type[Event],
        readers: dict[str, ColumnReader],
        checksum: Callable[[bytes], str],
        origin: Origin,
    ) -> Self: ...
    def find_keys(self, events: list[Event], latest: float) -> None: ...
    def take(self, events: list[Event], prefix: str) -> list[int]: ...

def unchanged_since(
    changes: list[ChangedRecord], rows: list[bytes | None], read_version: Callable[[bytes | None], int]
) -> list[str]: ...
def changed_since(
    keys: Iterable[str], rows: list[bytes | None], versions: dict[str, int], read_version: Callable[[bytes | None], int]
) -> set[str]: ...
def is_unread(writes: object) -> bool: ...
def settled_columns(
    keys: list[str],
    rows: dict[str, bytes | None],
    updates: Mapping[str, dict[str, Any] | bytes | None],
    row_prefix: str,
    map_prefix: str,
) -> tuple[dict[str, bytes | None], dict[str, dict[str, Any] | bytes], int, int]: ...
def has_value_of(records: Iterable[dict[str, Any] | bytes], kinds: Iterable[type]) -> bool: ...
def use_huge_pages() -> None: ...
def read_events(
    resource: str, columns: _Columns, rows: Iterable[Sequence[Any]], version: int, own: bool, event_type: type[_Event]
) -> list[_Event]: ...
def packed_events(
    resource: str, columns: _Columns, rows: Iterable[Sequence[Any]], version: int, event_type: type[Event]
) -> list[Event]: ...
def has_key_data(event: Event, key_data: dict[str, Any]) -> bool: ...
def parse_numeric(text: str) -> Decimal | str: ...
def parse_uuid(text: str) -> UUID: ...
def parse_row(columns: _Columns, texts: Sequence[str | None]) -> dict[str, Any]: ...
def read_tuple(message: bytes, at: int, columns: _Columns) -> tuple[dict[str, Any], int]: ...
def array_literals(
    rows: list[Any], names: tuple[str, ...], columns: list[Any], json_parser: object, dumps: Callable[[Any], bytes]
) -> list[str] | None: ...
def column_values(writes: Iterable[Write], column: str) -> list[Any]: ...
def plain_numbers(writes: Iterable[Write], column: str) -> list[int] | None: ...
def ok_results(indexes: Iterable[int], events: list[Event], result_type: type[Result]) -> dict[int, Result]: ...
def packed_mset(writes: list[Write], prefix: str, suffix: str, dumps: Callable[[Any], bytes]) -> bytes | None: ...
def read_page(
    read: Callable[[], Any],
    waits: Callable[[], bool],
    decoder: Any,
    confirmed: int,
    stored: int | None,
    limits: tuple[int, int, int],
    transaction_type: type,
    event_type: type[Event],
) -> bool: ...

@final
class MySQLColumns:
    def __new__(
        cls, codec: Codec, columns: list[tuple[str, Callable[[bytes], Any] | None, int, int, int, int, int]]
    ) -> Self: ...
    def packed(self, row: Sequence[bytes | None] | bytes) -> bytes | None: ...
    def read_events(
        self,
        rows: Iterable[Sequence[bytes | None] | bytes],
        parse: Callable[[Sequence[bytes | None]], dict[str, Any]],
        resource: str,
        version: int,
        event_type: type[Event],
    ) -> list[Event]: ...
    def logged_rows(self, event: bytes, at: int, compared: MySQLColumns | None) -> list[bytes] | None: ...

@final
class LedgerRows:
    def __new__(
        cls,
        codec: Codec,
        field: str,
        least: int | None,
        now: float,
        versions: tuple[int, int],
        slack: float,
        change_type: type[Any],
    ) -> Self: ...
    def merge(
        self, key: str, row: bytes, movements: list[Any], level: int, counted: float, changes: list[Any]
    ) -> bytes | None: ...

@final
class Agreement:
    def __new__(
        cls,
        codec: Codec,
        unpack: Callable[[bytes], Any],
        link: str,
        shared_links: SharedLinks,
        columns: ColumnReader | None,
        read_fields: Callable[[str, Event], bytes | None],
        may_differ: bool,
    ) -> Self: ...
    def unclear(
        self, records: list[tuple[str, Event]], rows: list[bytes | None], link_rows: list[bytes | None]
    ) -> list[tuple[str, Event]]: ...

@final
class HashSet:
    def __contains__(self, value: int, /) -> bool: ...
    def add(self, value: int) -> None: ...

def packed_keys(columns: ColumnReader, events: list[Event]) -> list[str | None]: ...
def mysql_result_rows(
    data: bytes, columns: int, sequence: int, packer: MySQLColumns | None = None
) -> tuple[list[tuple[bytes | None, ...] | bytes], int]: ...
def mysql_log_events(data: bytes, at: int, crc32: Callable[[bytes], int] | None) -> tuple[list[bytes], int]: ...
def mysql_change_events(
    rows: list[bytes], resource: str, operation: str, own: bool, beginning: Any, version: int, event_type: type[Event]
) -> list[Event]: ...
def split_keys(keys: Iterable[str]) -> tuple[list[str], list[int]]: ...
def column_of_events(codec: Codec, unpack: Callable[[bytes], Any], events: list[Event], name: str) -> list[Any]: ...
def events_with_columns(codec: Codec, events: list[Event], columns: dict[str, list[Any]]) -> list[Event]: ...
