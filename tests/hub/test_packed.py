"""Packed events and writes stay packed on the usual way, and are ordinary ones to any code that looks at them."""

import copy
import dataclasses
from collections import Counter
from datetime import UTC, time, timedelta, timezone
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub._native import read_events
from crdtsync.hub.connector import Event, Page, Result, Write
from crdtsync.hub.kit.connector_faults import check_page, check_results
from crdtsync.hub.kit.json_null import JSON_NULL, JsonText
from crdtsync.hub.kit.packed import PackedEvent, PackedWrite
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.two_way import TwoWay
from tests.hub.helpers import flow, packed, system
from tests.hub.test_compiled_stages import without_compiled_stages
from tests.lengths import cases

ORIGIN = Origin("stream", 2000.0)
SOURCE = system("a") + flow("a", "in")
CACHE = '[systems.cache]\ntype = "redis"\nurl = "redis://127.0.0.1:1"' + flow("cache", "out", 'mode = "write-through"')


def change(version, **data):
    return Event("", {"id": 1, **data}, time=1000.0 + version, version=version, type="update")


def test_a_packed_event_compares_prints_and_copies_as_an_ordinary_one():
    event = change(1, price=Decimal("1.50"))
    assert packed(event) == event and event == packed(event) and packed(event) == packed(event)
    assert packed(event) != change(1, price=2)
    assert repr(packed(event)) == repr(event)
    assert copy.deepcopy(packed(event)) == dataclasses.replace(packed(event)) == event
    assert dataclasses.replace(packed(event), data={"id": 1, "price": 2}) == change(1, price=2)


def test_changes_to_the_data_of_a_packed_event_count():
    edited, replaced = packed(change(1, x=1)), packed(change(2, x=1))
    edited.data["x"], replaced.data = 2, {"id": 2, "x": 3}
    with crdtsync.open(None) as node:
        Intake(Pipeline(node, parse("[entities.item]" + SOURCE)), "a").apply([edited, replaced], ORIGIN)
        assert (node.get("item:1"), node.get("item:2")) == ({"x": 2}, {"x": 3})


@pytest.mark.parametrize("fields", ["", "fields = { x = 'lww', y = 'lww' }"])
def test_no_event_is_decoded_even_if_its_columns_are_new(fields):
    events = [packed(change(n, x=n)) for n in (1, 2, 3)] + [packed(change(n, id=2, y="é", x=n)) for n in (4, 5)]
    with crdtsync.open(None) as node:
        check_page(Page(events), "stream")
        Intake(Pipeline(node, parse(f"[entities.item]\n{fields}" + SOURCE)), "a").apply(events, ORIGIN)
        assert (node.get("item:1"), node.get("item:2")) == ({"x": 3}, {"x": 5, "y": "é"})
    assert [type(event) for event in events] == [PackedEvent] * 5


@pytest.mark.parametrize(
    "value", [float("nan"), Decimal("-Infinity"), Decimal("NaN1"), time(1, 2), timedelta(1), [1], {"a": 1}, 2**70]
)
@pytest.mark.parametrize("key", [1, -1, "é", None])
def test_values_and_keys_that_need_a_look_get_it(key, value):
    def effects(form):
        with crdtsync.open(None) as node:
            pipeline = Pipeline(node, parse("[entities.item]" + SOURCE))
            Intake(pipeline, "a").apply([form(change(1, x=0)), form(change(2, id=key, x=value))], ORIGIN)
            return repr(list(node.items("item:"))), pipeline.stats.totals().outcomes

    assert effects(packed) == effects(copy.copy)


@pytest.mark.parametrize(
    ("texts", "unchanged"),
    [
        (("1", "7", None), True),
        (("2", "7", None), False),
        (("1", "8", None), False),
        (("1", None, None), False),
        (("1", "7", ""), False),
    ],
)
def test_a_returned_row_is_decoded_only_if_it_differs_from_the_write(texts, unchanged):
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse("[entities.item]" + SOURCE + system("b") + flow("b", "both")))
        Intake(pipeline, "a").apply([change(1, x=7, y=None)], ORIGIN)
        writer = TwoWay(pipeline, pipeline.routes["b.item"])
        columns = [("id", int), ("x", int), ("y", None)]
        (event,) = read_events("", columns, [texts], 5, True, PackedEvent)
        items, results = writer.plan(["1"]).items, [Result(event=event)]
        check_results(results, [item.write for item in items])
        writer.confirm(items, results, Counter())
        assert (type(event) is PackedEvent) == unchanged


