"""Reading goes on while the hub waits for its disk, as far as that is safe."""

import crdtsync
from crdtsync.hub.connector import Event, Page
from tests.hub import fakes
from tests.hub.clock import clock
from tests.hub.helpers import flow, system, until


def test_a_page_that_acknowledges_waits_for_the_earlier_pages_too(hub, systems, monkeypatch):
    steps, sync = [], crdtsync.Node.sync

    def stream(self, position):
        for number, acknowledges in enumerate([False, False, True, False]):
            yield Page([Event("", {"id": number, "x": 1})], number, acknowledges=acknowledges)
            steps.append(number)
        for name in ("empty", "empty again"):
            yield Page()
            steps.append(name)
        yield from idle(self, 0)

    def noted_sync(node):
        sync(node)
        if [task.name for task in clock.virtual.running] == ["stream/a"]:
            steps.append("sync")

    idle = fakes.Log.stream
    monkeypatch.setattr(fakes.Log, "stream", stream)
    monkeypatch.setattr(crdtsync.Node, "sync", noted_sync)
    hub("[entities.item]" + system("a") + flow("a", "in"))
    until(lambda: "empty again" in steps)
    assert steps[:8] == [0, 1, "sync", 2, 3, "sync", "empty", "empty again"]
