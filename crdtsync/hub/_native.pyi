from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Self, TypeVar
from uuid import UUID

from typing_extensions import disjoint_base

__test__: dict[str, Any]  # Cython makes one in every module

_Event = TypeVar("_Event")
_Columns = list[tuple[str, Callable[[str], Any] | None]]

@disjoint_base
class Codec:
    def __new__(
        cls,
        extensions: Sequence[tuple[type, Callable[[Any], str], Callable[[str], Any]]],
        reference: Callable[[Any], bytes],
    ) -> Self: ...
    def pack(self, value: Any) -> bytes: ...
    def ext_hook(self, code: int, payload: bytes | memoryview) -> Any: ...

def parse_numeric(text: str) -> Decimal | str: ...
def parse_uuid(text: str) -> UUID: ...
def parse_row(columns: _Columns, texts: Sequence[str | None]) -> dict[str, Any]: ...
def read_tuple(message: bytes, at: int, columns: _Columns) -> tuple[dict[str, Any], int]: ...
def simple_change(
    message: bytes, layouts: dict[int, Any], transaction: Any, event_type: type[_Event]
) -> _Event | None: ...
