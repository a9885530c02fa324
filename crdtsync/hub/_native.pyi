from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from typing import Any, Self, TypeVar, final
from uuid import UUID

from crdtsync.hub.logs.change_log import Change
from crdtsync.hub.pages import Finding, Item, Reading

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
class SettledRows:
    @property
    def changed(self) -> dict[str, dict[str, Any] | None]: ...
    @property
    def due(self) -> dict[str, list[str]]: ...
    def __new__(
        cls,
        codec: Codec,
        unpack: Callable[[bytes], Any],
        rows: dict[str, bytes | None],
        link_rows: dict[str, Any],
        expanded: dict[str, Any],
        writers: Iterable[str],
    ) -> Self: ...

@final
class SettledReader:
    def __new__(
        cls,
        records: SettledRows,
        flow: object,
        maps: dict[str, dict[str, Any]],
        changes: list[Change],
        is_valid: Callable[[dict[str, Any]], bool] | None,
        version_min: int,
    ) -> Self: ...
    def take(self, reading: Reading) -> Finding | None: ...

@final
class SettledWriter:
    def __new__(cls, records: SettledRows, flow: object) -> Self: ...
    def plan(self, key: str, intent_id: str, items: list[Item]) -> bool: ...
    def confirm(self, item: Item, ref: Any, when: float) -> bool: ...

def is_plain_record(values: object, bytes_max: int) -> bool: ...
def parse_numeric(text: str) -> Decimal | str: ...
def parse_uuid(text: str) -> UUID: ...
def parse_row(columns: _Columns, texts: Sequence[str | None]) -> dict[str, Any]: ...
def read_tuple(message: bytes, at: int, columns: _Columns) -> tuple[dict[str, Any], int]: ...
def simple_change(
    message: bytes, layouts: dict[int, Any], transaction: Any, event_type: type[_Event]
) -> _Event | None: ...
