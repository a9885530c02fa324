"""A lost log hides too few deletions for a question.  They count although their rows were about to leave the subset."""

import pytest

from crdtsync.hub.safety.verification.source_pass import SourcePass
from tests.hub.clock import clock
from tests.hub.subsets.chain import BOB, edit, holds, id_of, new_sale
from tests.hub.subsets.test_restored_hub import chain, cluster

__all__ = ["chain", "cluster"]
pytestmark = pytest.mark.long


def test_a_deleted_sale_does_not_follow_a_customer_who_leaves_before_the_sales_are_compared(chain, monkeypatch):
    run = SourcePass.run

    def run_late(current):
        yield 6 if current._flow.entity in ("sale", "line") else 0
        return (yield from run(current))

    kept, notices = "a2 a2x a2y", "CREATE TABLE notice (id int PRIMARY KEY)"
    office, leeds, york = chain.open(["sqlite"] * 3, notices, *new_sale("a2", "ann"), also=[kept])
    clock.sleep(5)
    chain.stop()
    leeds.run(f"DELETE FROM line WHERE sale_id = {id_of('sale', 'a1')}", "DELETE FROM sale WHERE name = 'a1'")
    leeds.run(edit("ann", "branch_id = 2"), "DELETE FROM crdtsync_leeds_changes")
    monkeypatch.setattr(SourcePass, "run", run_late)
    chain.start()
    for number in range(6):  # the subset's members change only with a delivery, and the related tables get none
        office.run(f"INSERT INTO notice VALUES ({number})")
        clock.sleep(1)
    holds(leeds)
    for each in office, york:
        holds(each, "ann", kept, BOB)
    assert chain.is_in_step()
