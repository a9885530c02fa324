"""The compiled loops of the stages give the same results as the Python code that they stand in for."""

import dataclasses
from contextlib import contextmanager
from datetime import UTC
from decimal import Decimal
from operator import attrgetter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub.config.routes import compile_routes
from crdtsync.hub.connector import Event
from crdtsync.hub.core.pages import Origin
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.inbound.arrivals import arrivals_of
from crdtsync.hub.inbound.intake import Intake
from crdtsync.hub.logs.event_log import EventLog
from crdtsync.hub.mapping.large import RECORD_BYTES_MAX
from crdtsync.hub.mapping.stage import FlowMapping, map_page
from crdtsync.hub.outbound.one_way import OneWay
from crdtsync.hub.outbound.two_way import TwoWay
from crdtsync.hub.store import compiled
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
)
ODD = [float("nan"), Decimal("NaN"), "\ud800", "x" * RECORD_BYTES_MAX, Decimal("1" * RECORD_BYTES_MAX), {1}, object()]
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
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(compiled, "AVAILABLE", False)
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
            entries = [entry for *_, page in EventLog(pipeline.state).pages() for entry in page]
            return repr((list(node.items("item:")), changes, entries)), pipeline.stats.totals().outcomes

    assert effects(express=True) == effects(express=None)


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
