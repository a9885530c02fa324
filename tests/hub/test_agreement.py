"""The compiled shortcut of a comparison never passes over a row in which the Python code finds something."""

import math
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub._native import HashSet
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.operations import comparison
from crdtsync.hub.operations.comparison import Comparison, KeySet
from crdtsync.hub.operations.reading import record_keys
from crdtsync.hub.operations.sides import sides_of
from crdtsync.hub.records import shared_links
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store import state
from crdtsync.hub.store.links.link import Link
from crdtsync.support.clock import SYSTEM_CLOCK
from tests.hub.helpers import flow, packed, system
from tests.hub.schedules import Clock
from tests.hub.test_compiled_stages import KEY_VALUES, VALUES, without_compiled_stages
from tests.hub.test_settled import FILES, Run
from tests.hub.test_shared_links import KEYS, Hub
from tests.lengths import cases, first_few, long_seeds

FLOWS = {  # the entity's keys, and the flow's
    "all columns": ("", ""),
    "listed fields": ("fields = { x = 'lww' }", ""),
    "typed": ("fields = { x = { type = 'decimal' }, y = { type = 'string' } }", ""),
    "renamed": ("", "map = { one = 'x', other = 'y' }"),
    "filtered": ("", "where = 'y != `2`'"),
    "personal": ("fields = { x = { pii = true }, y = 'lww' }", ""),
}
ALIKE = [1, 1.0, True, "1", Decimal("1.0"), [1], [True], [1.0], {"a": 1, "b": 2}, {"b": 2, "a": 1}, 2, 2**70, "é"]


class NoConnector:
    """A comparison of given rows asks nothing of its connector."""


def note_links(pipeline):
    """Do what a hub does at its start. Without it, a comparison would not look for shared links."""
    pipeline.state.rows.put(state.LINKS + "item", pipeline.layouts.links["item"])


def side_of(pipeline, system):
    (side,) = sides_of(list(pipeline.routes.values()), system)
    return side


def passed_over(pipeline, system, records):
    """Return the records that the shortcut passes over, once the Python code has found nothing in them either."""
    store, side = pipeline.state, side_of(pipeline, system)
    unclear = side.not_plainly_equal(store, records, side.stored_rows(store, [key for key, _ in records]))
    agreeing = [each for each in records if not any(each is other for other in unclear)]
    if agreeing:
        with without_compiled_stages():
            reference = Comparison(store, side, NoConnector(), lambda _: None)
            assert (reference.compare([(key, replace(row)) for key, row in agreeing]), reference.incurable) == ([], {})
    return agreeing


@contextmanager
def copied(name, rows):
    entity, options = FLOWS[name]
    text = f"[hub]\npii_key = '{'A' * 43}='\n[entities.item]\n{entity}" + system("a") + flow("a", "in", options)
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(text))
        events = [Event("", dict(row), version=1, current=True) for row in rows]
        Intake(pipeline, "a").apply(events, Origin("scan", 2000.0, "a.item", baseline=True))
        yield pipeline


def variants(run, system, key):
    """Yield what each system has of a record, whole, without a field, and with a further one."""
    version = run.databases[system].version
    for row in (each.rows[key] for each in run.databases.values() if key in each.rows):
        for data in (row, {"x": row["x"], "y": row["y"]}, row | {"w": 1}):
            event = Event("", {"id": key, **data}, version=version)
            yield key, packed(event) if version % 2 else event


@pytest.mark.parametrize("seed", [0, *long_seeds(range(1, 200))])
@pytest.mark.parametrize("name", first_few(FILES, 4))
def test_in_each_state_of_a_random_schedule(name, seed, monkeypatch):
    clock, agreeing = Clock(), 0
    monkeypatch.setattr(SYSTEM_CLOCK, "time", clock.time)
    monkeypatch.setattr(shared_links, "RECORDS_MIN", 1)
    monkeypatch.setattr(Run, "observed", lambda _: None)
    with crdtsync.open(None) as node:
        run = Run(node, clock, seed, name)
        note_links(run.pipeline)
        for _ in run.steps():
            for each in run.databases:
                records = [record for key in "12" for record in variants(run, each, key)]
                agreeing += len(passed_over(run.pipeline, each, records))
    assert agreeing or seed > 0


@pytest.mark.parametrize("packs", [packed, replace], ids=["packed", "decoded"])
@pytest.mark.parametrize("name", FLOWS)
def test_with_each_pair_of_values(name, packs):
    values = VALUES + ALIKE
    rows = [{"id": number, "x": value, "y": "y"} for number, value in enumerate(values)]
    with copied(name, rows) as pipeline:
        for value in values:
            passed_over(pipeline, "a", [(str(row["id"]), packs(Event("", row | {"x": value}))) for row in rows])
        unchanged = [(str(row["id"]), packs(Event("", row))) for row in rows]
        stored = [key for key, _ in unchanged if pipeline.state.bucket.get(f"item:{key}") is not None]
        assert [key for key, _ in passed_over(pipeline, "a", unchanged)] == stored != []


