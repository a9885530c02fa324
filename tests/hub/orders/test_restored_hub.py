"""The directory of the hub is put back to before an order."""

import shutil

import pytest

import crdtsync
from crdtsync.hub.operations import actions
from tests.hub.helpers import ready
from tests.hub.identity.support import questions, until_healthy
from tests.hub.orders.cycle import hub_file
from tests.system.integration.waiting import eventually


@pytest.mark.long
def test_a_line_that_the_shop_has_removed_since_leaves_the_erp(hub, erp, woo, tmp_path):
    text = hub_file(erp, {"woo": woo})
    with crdtsync.open(tmp_path / "node") as node, ready(hub(text, node=node)):
        woo.sell({"C": 1})
        erp.await_order({"C": 1})
    shutil.copytree(tmp_path / "node", tmp_path / "older")
    with crdtsync.open(tmp_path / "node") as node, hub(text, node=node) as running:
        sale = woo.sell({"A": 2, "B": 3})
        erp.await_order({"A": 2, "B": 3})
        until_healthy(running)
    woo.edit_order(sale, {"B": 0})

    with crdtsync.open(tmp_path / "older") as node, hub(text, node=node) as running:
        eventually(lambda: list(erp.orders().values()), [{"C": 1}, {"A": 2}])
        (question,) = questions(running)
        assert question["held"] == {"order": 1}  # its total differs, and the backup does not know either one
        actions.resolve(running.pipeline.state, question["id"], by="me", reason="It was edited there.", side="woo")
        until_healthy(running)
        assert list(erp.orders().values()) == [{"C": 1}, {"A": 2}]