TEXTS = st.text(max_size=5) | st.text("a'\"\\\n\x1f\x7f/é\u2028", max_size=5) | st.just("x" * 700)
VALUES = st.one_of(
    TEXTS,
    st.integers(),
    st.datetimes(timezones=st.sampled_from([None, UTC])),
    st.sampled_from([None, True, 1.5, Decimal("1.50"), b"\xff", [1], {"a": b"b"}]),
)


@settings(max_examples=cases(50), deadline=None)
@given(st.lists(st.dictionaries(st.sampled_from(["x", 'q"', "é"]), VALUES, min_size=1), min_size=1, max_size=3))
def test_packed_writes_give_redis_the_same_commands(records):
    cache = pytest.importorskip("crdtsync.hub.connectors.redis.cache")
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse("[entities.item]" + SOURCE + CACHE))
        route, keys = pipeline.routes["cache.item"], [f'k"{number}' for number in range(len(records))]
        Intake(pipeline, "a").apply([change(1, id=key, **row) for key, row in zip(keys, records, strict=True)], ORIGIN)
        items = OneWay(pipeline, route).plan(keys).items
        with without_compiled_stages():
            expected = OneWay(pipeline, route).plan(keys).items
            commands = list(map(cache.pack, cache.store(route.flow, [item.write for item in expected])))
    assert cache.packed_store(route.flow, [item.write for item in items]) == commands
    assert {type(item.write) for item in items} == {PackedWrite}
    assert [(item.values, item.write) for item in items] == [(item.values, item.write) for item in expected]
    assert {type(item.write) for item in items} == {Write}


ZONES = st.none() | st.integers(-1439, 1439).map(lambda minutes: timezone(timedelta(minutes=minutes)))
TEXTS = st.sampled_from(['{"a": "b\\"\\\\", "é": [1.50]}', '{ "b":null,\n"a":1e3}', "[" * 70 + "]" * 70, "{", "null"])
SCALARS = st.one_of(
    st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False), st.text(max_size=40), st.binary(max_size=3),
    st.decimals(allow_nan=False, allow_infinity=False), st.decimals(-9, 9, places=12), st.dates(), st.uuids(),
    st.datetimes(timezones=ZONES), st.times(),
)  # fmt: skip
COLUMNS = st.recursive(
    SCALARS, lambda inner: st.lists(inner) | st.dictionaries(st.text(max_size=2), inner), max_leaves=4
)
ROWS = st.dictionaries(st.sampled_from(["b", "a", "ab", "é", "z"]), COLUMNS | TEXTS.map(JsonText) | st.just(JSON_NULL))


@pytest.mark.long
@settings(max_examples=60, deadline=None)
@given(st.lists(ROWS, min_size=1, max_size=12))
def test_the_maps_of_new_records_are_those_that_the_stages_write(rows):
    def maps(origin, prepare):
        events = [
            prepare(Event("", {"id": n, **row}, time=1000.0, version=1, type="insert")) for n, row in enumerate(rows)
        ]
        with crdtsync.open(None) as node:
            pipeline = Pipeline(node, parse("[entities.item]" + SOURCE))
            Intake(pipeline, "a").apply(events, origin(pipeline))
            return repr([sorted(node.map(f"item:{n}").value.items()) for n in range(len(rows))])

    with without_compiled_stages():
        expected = maps(lambda _: ORIGIN, lambda event: event)
    assert maps(lambda _: ORIGIN, packed) == expected
    assert maps(lambda pipeline: Origin("scan", 2000.0, next(iter(pipeline.routes)), baseline=True), packed) == expected
