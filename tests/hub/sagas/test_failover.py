"""The node that runs the sagas is cut off while it still reaches the services, or is restored from a backup."""

from contextlib import closing, contextmanager

import pytest

from tests.hub.alerts.receivers import Webhook
from tests.hub.clock import clock
from tests.hub.conftest import Cluster
from tests.hub.helpers import until
from tests.hub.sagas.services import LOSE
from tests.hub.sagas.site import CHECKOUT, COMPENSATED, COMPLETED
from tests.hub.sagas.test_decisions import CANCELLABLE
from tests.hub.sagas.test_staff import recover

pytestmark = pytest.mark.long

NAMES = ["a", "b", "c"]


def start_cluster(site, saga, nodes_of=lambda system: NAMES, skew=0):
    """c is a witness, and the clock of a is ahead by `skew`."""
    site.cleanup.enter_context(clock.made_virtual())
    skews = dict.fromkeys(NAMES, clock.skew) | {"a": clock.skew + skew}
    cluster = site.cleanup.enter_context(Cluster(clock.virtual, NAMES, skews=skews))
    for system in ("erp", "copy", "stock", "payments", "shipping"):
        site.base = site.base.replace(f"[systems.{system}]\n", f"[systems.{system}]\nnodes = {nodes_of(system)}\n")
    site.write(saga)
    first, second = (site.run_on(cluster.node(name)) for name in NAMES[:2])
    site.hub = first
    clock.sleep(10)
    return cluster, first, second


def test_a_second_hub_can_start_before_any_node_merges(site):
    site.cleanup.enter_context(clock.made_virtual())
    cluster = site.cleanup.enter_context(Cluster(clock.virtual, NAMES, skews=dict.fromkeys(NAMES, clock.skew)))
    site.base = site.base.replace("[systems.erp]\n", f"[systems.erp]\nnodes = {NAMES}\n")
    site.write(CHECKOUT)
    site.hub = site.run_on(cluster.node("a"))
    clock.sleep(0.5)
    assert not site.hub.roles
    site.run_on(cluster.node("b"))
    until(lambda: "erp" in site.hub.roles)


def test_a_timeout_that_only_the_node_that_was_cut_off_knows_refunds_nothing(site, services):
    services.payments.behave = lambda body: None if "compensates" in body else LOSE
    cluster, first, second = start_cluster(site, CHECKOUT, skew=40)
    clock.sleep(40)  # until the database's clock has passed the saga's start
    site.place(1)
    site.reaches(1, "running", "pay")
    clock.sleep(58)
    cluster.partition(["a"])
    site.reaches(1, "compensating")
    until(lambda: not first.roles)
    services.payments.behave = lambda body: None
    site.hub = second
    site.reaches(1, "completed", seconds=60)
    cluster.heal()
    until(lambda: len(first.roles) == 5, 60)
    clock.sleep(30)
    assert [hub.node.get("checkout:1")["state"] for hub in (first, second)] == ["completed"] * 2
    assert (services.effects(1), services.payments.undone) == (COMPLETED, set())
    assert (site.counts(), site.letters()) == ({"completed": 1}, [])


def test_an_order_that_both_nodes_start_is_sent_with_one_body(site, services):
    cluster, first, second = start_cluster(site, CHECKOUT)
    cluster.partition(["a"])
    site.place(1)
    site.reaches(1, "running")
    site.edit(1, "cents = 900")
    site.hub = second
    site.reaches(1, "completed", seconds=60)
    cluster.heal()
    until(lambda: len(first.roles) == 5, 60)
    clock.sleep(10)
    assert (services.effects(1), site.counts(), len(services.stock.requests)) == (COMPLETED, {"completed": 1}, 1)


def test_a_service_may_run_on_another_node_than_the_one_that_merges(site, services):
    services.shipping.refuses = lambda body: body["key"] == "2"
    _, _, second = start_cluster(site, CHECKOUT, lambda system: ["b"] if system == "payments" else ["a"])
    site.place(1, 2)
    site.reaches(1, "completed", seconds=60)
    site.reaches(2, "compensated")
    assert (second.roles, services.effects(1), services.effects(2)) == (["payments"], COMPLETED, COMPENSATED)


