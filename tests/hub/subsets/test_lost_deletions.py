"""A branch deletes a sale and loses its log.  The hub is about to remove that row, and must not take it for removed."""

import pytest

from crdtsync.hub.operations import actions, views
from tests.hub.clock import clock
from tests.hub.subsets.chain import ANN, BOB, edit, holds, id_of
from tests.hub.subsets.test_restored_hub import chain, cluster

__all__ = ["chain", "cluster"]
pytestmark = pytest.mark.long

DELETE_SALE = f"DELETE FROM line WHERE sale_id = {id_of('sale', 'a1')}", "DELETE FROM sale WHERE name = 'a1'"


def questions(chain):
    return list(views.conflict_log(chain.store, status="open"))


def lose_deletion(chain, leeds, *statements):
    clock.sleep(5)
    chain.stop()
    leeds.run(*DELETE_SALE, *statements, "DELETE FROM crdtsync_leeds_changes")


def answer(chain, side):
    clock.sleep(10)
    assert {each["entity"] for each in questions(chain)} == {"sale", "line"}
    for each in questions(chain):
        actions.resolve(chain.store, each["id"], side=side, by="test", reason="test", wait=0)
    clock.sleep(10)
    assert not questions(chain) and chain.is_in_step()


@pytest.mark.parametrize("side", ["leeds", "hub"])
@pytest.mark.parametrize("move", ["in the lost log", "in the office", "after the question"])
def test_the_answer_decides_about_a_deleted_sale_whose_customer_leaves(chain, move, side):
    office, leeds, york = chain.open()
    leave = edit("ann", "branch_id = 2")
    lose_deletion(chain, leeds, *[leave] * (move == "in the lost log"))
    if move == "in the office":
        office.run(leave)
    chain.start()
    if move == "after the question":
        clock.sleep(10)
        office.run(leave)
    answer(chain, side)
    ann = "ann" if side == "leeds" else ANN
    holds(leeds)
    holds(office, ann, BOB)
    holds(york, ann, BOB)
    office.run(edit("ann", "branch_id = 1"))
    holds(leeds, ann)
