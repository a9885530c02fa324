"""Looking up places and handles by name."""

from __future__ import annotations

from typing import Any

import pytest

from crdtsync import kernels

NAMES: list[Any] = ["a", "b", "ab", "\u00e9\u4e16", "x" * 255, "", "x" * 256, "a\0b", "\ud800", b"a", None, 7]


class Backend:
    """The minimal bucket that handles need."""

    writer, name = None, "b"

    def _place(self, name: Any, code: bytes) -> Any:
        raise LookupError(name)


@pytest.mark.parametrize("count", [1, 2, 1000])
def test_places_are_correct_at_any_cache_size(count: int) -> None:
    places = kernels.Places(kernels.PlaceState, 255, count)
    for _ in range(2):
        for name in NAMES:
            for code in (b"g", b"l"):
                place = places.of(name, code)
                if NAMES.index(name) >= NAMES.index(""):
                    assert place is None, name
                    continue
                assert (place.name, place.fields, place.code, place.levels) == (name, (), code, ())
                assert place.prefix == name.encode() + b"\0" + code
                assert place.cell(258) == place.prefix + b"\0\0\1\2"


def test_a_place_and_its_cell_key_are_cached() -> None:
    places = kernels.Places(kernels.PlaceState, 255, 16)
    place = places.of("hot", b"g")
    cell = place.cell(3)
    again = places.of("".join(("h", "ot")), b"g")
    assert again is place and again.cell(3) is cell and places.of("hot", b"p") is not place


def test_str_subclasses_take_the_slow_path() -> None:
    class Text(str):
        __slots__ = ()

    places = kernels.Places(kernels.PlaceState, 255, 16)
    assert places.of("key", b"g") is not None and places.of(Text("key"), b"g") is None


def test_handles_have_the_requested_class() -> None:
    class Register(kernels.HandleState):  # type: ignore[misc]
        __slots__ = ()
        CODE = b"l"

    backend = Backend()
    handles = kernels.Handles(backend, kernels.Places(kernels.PlaceState, 255, 16))
    handle = handles.make(Register, "key")
    assert type(handle) is Register and handle._backend is backend and handle._hot is None
    assert handle._place.prefix == b"key\0l" and handles.make(Register, "key")._place is handle._place
    with pytest.raises(LookupError, match="a\0b"):  # the backend raises the error
        handles.make(Register, "a\0b")


def test_unsuitable_classes_are_refused() -> None:
    class Other:
        CODE = b"l"

    places = kernels.Places(kernels.PlaceState, 255, 16)
    handles = kernels.Handles(Backend(), places)
    for kind in (Other, "Other", None, int):
        with pytest.raises((TypeError, AttributeError)):
            handles.make(kind, "key")
    with pytest.raises(TypeError):
        kernels.Places(str, 255, 16)
    with pytest.raises(ValueError, match="count must be at least 1"):
        kernels.Places(kernels.PlaceState, 255, 0)