@contextmanager
def lost_in_a_restore(site, sagas=CHECKOUT, earlier_orders=()):
    """The hub is backed up before the block, and restored after it."""
    site.cleanup.enter_context(clock.made_virtual())
    cluster = site.cleanup.enter_context(Cluster(clock.virtual, ["a"], skews={"a": clock.skew}))
    site.node = cluster.node("a")
    site.start(sagas)
    for id in earlier_orders:
        site.place(id)
    clock.sleep(10)
    backup = cluster.backup("a")
    yield
    clock.sleep(120)
    site.hub.stop()
    cluster.stop("a")
    site.node = cluster.restore("a", backup)
    site.start(sagas)


def test_a_restored_hub_holds_the_orders_whose_sagas_it_has_forgotten(site, services):
    with lost_in_a_restore(site):
        site.place(1)
        site.reaches(1, "completed")
    site.reaches(1, "held", seconds=90)
    clock.sleep(10)
    site.place(2)
    site.reaches(2, "completed")
    assert len(services.payments.bodies(1)) == 1


def test_a_receiver_hears_of_a_restore_and_of_the_saga_that_it_holds(site, services):
    chat, services.payments.behave = site.cleanup.enter_context(closing(Webhook())), lambda body: 429
    with lost_in_a_restore(site, f'{CHECKOUT}[[hub.notify]]\nurl = "{chat.url}"', [1]):
        recover(services.payments)
        site.place(2)
    until(lambda: "[warning] hub: the hub's state is from an earlier copy" in chat.titles, 90)
    until(lambda: any("checkout:1 is held" in each["message"] for each in chat.received), 90)


def test_an_order_whose_compensated_saga_is_lost_can_start_under_new_keys(site, services):
    services.shipping.refuses = lambda body: body["record"]["cents"] == 500
    with lost_in_a_restore(site):
        site.place(1)
        site.reaches(1, "compensated")
        site.edit(1, "cents = 600")
    assert "--new-key" in site.reaches(1, "held", seconds=90)["reason"]
    clock.sleep(10)
    site.decide("retry_with_new_key", 1)
    site.reaches(1, "completed")
    assert services.effects(1) == COMPLETED


def test_a_restored_hub_does_not_repeat_a_later_step_whose_key_may_be_forgotten(site, services):
    services.payments.behave = lambda body: 429
    with lost_in_a_restore(site, CHECKOUT.replace("timeout =", 'key_lifetime = "100s"\ntimeout ='), [1]):
        recover(services.payments)
        site.place(2)
        site.reaches(1, "completed", seconds=50)
    site.reaches(1, "held", "pay", seconds=90)
    site.decide("skip", 1)
    site.reaches(1, "held", "ship")
    site.decide("retry", 1)
    until(lambda: "forgotten its key" in site.saga(1)["reason"])
    assert len(services.shipping.bodies(1)) == 1


def test_a_restored_hub_ships_no_order_that_was_refunded_after_the_backup(site, services):
    services.payments.behave = lambda body: None if "compensates" in body else LOSE
    with lost_in_a_restore(site, CHECKOUT, [1, 2]):
        services.payments.behave = lambda body: None if "compensates" in body or body["key"] == "2" else LOSE
        site.place(3, status="draft")
        site.reaches(1, "compensated", seconds=120)
        recover(services.payments)
    clock.sleep(90)
    assert (services.effects(1), site.saga(1)["state"]) == (COMPENSATED, "held")
    for id, action, state in ((1, "compensate", "compensated"), (2, "retry", "completed")):
        site.decide(action, id)
        site.reaches(id, state)
    assert (services.effects(1), services.effects(2)) == (COMPENSATED, COMPLETED)


@pytest.mark.parametrize("change", ["UPDATE orders SET status = 'cancelled'", "DELETE FROM orders"])
def test_a_restored_hub_refunds_no_order_that_was_shipped_after_the_backup(site, services, change):
    services.payments.behave = lambda body: 429
    with lost_in_a_restore(site, CANCELLABLE, [1]):
        recover(services.payments)
        site.reaches(1, "completed", seconds=50)
        site.erp.run(change)
        site.place(2, status="draft")
    clock.sleep(90)
    assert (services.effects(1), site.saga(1)["state"]) == (COMPLETED, "held")
    assert ("was deleted" in site.saga(1)["reason"]) == change.startswith("DELETE")
