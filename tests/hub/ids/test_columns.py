"""The compiled routines translate the columns of packed events as their references do, and decode none."""

from itertools import product

import pytest

from crdtsync.hub.connector import Event
from crdtsync.hub.kit import compiled
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.rules.ids import blocks, columns
from tests.hub.helpers import packed

pytestmark = pytest.mark.skipif(not compiled.AVAILABLE, reason="this build has no compiled routines")

PARSERS = [("name", None), ("id", int), ("parent", int), ("note", None)]
TEXTS = [("Ada", "7", None, "1"), ("Ben", "-3", "300", None), ("é" * 3000, str(2**63), "0", "id"), ("", "1", "2", "3")]
NEW = {"parent": [None, "till-7", 2**40, None], "id": ["1_0", None, -1, None]}


def decoded():
    return compiled.native.read_events("customers", PARSERS, TEXTS, 5, True, Event)


@pytest.fixture(params=["decoded", "bytes", "texts"])
def events(request):
    # The routines look into a PackedEvent only once they have made one, so this comes first for "bytes" too.
    texts = compiled.native.read_events("customers", PARSERS, TEXTS, 5, True, PackedEvent)
    if request.param == "texts":
        return texts
    return list(map(packed, decoded())) if request.param == "bytes" else decoded()


def test_a_column_is_read_without_decoding(events):
    kinds = list(map(type, events))
    for name in ("id", "parent", "note", "absent"):
        assert columns.values_of(events, name) == columns.reference_values(decoded(), name)
    assert list(map(type, events)) == kinds


def test_values_are_replaced_in_copies_of_the_same_form(events):
    kinds, changed = list(map(type, events)), columns.with_values(events, NEW)
    assert list(map(type, changed)) == list(map(type, events)) == kinds
    assert changed[3] is events[3]
    assert changed == columns.reference_with_values(decoded(), NEW)
    assert events == decoded()


def test_keys_are_split_as_by_the_reference():
    parts = ["", "0", "7", "10", "-", "till", "é", ".", "\n", "9" * 17, "\N{ARABIC-INDIC DIGIT SEVEN}"]
    keys = list(map("".join, product(parts, repeat=4)))
    assert compiled.native.split_keys(keys) == blocks.reference_split(keys)
    assert blocks.split(["7", "till-7", "-7"]) == (["", "till-", ""], [7, 7, -1])
