"""A new row whose write has failed before its commit is written again, also if the log has a gap by then."""

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.recovery.open_gaps import note_gap
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.stages.outbound.writer import Writer
from crdtsync.hub.tasks.lifecycle import conditions
from tests.hub.helpers import until
from tests.lengths import first_few

FAILURES = {
    "held table": (Writer, "_require_readiness", conditions.MustWait(conditions.RENAME.about("orders"))),
    "failed statement": (Writer, "_call", Unavailable("office.db has no table 'orders'.")),
    "failed preparation": (DeliveryLoop, "_prepare_write", Unavailable("The triggers cannot be read.")),
}


@pytest.mark.parametrize("failure", first_few(list(FAILURES), 1))
def test_a_row_that_was_never_committed_does_not_count_as_deleted(chain, monkeypatch, failure):
    shops, (owner, name, error), has_failed = chain("leeds"), FAILURES[failure], []
    original = getattr(owner, name)

    def fail_once(self, *arguments):
        if has_failed or self._worker.system != "office":
            return original(self, *arguments)
        has_failed.append(True)
        note_gap(shops.hubs["office"].pipeline.state, "office.orders.orders", "lost", "A migration has held orders.")
        raise error

    monkeypatch.setattr(owner, name, fail_once)
    order = shops.check_out("leeds", [])
    until(lambda: shops.has("office", order) or shops.conflicts(), 120)
    assert has_failed and shops.conflicts() == []
    shops.assert_right()
