"""Events that no flow can use: they are counted and can be found, and they break nothing for the others."""

import json
from decimal import Decimal

import pytest

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub.connector import Event
from crdtsync.hub.connectors import messages
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.operations import views
from crdtsync.hub.operations.letters import drop, replay
from crdtsync.hub.stages.commit import batches
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, rows, system, until

FILE = (
    '[hub]\nlisten = "127.0.0.1:0"\n[entities.item.fields]\nprice = { type = "decimal" }\ntitle = "lww"'
    + system("shop", "Shop")
    + flow("shop", "in", 'resource = "items"')
)


def nested(depth):
    value = []
    for _ in range(depth):
        value = [value]
    return value


def odd_events():
    for depth in (30, 400, 505, 600, 900, 960, 1000, 1020, 5000):
        deep = "[" * depth + "]" * depth
        for body in (f'{{"id": "d", "title": {deep}}}', f'{{"id": {deep}}}', f'{{"price": "x", "more": {deep}}}', deep):
            yield from messages.decode("items", body.encode(), {})
        yield Event("items", {"id": "d", "title": nested(depth)})
    values = [
        float("nan"),
        Decimal("NaN"),
        Decimal("Infinity"),
        Decimal("1e999999999"),
        "\ud800",
        {None: 1, True: 2, b"\xff": 3, (1,): 4},
        object(),
    ]
    yield Event("items", {"id": "v", "price": "x", "more": 10**5000})
    for value in values:
        yield Event("items", {"id": "v", "price": "x", "more": value})
        yield Event("items", {"id": value, "title": "x"})
    for number in ("1e999999999999999999999", "9" * 5000, "1e400"):
        yield from messages.decode("items", f'{{"id": "n", "price": "x", "more": {number}}}'.encode(), {})


@pytest.mark.long
def test_no_value_stops_the_flow_or_breaks_a_view(hub, systems):
    running = ready(hub(FILE))
    store = running.pipeline.state
    for event in odd_events():
        systems["shop"].emit(event)
    systems["shop"].put("last", "items", title="Lamp")
    until(lambda: running.node.get("item:last") or any(each["error"] for each in running.workers().values()))
    assert [each["error"] for each in running.workers().values() if each["error"]] == []
    ids = [letter["id"] for letter in rows(running, state.DEAD_LETTERS)]
    assert len(ids) > 30
    replay(store, ids, wait=20)
    for view in views.VIEWS.values():
        json.dumps(list(view(store)), allow_nan=False, indent=1, ensure_ascii=False).encode()
    letters = list(views.dead_letters(store))
    assert "nested too deeply to show" in json.dumps(letters)
    assert drop(store, [letter["id"] for letter in letters]) == len(letters)


@pytest.mark.long
def test_an_event_that_the_store_has_refused_can_be_replayed(hub, systems, monkeypatch):
    running, shop = ready(hub(FILE)), systems["shop"]
    with monkeypatch.context() as patch:
        patch.setattr(batches, "for_map", lambda values, _depth: values)  # as in release 0.4.0
        for id in ("kept", "changed", "deleted"):
            shop.put(id, "items", title=nested(20))
        shop.put("changed", "items", title="Lamp")
        shop.delete("deleted", "items")
        shop.put("last", "items", title="Cup")
        until(lambda: running.node.get("item:last"))
        ids = [letter["id"] for letter in rows(running, state.DEAD_LETTERS)]
        assert "failed" in {row["status"] for row in replay(running.pipeline.state, ids)}
    ids = [letter["id"] for letter in rows(running, state.DEAD_LETTERS)]
    assert {row["status"] for row in replay(running.pipeline.state, ids)} == {"replayed"}
    assert json.loads(running.node.get("item:kept")["title"]) == nested(20)
    assert (running.node.get("item:changed")["title"], running.node.get("item:deleted")) == ("Lamp", None)


@pytest.fixture
def pipeline(systems):
    with crdtsync.open(None) as node:
        yield Pipeline(node, parse(FILE))


def test_a_quarantined_event_is_found_by_its_record(pipeline):
    events = [
        Event("items", {"id": "A", "price": "cheap"}),
        Event("items", {"id": "A"}, error="The row is damaged."),
        Event("items", {"id": "B", "price": "cheap"}),
    ]
    Intake(pipeline, "shop").apply(events, Origin("poll", clock.time()))
    found = views.source_events(pipeline.state, record="item:A")
    assert [(row["status"], row["records"]) for row in found] == [("quarantined", ["item:A"])] * 2


def test_an_event_without_a_flow_is_counted_and_its_resource_is_logged_once(pipeline, caplog):
    intake = Intake(pipeline, "shop")
    for _ in range(3):
        intake.apply([Event("itmes", {"id": "A"}), Event("items", {"id": "B"})], Origin("poll", clock.time()))
    assert pipeline.stats.totals().outcomes["shop", "in", "ignored"] == 3
    assert [record.message for record in caplog.records if "no inbound flow" in record.message] == [
        "shop: no inbound flow has the resource 'itmes', so its events are ignored. If they are wanted, add a flow or "
        "correct its `resource`."
    ]
