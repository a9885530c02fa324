"""Creation of places and handles from key names.

Places are kept in a direct-mapped cache: a new place replaces the one in its slot, so memory is bounded and lookups
never search. The benefit is that a counter's place also caches the row key of its cell.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from crdtsync.kernels.pure.keys import name_prefix
from crdtsync.kernels.pure.state import HandleState, PlaceState

H = TypeVar("H", bound=HandleState)
F = TypeVar("F", bound=Callable[..., Any])


class Places:
    """A cache of places by key name and type, shared by all buckets."""

    def __init__(self, kind: type[PlaceState], most: int, count: int) -> None:
        """Cache up to `count` places of class `kind`, for names of up to `most` bytes."""
        if not issubclass(kind, PlaceState):
            raise TypeError("kind must be a subclass of PlaceState")
        if count < 1:
            raise ValueError("count must be at least 1")
        self._kind, self._most = kind, most
        self._slots: list[PlaceState | None] = [None] * count

    def of(self, name: object, code: bytes) -> PlaceState | None:
        """Return the place of the object of type `code` under a key, or None if `name_prefix` rejects the name."""
        if type(name) is not str:
            return None
        slot = (hash(name) + sum(code[:1])) % len(self._slots)
        found = self._slots[slot]
        if found is not None and found.name == name and found.code == code:
            return found
        prefix = name_prefix(name, code, self._most)
        if prefix is None:
            return None
        place = self._slots[slot] = self._kind(name, (), code, prefix, ())
        return place


class Handles:
    """A factory for the handles of one bucket's objects."""

    def __init__(self, backend: Any, places: Places) -> None:
        """Invalid names are passed to `backend._place(name, code)`, which raises the error."""
        self._backend, self._places = backend, places

    def make(self, kind: type[H], name: object, /) -> H:
        """Return a handle of class `kind` for the key `name`. The class determines the object's type."""
        code: bytes = kind.CODE  # type: ignore[attr-defined]
        place = self._places.of(name, code)
        if place is None:
            place = self._backend._place(name, code)
        return kind(self._backend, place)


def fast_handle(given: Callable[..., Any]) -> Callable[[F], F]:
    """Decorate the method `(name)` that makes a handle; the compiled decorator saves its Python frames.

    `given` is the handle's class, or a function that returns a class that is defined later.
    """
    return lambda method: method


def fast_set(verb: Any) -> Callable[[F], F]:
    """Decorate a register's `set(value, *, ttl=None)`, which runs `verb`. The compiled decorator saves its frame."""
    return lambda method: method
