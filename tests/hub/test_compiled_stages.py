"""The compiled loops of the stages give the same results as the Python code that they stand in for."""

import dataclasses
from contextlib import contextmanager, nullcontext
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import reduce
from operator import attrgetter
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub._native import has_value_of
from crdtsync.hub.config.routes import compile_routes
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.json_null import EXACT_FORMS, JSON_NULL, JsonText
from crdtsync.hub.mapping.large import RECORD_BYTES_MAX
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.mapping.stage import FlowMapping, map_page
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.settled import Settled
from crdtsync.hub.records.stored import changed_since
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.arrivals import arrivals_of
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.event_log import EventLog
from crdtsync.support.clock import SYSTEM_CLOCK
from tests.hub.helpers import flow, packed, system
from tests.lengths import cases, first_few

ORIGIN = Origin("stream", 2000.0)
STORABLE = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(2**70), 2**70),
    st.floats(allow_nan=False),
    st.text(max_size=300),
    st.binary(max_size=3),
    st.decimals(allow_nan=False, allow_infinity=False),
    st.datetimes(timezones=st.sampled_from([None, UTC])),
    st.dates(),
    st.uuids(),
    st.lists(st.integers(), max_size=20),
    st.sampled_from([{"a": [1.5, {"b": None}]}, JSON_NULL, JsonText('{ "a": 1 }'), timedelta(1), "1.50", " "]),
)
ODD = [float("nan"), Decimal("NaN"), "\ud800", "x" * RECORD_BYTES_MAX, Decimal("1" * RECORD_BYTES_MAX), {1}, object()]
ODD += [[float("nan")], {1: 2}, reduce(lambda inner, _: [inner], range(30), 1)]
KEYS = st.sampled_from([1, -5, 2**64, "K", "", "é", "a\n", "k" * 181, 1.0, True, None])
EVENTS = st.builds(
    Event,
    resource=st.just(""),
    data=st.fixed_dictionaries({"id": KEYS}, optional=dict.fromkeys(["x", "y", ""], STORABLE | st.sampled_from(ODD))),
    deleted=st.sampled_from([False, False, True]),
    id=st.sampled_from(["", "", "e1"]),
    time=st.sampled_from([None, 1000.5, 1000.5, 1000, -1.0, 9000.0, float("inf")]),
    version=st.sampled_from([None, 1, 2.5]),
    previous=st.sampled_from([None, None, {"id": 2}]),
    correlation=st.sampled_from(["", "", "c" * 300]),
    type=st.sampled_from(["", "insert", "t" * 300]),
)
FLOWS = {
    "all columns": ("", ""),
    "listed fields": ("fields = { x = 'lww', id = 'lww' }", ""),
    "typed": ("fields = { x = { type = 'integer' }, y = 'lww' }", ""),
    "renamed": ("", "map = { one = 'x', other = 'y' }"),
}


