"""The preliminary write of a row and its real one have together the effect of one write."""

import re
from random import Random

import pytest

from crdtsync.hub.connector import Event, Result, Write
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.stages.outbound import spare_keys
from crdtsync.hub.stages.outbound.ordered import cycles, detours
from crdtsync.hub.stages.outbound.ordered.tables import Table
from crdtsync.hub.store.links.intent import Intent

ROW = {"code": "AB-1", "name": "Lamp", "stock": 7}


def item(row=ROW, **attributes):
    return Item(Write("1", {"id": "1"}, dict(row), dict(row), **attributes), {})


def guarded():
    return item(expected={"code": "old", "name": "old"}, increments={"stock": -3}, only_new=True)


def test_only_the_detour_adds_and_compares_and_the_sequel_keeps_what_that_has_left_alone():
    first = detours.detour(guarded(), {"code": None}).write
    assert (first.changed, first.data) == (ROW | {"code": None},) * 2
    assert (first.increments, first.expected) == ({"stock": -3}, {"code": "old", "name": "old"})
    last = detours.sequel(guarded(), Result("stale", left_alone=["name"])).write
    assert (last.changed, last.increments, last.expected, last.only_new) == ({"code": "AB-1"}, None, None, False)


def test_the_detour_of_a_deletion_only_empties_the_references():
    first = detours.detour(item({}, deleted=True, erase=True), {"parent": None}).write
    assert (first.changed, first.deleted, first.erase) == ({"parent": None}, False, False)


@pytest.mark.parametrize("is_two_way", [True, False])
def test_the_detour_of_a_two_way_insert_overwrites_no_unread_row(is_two_way):
    insert = item(only_new=True)
    insert.intent = Intent("", {}, {}, {}, 0) if is_two_way else None
    assert detours.detour(insert, {"code": None}).write.only_new == is_two_way


@pytest.mark.parametrize("guard", [{"expected": {"name": "old"}}, {"increments": {"stock": -3}}], ids=min)
def test_the_outcome_has_the_final_row_at_the_detours_place_in_the_log(guard):
    first = Result("stale", event=Event("", {"code": None}, version=1), left_alone=["name"])
    last, refusal = Result(event=Event("", ROW, version=2)), Result("rejected", "No.")
    both = detours.outcome(item(**guard), first, last)
    assert (both.event.data, both.event.version, both.left_alone) == (ROW, 1, ["name"])
    assert detours.outcome(guarded(), first, refusal) is refusal
    assert detours.outcome(guarded(), first, Result()).left_alone == ["name"]
    assert detours.outcome(item(), first, last) is last


@pytest.mark.parametrize(
    ("column", "table"),
    [
        ("code", Table(referenced={"code"}, nullable={"code"})),
        ("code", Table(referring={"code"})),
        ("stock", Table(nullable={"stock"})),
        ("other", Table(nullable={"other"})),
    ],
    ids=["referred to", "a required reference", "a counter", "not written"],
)
def test_a_column_gets_no_spare_value_that_would_reach_other_rows_or_stay(column, table):
    for attempt in range(detours.ATTEMPTS):
        assert detours.without_unique_values(guarded(), table, [(column,)], attempt, Random(0)) == {}


def test_a_unique_column_first_tries_null_and_then_a_value_of_its_own_shape():
    table = Table(nullable={"code"})
    spares = [detours.without_unique_values(item(), table, [("code",)], attempt, Random(0)) for attempt in (0, 1)]
    assert spares[0] == {"code": None}
    assert re.fullmatch(r"[A-Z]{2}-\d", spares[1]["code"]) and spares[1]["code"] != ROW["code"]


def test_a_generated_column_gets_a_spare_number_that_its_sequence_does_not_follow():
    assert detours.without_unique_values(item(), Table(generated={"stock"}), [("stock",)], 0, Random(0))["stock"] < 0


def test_without_a_declared_key_any_text_that_differs_may_be_unique():
    items = [item(), item(ROW | {"code": "AB-2", "stock": 8})]
    assert detours.unique_keys_of(Table(unique_keys=[("other",)]), items) == [("code",)]
    assert detours.unique_keys_of(Table(unique_keys=[("other",), ("name",)]), items) == [("name",)]


@pytest.mark.parametrize(
    ("key", "wanted", "attempt", "form"),
    [
        ("7", "8", 0, r"2\d{9}"),
        ("7", "8", 1, r"3\d{4}"),
        ("7", "8", 2, r"-\d{3}"),
        ("1/7/x", "1/8/x", 1, r"1/3\d{4}/x"),
        ("2026-01-02 03:04", "2026-01-03 03:04", 0, r"\d{4}-01-01 03:04"),
        ("ab", "cd", 1, r"[A-Z]{2}"),
    ],
)
def test_a_spare_key_fits_its_column_and_keeps_the_parts_that_do_not_change(key, wanted, attempt, form):
    assert re.fullmatch(form, spare_keys.spare_key(key, wanted, attempt, Random(0), composite="/" in key))


@pytest.mark.parametrize("failing", ["", "a", "e", "bd", "abcde"])
def test_a_cycle_that_fails_holds_up_no_other_and_none_is_written_twice(failing):
    written = []

    def attempt(group):
        is_taken = set(group).isdisjoint(failing)
        written.extend(group if is_taken else ())
        return is_taken

    cycles.write_groups([[name] for name in "abcde"], attempt)
    assert written == [name for name in "abcde" if name not in failing]
