"""The fast path of writing records.  Here there is none: every record takes the slow path.

The compiled one turns a plain dict into operations, and hands them to `Writer.write_all` unless a batch is open.  It
leaves other mappings, empty dicts, dicts that replace a nested map, and whatever is refused to the slow path.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])


class FastRecords:
    """Decorators for the methods of a map's handle, and the conversion that they share."""

    def __init__(self, assign: Any, encode: Callable[[Any, Any], bytes | None]) -> None:
        """`assign` is the verb of a field.  `encode(backend, value)` gives a register's payload, or None to decline."""

    def operations(self, backend: Any, place: Any, record: Any) -> list[Any] | None:
        """As handles.records.record_operations.  None: take the slow path."""
        return None

    def update(self, method: F) -> F:
        """Decorate `Map.update(record, *, ttl=None)`."""
        return method

    def set_item(self, method: F) -> F:
        """Decorate `Map.__setitem__(field, value)`."""
        return method
