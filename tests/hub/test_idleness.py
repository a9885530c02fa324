"""`settle`, on which other tests rely, does not return while the hub has work."""

import pytest

from tests.hub.clock import clock
from tests.hub.fakes import Log
from tests.hub.helpers import flow, ready, system
from tests.hub.idleness import QUIET_SECONDS, settle

CLOCKS = pytest.mark.parametrize("_", ["virtual", pytest.param("real", marks=[pytest.mark.threads, pytest.mark.long])])
FILE = "[entities.item]" + system("erp") + system("shop") + flow("erp", "in") + flow("shop", "both", "batch_size = 1")


@CLOCKS
def test_it_waits_for_a_slow_stream(hub, systems, monkeypatch, _):
    def slowly(self, position):
        for page in stream(self, position):
            self.clock.sleep(2 * QUIET_SECONDS)
            yield page

    stream = Log.stream
    monkeypatch.setattr(Log, "stream", slowly)
    running = ready(hub(FILE))
    for number in range(3):
        systems["erp"].put("K", n=number)
        settle(running)
        assert systems["shop"].get("K", "n") == number


@CLOCKS
def test_it_waits_for_a_slow_target_and_for_what_its_writes_set_off(hub, systems, monkeypatch, _):
    def write_and_count_on(self, flow, writes):
        results = write(self, flow, writes)
        if clock.virtual is None:
            clock.sleep(2 * QUIET_SECONDS)
        if (number := systems["shop"].get("K", "n")) < 5:
            systems["erp"].put("K", n=number + 1)
        return results

    write = Log.write
    monkeypatch.setattr(Log, "write", write_and_count_on)
    running = ready(hub(FILE))
    systems["erp"].put("K", n=0)
    settle(running)
    assert systems["shop"].get("K", "n") == 5
