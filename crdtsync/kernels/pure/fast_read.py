"""The fast path for reads. The pure version always defers to the slow path.

The compiled decorators answer from the memtables, the row cache and the object cache without a Python frame. They call
the decorated function for everything else: remote handles, closed nodes, keys with a deadline, buckets with corrupt
rows, large objects, and fields that hold sets, mvregisters, extension types or several types.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


def fast_value(getter: F) -> F:
    """Decorate the getter of `value` of an lwwregister, a flag, a counter or a map."""
    return getter


def fast_key(method: F) -> F:
    """Decorate `get(key, default=None)` of a bucket or a node."""
    return method


def maps_read(writer: Any, bucket: str, keys: list[str]) -> list[dict[str, Any] | None]:
    """Return the value of the map under each key, or None for one that needs the slow path."""
    return [None] * len(keys)


def items_read(
    writer: Any, bucket: Any, low: bytes, high: bytes, recent: list[bytes], item: type[T], type_names: dict[bytes, str]
) -> tuple[list[T], bytes]:
    """Return the first objects with row keys from `low` to before `high`, and the row key at which the rest begins.

    Each is an `item` of its key, the name of its type byte, and its value. It stops at a key that needs the slow path,
    and so may return `low`. `recent` has the range's row keys in the memtables, in order. Needs the store's lock, and
    adds nothing to the object cache.
    """
    return [], low


def fast_field(method: F) -> F:
    """Decorate `Map.get(field, default=None)`."""
    return method


def fast_item(method: F) -> F:
    """Decorate `Map.__getitem__(field)`."""
    return method