@contextmanager
def without_compiled_stages():
    """Have the shortcuts decline everything, as they do for a flow with a transform."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Mapper, "reading_columns", lambda _: None)
        patch.setattr(Mapper, "writing_columns", lambda _: None)
        patch.setattr("crdtsync.hub.records.work.SettledRows", lambda *_: None)
        patch.setattr(Side, "not_plainly_equal", lambda _, store, records, rows, **__: records)
        yield


def hub_file(name, direction="in", other=""):
    entity, options = FLOWS[name]
    return parse(f"[entities.item]\n{entity}" + system("a") + system("b") + flow("a", direction, options) + other)


@pytest.mark.parametrize("name", first_few(FLOWS, 2))
@settings(max_examples=cases(150))
@given(events=st.lists(EVENTS, max_size=6))
def test_reading_and_mapping(name, events):
    def readings():
        mapping = FlowMapping(compile_routes(hub_file(name), None)["a.item"].mapper)
        found = map_page(arrivals_of(events, ORIGIN, "page", []), [mapping])
        return [(r.arrival, r.key, repr(r.values), r.old_key, str(r.error), str(r.values_error)) for r in found]

    with without_compiled_stages():
        expected = readings()
    assert readings() == expected


USUAL = st.builds(
    Event,
    resource=st.just(""),
    data=st.fixed_dictionaries(
        {"x": st.sampled_from([1, 1.0, "é", None]), "id": st.sampled_from([1, "K"]), "y": STORABLE}
    ),
    time=st.just(1000.5),
    version=st.integers(1, 9),
    own=st.booleans(),
    type=st.just("update"),
    transaction=st.just("7"),
)


@pytest.mark.parametrize("name", first_few(FLOWS, 2))
@settings(max_examples=cases(50))
@given(first=st.lists(USUAL, min_size=1, max_size=8), odd=EVENTS, last=st.lists(USUAL, max_size=2), packs=st.booleans())
def test_the_express_shortcut(name, first, odd, last, packs):
    def effects(express):
        with crdtsync.open(None) as node, pytest.MonkeyPatch.context() as patch:
            patch.setattr(SYSTEM_CLOCK, "unique_id", lambda: "0" * 25)
            pipeline = Pipeline(node, hub_file(name))
            intake = Intake(pipeline, "a")
            assert intake._express
            intake._express = express and intake._express
            usual = [packed(event) if packs and express else event for event in (*first, *last)]
            intake.apply([*sorted(usual[: len(first)], key=attrgetter("version")), odd, *usual[len(first) :]], ORIGIN)
            changes = [replace(change, version=0, time=0) for change in pipeline.change_log.changes("item")]
            changes.sort(key=attrgetter("key"))  # within a page, only each record's own changes have an order
            entries = [entry for *_, page in EventLog(pipeline.state).pages() for entry in page]
            return repr((list(node.items("item:")), changes, entries)), pipeline.stats.totals().outcomes

    assert effects(express=True) == effects(express=None)


def table_file(key, fields=""):
    text = f"[entities.item]\nkey = {key!r}\n{fields}\n" + system("a") + flow("a", "in", "all_columns = true")
    return parse(text)


def scanned(config, rows, *, is_compiled):
    """What a backfill leaves in the store, and the numbers of its dead letters and of rows that needed the stages."""
    events = [Event("", row, version=1, current=True) for row in rows]
    with crdtsync.open(None) as node, nullcontext() if is_compiled else without_compiled_stages():
        pipeline = Pipeline(node, config)
        origin = Origin("scan", 2000.0, "a.item", baseline=True)
        staged = Intake(pipeline, "a").apply(list(map(packed, events)) if is_compiled else events, origin)
        changes = sorted(pipeline.change_log.changes("item"), key=attrgetter("key"))
        records = Work(pipeline.state, pipeline.layouts).records("item", [change.key for change in changes])
        published = [replace(each, version=0, time=0, correlation="") for each in changes]
        published += [replace(each.merged, version=0, time=0, correlation="", last_settled=None) for each in records]
        stored = [*map(repr, node.items("item:")), *published, *(record.inherited for record in records)]
        return stored, len(list(node.keys(state.DEAD_LETTERS))), staged


KEY_VALUES = [7, -7, 2**70, "a", "a/b%", "é", "", UUID(int=5), date(2024, 2, 29), datetime(2024, 1, 2, 3), b"\0", True]
VALUES = [None, -300, 1.5, Decimal("1.50"), "2", True, date(2024, 1, 1), JSON_NULL, JsonText("[ 1 ]" + " " * 300)]
VALUES += [{"a": [1, {"b": Decimal("2.0")}]}, [[1], []], {}, timedelta(1), b"x", float("nan"), Decimal("NaN"), " "]


@pytest.mark.parametrize("key", ["id", ["id", "part"], ["id", "part", "x"]], ids=["one", "composite", "all columns"])
def test_a_backfill_takes_the_shortcut_with_any_key(key):
    rows = [{"part": 1, "id": value, "x": UUID(int=9)} for value in KEY_VALUES]
    expected, *_ = scanned(table_file(key), rows, is_compiled=False)
    assert scanned(table_file(key), rows, is_compiled=True) == (expected, 0, 0)


@pytest.mark.parametrize("type", ["", "string", "integer", "float", "decimal", "boolean", "date", "datetime", "list"])
def test_a_backfill_takes_the_shortcut_with_any_valid_value(type):
    config = table_file("id", f"fields.x = {{ type = '{type}' }}" if type else "")
    rows = [{"id": number, "x": value} for number, value in enumerate(VALUES + ODD[-3:-2] + ODD[-1:])]
    expected, dead_letters, _ = scanned(config, rows, is_compiled=False)
    assert scanned(config, rows, is_compiled=True) == (expected, dead_letters, dead_letters)


def test_other_records_stay_in_the_shortcut_after_a_deletion():
    changes = [("J", 1), ("K", 1), ("J", None), ("K", 2), ("J", 3), ("L", 1)]
    events = [
        Event("", {"id": key, "x": x}, x is None, time=1000.5, version=version, type="update")
        for version, (key, x) in enumerate(changes)
    ]
    with crdtsync.open(None) as node:
        assert Intake(Pipeline(node, hub_file("all columns")), "a").apply(events, ORIGIN) == 2
        assert [item.value["x"] for item in node.items("item:")] == [3, 2, 1]


@pytest.mark.parametrize(
    ("name", "direction"), [("all columns", "out"), ("all columns", "both"), ("renamed", "both")], ids=str
)
@settings(max_examples=cases(30))
@given(rows=st.lists(st.fixed_dictionaries({"x": STORABLE, "y": STORABLE}), min_size=1, max_size=3))
def test_writes(name, direction, rows):
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, hub_file(name, other=flow("b", direction, FLOWS[name][1])))
        planner = (TwoWay if direction == "both" else OneWay)(pipeline, pipeline.routes["b.item"])
        events = [Event("", {"id": key, **row}, time=1000.0, version=1) for key, row in enumerate(rows)]
        Intake(pipeline, "a").apply(events, ORIGIN)

        def writes():
            items = planner.plan([*map(str, range(len(rows))), "absent"]).items
            ids = [item.write.id for item in items if direction == "out"]  # a two-way write's is new each time
            return ids, [repr((dataclasses.replace(item.write, id=""), item.values)) for item in items]

        found = writes()
        with without_compiled_stages():
            assert found == writes()
        assert len(found[1]) == len(rows)


def test_the_search_for_exact_forms():
    ordinary = [{}, {"a": None, "b": "null", "c": [JSON_NULL]}, b"\x80"]
    assert not has_value_of(ordinary, EXACT_FORMS)
    for exact in JSON_NULL, JsonText("[ 1 ]"):
        assert has_value_of([*ordinary, {"a": 1, "b": exact}], EXACT_FORMS)
    assert not has_value_of([{"a": True}], [int])


def test_the_records_that_have_changed_since_their_versions():
    rows = [None, Settled(2000, 0.0, "", True, False, {}).pack(), Merged(2000, 0.0, "", True, False, {}).pack()]
    assert changed_since("abc", rows, {}) == {"b", "c"}
    assert changed_since("abc", rows, {"a": 1000, "b": 1000, "c": 2000}) == {"b"}
    assert changed_since("abc", rows, {"b": 2000, "c": 1999}) == {"c"}
    assert changed_since("abc", rows, {"b": 3000, "c": 3000}) == set()
