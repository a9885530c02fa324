"""A stored webhook leaves the inbox only once it is applied, and a doubtful one is checked against its system."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.inbound import inbox
from crdtsync.hub.stages.inbound.rereads import confirm_deletions, read_again
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, rows, until
from tests.hub.scripted import Api, deletion, fail_once, row, system

FILE = "[entities.item]" + system("a", "Api") + flow("a", "in", 'backoff = "10ms"\nverify = false')


def receive(running, *events, **entry):
    packed = list(map(queues.pack_event, events))
    queues.put_events(running.pipeline.state, "a", packed, None, **{"received": clock.time()} | entry)


def drain(running):
    until(lambda: queues.is_empty(running.pipeline.state, queues.inbox("a")))


@pytest.mark.parametrize("page_bytes", [inbox.PAGE_BYTES, 1])
def test_every_webhook_stays_until_it_is_applied(hub, scripts, monkeypatch, page_bytes):
    monkeypatch.setattr(inbox, "PAGE_BYTES", page_bytes)
    running = ready(hub(FILE))
    fail_once(monkeypatch, Committer, "commit")
    for id in "123":
        receive(running, row(id, size=1))
    drain(running)
    assert list(running.node.keys("item:")) == ["item:1", "item:2", "item:3"]


def test_a_webhook_without_a_time_is_dated_by_its_own_receipt(hub, scripts):
    running, now = ready(hub(FILE)), clock.time()
    receive(running, replace(row("1", size=1), time=now - 99.8), received=now - 100)
    receive(running, row("1", size=2), received=now - 99.5)
    receive(running, replace(row("1", name="Lamp"), time=now - 50))
    receive(running, row("1", name="Late"), received=now - 60)
    drain(running)
    assert running.node.get("item:1") == {"size": 2, "name": "Lamp"}


def test_a_replay_keeps_its_flow_and_its_attempts_beside_a_webhook(hub, scripts):
    running = ready(hub(FILE + "\n[entities.other]" + flow("a", "in", "verify = false", "other")))
    receive(running, row("1", size=1))
    receive(running, row("2", size=1), Event("", {}), flow="a.other", replay=2)
    drain(running)
    assert [name in running.node for name in ("item:1", "item:2", "other:2")] == [True, False, True]
    assert [each["attempts"] for each in rows(running, state.DEAD_LETTERS)] == [3]


def test_a_late_webhook_does_not_delete_a_record_that_the_system_has_again(hub, scripts):
    for id in "12":
        scripts["a"].put(id, size=1)
    running = ready(hub(FILE))
    del scripts["a"].records["", "2"]
    receive(running, deletion("1"), deletion("2"))
    drain(running)
    assert list(running.node.keys("item:")) == ["item:1"]


def test_the_brake_holds_a_burst_of_webhooks_that_delete(hub, scripts):
    for id in "123":
        scripts["a"].put(id, size=1)
    running = ready(hub(FILE.replace("verify = false", "explicit_deletes_max = 2")))
    scripts["a"].records.clear()
    receive(running, *map(deletion, "123"))
    drain(running)
    assert len(list(running.node.keys("item:"))) == 3


@pytest.mark.parametrize("details", [{}, {"erase": True}, {"current": True}, {"error": "Unreadable."}, {"ref": None}])
def test_only_an_ordinary_deletion_gives_way_to_the_present_record(stages, scripts, details):
    scripts["a"].add_row("1", size=1)
    connector, event = connect(stages.start(FILE).config, "a", stages.store), deletion("1", **details)
    found = confirm_deletions([event, row("1", size=0), deletion("1")], connector, connector.flows)
    assert found[:2] == [event if details else replace(row("1", size=1), current=True), row("1", size=0)]


@pytest.mark.parametrize("meanwhile", ["nothing", "an outage", "a further request"])
def test_a_request_to_read_a_record_again_lasts_until_a_later_read_is_applied(stages, scripts, monkeypatch, meanwhile):
    scripts["a"].add_row("1", size=1)
    connector, key = connect(stages.start(FILE).config, "a", stages.store), f"{state.REREADS}a/1"
    stages.store.rows.put(key, ["a.item", "1", "first"])
    fetch = connector.fetch

    def fetch_slowly(flow, refs):
        if meanwhile == "a further request":
            stages.store.rows.put(key, ["a.item", "1", "second"])
        return fetch(flow, refs)

    connector.fetch, scripts["a"].down = fetch_slowly, meanwhile == "an outage"
    with pytest.raises(Unavailable) if scripts["a"].down else nullcontext():
        read_again(stages.store, stages.pipeline.lock, stages.intake("a"), connector)
    assert (stages.record("1").exists, not stages.store.rows.get(key)) == (
        not scripts["a"].down,
        meanwhile == "nothing",
    )


def test_a_poll_reads_the_requested_records_again(hub, scripts):
    running = ready(hub(FILE))
    scripts["a"].add_row("1", size=1)
    running.pipeline.state.rows.put(f"{state.REREADS}a/1", ["a.item", "1", "first"])
    queues.put(running.pipeline.state, queues.inbox("a"), {"poll": True})
    until(lambda: "item:1" in running.node, 2)


def test_an_incomplete_webhook_is_completed_by_its_connector(hub, scripts, monkeypatch):
    monkeypatch.setattr(Api, "complete_webhooks", lambda _, events: [row(each.ref, size=2) for each in events])
    running = ready(hub(FILE))
    receive(running, row("1"))
    drain(running)
    assert running.node.get("item:1") == {"size": 2}
