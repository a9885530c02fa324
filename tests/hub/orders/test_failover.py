"""A standby hub takes over without knowing what the first one has just sent."""

import pytest

from tests.hub.helpers import ready
from tests.hub.orders.cycle import DATABASES, POLLING, hub_file, letters
from tests.hub.orders.test_kills import Business
from tests.system.integration.waiting import eventually


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("erp", DATABASES, indirect=True)
def test_everything_arrives_once(crdtsync_cluster, hub, erp, shops):
    cluster, business = crdtsync_cluster(3), Business(erp, shops, seed=1)
    nodes = list(cluster)
    names = [node.name for node in nodes]
    changes = [("[hub]\n", '[hub]\nfailover_after = "3s"\n'), ("[systems.erp]\n", f"[systems.erp]\nnodes = {names}\n")]
    text = hub_file(erp, shops, *changes, settings=POLLING | {"nodes": names})
    first, second = hub(text, node=nodes[0]), hub(text, node=nodes[1])

    def work_until(runner, other):
        """Orders are sold, shipped and cancelled while the systems change hands, and for a while after."""

        def has_taken_over():
            if len(business.sales) < len(business.handled) + 4:
                business.step()
            business.handle_new_orders()
            return len(runner.roles) == 3 and not other.roles

        eventually(has_taken_over, True)
        for _ in range(6):
            business.step()
        eventually(business.unhandled, set())

    eventually(lambda: len(first.roles), 3)
    ready(first)
    work_until(first, second)
    cluster.partition([nodes[0]], nodes[1:])
    work_until(second, first)
    cluster.heal()
    work_until(first, second)

    eventually(business.in_shops, business.expected())
    cluster.wait_converged(60)
    assert sorted(erp.orders().values(), key=lambda lines: lines["A"]) == list(map(business.lines, business.sales))
    assert len(erp.emails()) == len(list(nodes[0].keys("customer:")))
    assert (business.in_shops(), letters(first)) == (business.expected(), [])
