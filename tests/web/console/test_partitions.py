"""The conflicts and dead letters of a hub's partitions, in Chromium."""

import pytest

import crdtsync
from crdtsync.hub.connector import Result
from crdtsync.hub.operations import status
from crdtsync.hub.store.state import State
from crdtsync.web.server import serve_http
from tests.hub.conftest import hub, systems  # noqa: F401
from tests.hub.partitions.test_one_node import copied, file, keys_in
from tests.system.integration.waiting import until
from tests.web.console.tab import Tab

# ruff: noqa: F811

pytestmark = pytest.mark.long


def test_the_lists_lead_to_the_partitions(browser, systems, hub, monkeypatch):
    running, refused = copied(systems, hub, file()), keys_in(1)[0]
    systems["b"].answer = lambda write: Result("rejected", "No room.") if write.key == refused else None
    systems["a"].put(refused, "items", name="second")
    until(lambda: status.status(running.pipeline.state)["dead_letters"], 60)
    with serve_http(running.node, "127.0.0.1:0", hub=running) as server, browser.new_context() as context:
        tab = Tab(context.new_page())
        tab.page.goto(f"{server.url}/#/conflicts")
        tab.see("No open conflicts")
        with monkeypatch.context() as patch:
            patch.setattr(status, "_is_held", lambda _: False)
            tab.page.goto(f"{server.url}/#/dead-letters")
            tab.see("Partition 1 has 1 dead letter", "crdtsync hub dlq list --partition 1")
        tab.click("Show partition 1")
        tab.see("partition 1 only", f"item:{refused}")
        tab.click("No room.")
        tab.see("Failed delivery to b")
        systems["b"].answer = lambda write: None
        tab.click("Replay", "button")
        until(lambda: systems["b"].get(refused, "name", "items") == "second", 60)
        tab.click("Back to the hub")
        tab.see("Nothing here is waiting")
        assert not tab.errors


def test_a_node_knows_which_partitions_it_holds(systems, hub, tmp_path):
    with crdtsync.open(tmp_path / "main", name="main", listen="127.0.0.1:0") as main:
        running = hub(file(), node=main)
        store = running.pipeline.state
        until(lambda: [each["held"] for each in status.partition_buckets(store)] == [True] * 3, 60)
        with crdtsync.open(tmp_path / "other", listen="127.0.0.1:0", join=main.address, buckets=["default"]) as other:
            elsewhere = State(other, store.name)
            until(lambda: [each["held"] for each in status.partition_buckets(elsewhere)] == [False] * 3, 60)
        running.stop()