def test_a_row_that_has_left_the_filter_is_unclear():
    with copied("filtered", [{"id": 1, "x": 1, "y": 1}]) as pipeline:
        assert not passed_over(pipeline, "a", [("1", Event("", {"id": 1, "x": 1, "y": 2}))])


def test_a_link_with_its_own_row_is_unclear():
    with copied("all columns", [row := {"id": 1, "x": 1}]) as pipeline:
        assert passed_over(pipeline, "a", [("1", Event("", row))])
        link = Link(2, {"": True, "x": 2})
        pipeline.state.rows.put_packed({pipeline.routes["a.item"].link_prefix + "1": link.pack({})})
        assert not passed_over(pipeline, "a", [("1", Event("", row))])


def test_a_shared_link_agrees_once_its_creation_is_echoed():
    with crdtsync.open(None) as node:
        hub = Hub(node)
        note_links(hub.pipeline)
        records = [(key, packed(Event("", {"id": key, "x": 1}))) for key in KEYS]
        hub.read("a", 1, KEYS, 1)
        assert not passed_over(hub.pipeline, "b", records)
        hub.deliver(KEYS)
        assert not passed_over(hub.pipeline, "b", records)
        hub.read("b", 1, KEYS[:10], 1, own=True)
        assert [key for key, _ in passed_over(hub.pipeline, "b", records)] == KEYS[:10]
        assert list(node.keys(shared_links.SHARED))


def test_a_row_that_agrees_is_not_decoded():
    with copied("all columns", [row := {"id": 1, "x": Decimal("1.50")}]) as pipeline:
        store, side, event = pipeline.state, side_of(pipeline, "a"), packed(Event("", row))
        assert side.packed_keys([event]) == ["1"]
        assert not side.not_plainly_equal(store, [("1", event)], side.stored_rows(store, ["1"]))
        assert type(event) is PackedEvent


def test_a_packed_event_has_the_key_of_the_decoded_one():
    with copied("all columns", []) as pipeline:
        side, events = (
            side_of(pipeline, "a"),
            [Event("", {"id": each}) for each in KEY_VALUES if each not in ("", True)],
        )
        assert side.packed_keys(list(map(packed, events))) == list(map(side.key, events))
        invalid = [Event("", {"id": None}), Event("", {"id": [1]}), Event("", {}), Event("", {"id": 1}, error="bad")]
        assert side.packed_keys(list(map(packed, invalid))) == [None] * len(invalid)


@settings(max_examples=cases(100))
@given(st.lists(st.integers(0, 2**64 - 1) | st.sampled_from([0, 255, 511, 2**64 - 1]), max_size=30))
def test_a_hash_set_is_a_set(values):
    found, expected = HashSet(), set()
    for value in values * 2:
        assert (value in found) == (value in expected)
        found.add(value)
        expected.add(value)


def test_a_key_set_keeps_its_keys_as_it_grows():
    keys, found = list(map(str, range(6000))), KeySet()
    found.update(keys[::2] + keys[:4:2])
    assert (found.absent(keys), found.repeats) == (keys[1::2], Counter(["0", "2"]))


def test_a_search_for_absent_records_yields_for_each_step_and_in_small_pieces(monkeypatch):
    monkeypatch.setattr(comparison, "SEARCHED_AT_ONCE", 3)
    monkeypatch.setattr(comparison, "KEYS_AT_ONCE", 2)
    with copied("all columns", [{"id": key, "x": 1} for key in "abcdefgh"]) as pipeline:
        compared = Comparison(pipeline.state, side_of(pipeline, "a"), NoConnector(), lambda _: None)
        compared._seen.update("defg")
        assert list(compared.unlisted_records()) == [["a", "b"], ["c"], [], ["h"]]
        assert list(compared.unlisted_records()) == [["a", "b"], ["c", "h"]]


@pytest.mark.parametrize("has_log", [True, False])
def test_a_second_search_for_absent_records_reads_only_the_change_log_and_misses_no_new_one(has_log, monkeypatch):
    with copied("all columns", [{"id": "1", "x": 1}, {"id": "3", "x": 1}]) as pipeline:
        store, searches = pipeline.state, []
        monkeypatch.setattr(comparison, "record_keys", lambda *given: searches.append(given) or record_keys(*given))
        compared = Comparison(store, side_of(pipeline, "a"), NoConnector(), lambda _: None)
        compared.started, compared.has_expiry = math.inf, False
        assert [each.key for some in compared.absent() for each in some] == ["1", "3"]
        events = [Event("", {"id": key, "x": 2}, version=2) for key in "23"]
        Intake(pipeline, "a").apply(events, Origin("stream", 2001.0, "a.item"))
        if not has_log:
            store.rows.delete_all(list(store.bucket.keys(state.CHANGES)))
        assert [each.key for some in compared.absent() for each in some] == ["1", "2", "3"]
        assert len(searches) == (1 if has_log else 2)
