"""The fast path for writing records. The pure version always defers to the slow path.

The compiled version turns a plain dict into operations, and passes them to `Writer.write_all` unless a batch is open.
It leaves other mappings, empty dicts, dicts that replace a nested map, and invalid input to the slow path.

On an embedded node, a *flat* record (one without nested maps) becomes a single *record operation* instead of an
assignment for each field. Only drafts can run it; any other code must pass the operations through `expanded` first.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])
BY_FIELDS = 101  # the `fast_path` of a record operation


class FastRecords:
    """Decorators for the methods of a map's handle, and the conversion that they share."""

    def __init__(self, assign: Any, encode: Callable[[Any, Any], bytes | None]) -> None:
        """`assign` is the operation for a field. `encode(backend, value)` returns a payload, or None to decline."""

    def operations(self, backend: Any, place: Any, record: Any) -> list[Any] | None:
        """Convert a record like handles.records.record_operations. Returns None if the slow path is needed."""
        return None

    def record_operation(self, backend: Any, key: Any, record: Any, nested: bool) -> Any:
        """Return the record operation for the map under `key`, or None if the slow path is needed.

        `nested` is as in `update_many`.
        """
        return None

    def record_operations(self, backend: Any, records: Any, nested: bool) -> list[Any] | None:
        """Return the `record_operation` of each item of a dict, or None unless all have one."""
        return None

    def expanded(self, operations: list[Any]) -> list[Any]:
        """Return the operations, with the assignments of each record operation in its place."""
        return operations

    def update(self, method: F) -> F:
        """Decorate `Map.update(record, *, ttl=None)`."""
        return method

    def set_item(self, method: F) -> F:
        """Decorate `Map.__setitem__(field, value)`."""
        return method
