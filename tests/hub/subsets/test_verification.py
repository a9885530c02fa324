"""A row that moves with its parent has not changed itself.  Verification does not take the move for drift."""

import pytest

from crdtsync.hub.operations.verify import verify_own
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from tests.hub.clock import clock
from tests.hub.subsets.chain import ANN, BOB, edit, holds

pytestmark = pytest.mark.long


@pytest.mark.parametrize("two_way", [True, False], ids=["two-way", "one-way"])
def test_rows_that_are_entering_or_leaving_are_no_drift(chain, monkeypatch, two_way):
    office, leeds, york = chain.open(two_way=two_way)
    clock.sleep(5)
    deliver = DeliveryLoop._deliver

    def deliver_late(*arguments):
        yield 4
        yield from deliver(*arguments)

    monkeypatch.setattr(DeliveryLoop, "_deliver", deliver_late)
    office.run(edit("ann", "branch_id = 2"))
    clock.sleep(1)
    assert {(row["state"], row["repaired"]) for row in verify_own(chain.store, "", wait=60)} == {("verified", 0)}
    holds(leeds)
    holds(york, ANN, BOB)
