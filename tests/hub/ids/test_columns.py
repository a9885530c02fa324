"""The compiled routines read and replace the columns of packed events, and decode none."""

from itertools import product

import pytest

from crdtsync.hub._native import read_events, split_keys
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.rules.ids import columns
from tests.hub.helpers import packed

PARSERS = [("name", None), ("id", int), ("parent", int), ("note", None)]
TEXTS = [("Ada", "7", None, "1"), ("Ben", "-3", "300", None), ("é" * 3000, str(2**63), "0", "id"), ("", "1", "2", "3")]
NEW = {"parent": [None, "till-7", 2**40, None], "id": ["1_0", None, -1, None]}


def decoded():
    return read_events("customers", PARSERS, TEXTS, 5, True, Event)


@pytest.fixture(params=["decoded", "bytes", "texts"])
def events(request):
    # The routines look into a PackedEvent only once they have made one, so this comes first for "bytes" too.
    texts = read_events("customers", PARSERS, TEXTS, 5, True, PackedEvent)
    if request.param == "texts":
        return texts
    return list(map(packed, decoded())) if request.param == "bytes" else decoded()


def test_a_column_is_read_without_decoding(events):
    kinds = list(map(type, events))
    assert columns.values_of(events, "id") == [7, -3, 2**63, 1]
    assert columns.values_of(events, "parent") == [None, 300, 0, 2]
    assert columns.values_of(events, "note") == ["1", None, "id", "3"]
    assert columns.values_of(events, "absent") == [None] * 4
    assert list(map(type, events)) == kinds


def test_values_are_replaced_in_copies_of_the_same_form(events):
    kinds, changed = list(map(type, events)), columns.with_values(events, NEW)
    assert list(map(type, changed)) == list(map(type, events)) == kinds
    assert changed[3] is events[3]
    expected = decoded()
    expected[0].data["id"], expected[1].data["parent"] = "1_0", "till-7"
    expected[2].data.update(id=-1, parent=2**40)
    assert changed == expected
    assert events == decoded()


def test_a_key_is_split_into_its_prefix_and_its_number():
    numbered = {"0": ("", 0), "till-7": ("till-", 7), "--10": ("--", 10), "é\n-1-2": ("é\n-1-", 2)}
    numbered["9" * 18] = "", 10**18 - 1
    others = ["", "-7", "07", "a-07", "a7", "7a", "a-", "7\n", "1.5", "1" * 19, "a-\N{ARABIC-INDIC DIGIT SEVEN}"]
    found = zip(*split_keys([*numbered, *others]), strict=True)
    assert list(found) == [*numbered.values(), *[("", -1)] * len(others)]


def test_the_parts_of_a_split_key_spell_it():
    parts = ["", "0", "7", "10", "-", "till", "é", ".", "\n", "9" * 17, "\N{ARABIC-INDIC DIGIT SEVEN}"]
    keys = list(map("".join, product(parts, repeat=4)))
    for key, prefix, number in zip(keys, *split_keys(keys), strict=True):
        assert (prefix, number) == ("", -1) or (key == f"{prefix}{number}" and prefix[-1:] in ("", "-"))
