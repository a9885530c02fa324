"""A saga is cancelled, outlives its idempotency key, or is ended by an operator."""

import pytest

from crdtsync.hub.kit import codec
from crdtsync.hub.operations import NotFound, Rejected, actions
from crdtsync.hub.stages.sagas.storage import RUNS, SENT
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.sagas.site import CHECKOUT, COMPENSATED, COMPLETED, PAY, RESERVE, SAGA, SHIP
from tests.hub.sagas.test_staff import recover, stuck_at

pytestmark = pytest.mark.long

CANCELLABLE = SAGA + "cancel_when = \"status == 'cancelled'\"" + RESERVE + PAY + SHIP
RELEASED_FIELDS = (
    *("state", "id", "number", "steps", "position", "values", "personal", "reason", "failed", "kept", "timeouts"),
    *("started", "updated", "matches", "deleted_at", "is_gone", "fingerprint", "hold", "epoch"),
)


def waits_for_shipping(site, services, status, sagas=CANCELLABLE):
    services.shipping.behave = lambda body: status
    site.start(sagas)
    site.place(1)
    until(lambda: services.shipping.requests, 30)


@pytest.mark.parametrize("key", [1, 2], ids=["same key", "renamed"])
def test_a_cancelled_order_is_compensated(site, services, key):
    stuck_at(site, services.payments, "pay", CANCELLABLE)
    site.edit(1, f"id = {key}")
    site.edit(key, "status = 'cancelled'")
    assert "cancel_when" in site.reaches(1, "compensated", seconds=40)["reason"]
    assert (services.effects(1), services.shipping.requests) == (COMPENSATED, [])
    assert list(site.store.bucket.keys(SENT)) == []


@pytest.mark.parametrize("status", [403, 429])
def test_an_order_that_is_cancelled_while_the_hub_is_stopped_is_not_shipped(site, services, status):
    waits_for_shipping(site, services, status)
    site.hub.stop()
    site.edit(1, "status = 'cancelled'")
    recover(services.shipping)
    clock.stall("stream/erp")
    site.start(CANCELLABLE)
    clock.sleep(20)
    clock.stall()
    site.reaches(1, "compensated", seconds=40)
    assert services.effects(1) == COMPENSATED


@pytest.mark.parametrize(
    ("action", "state", "effects"),
    [("compensate", "compensated", COMPENSATED), ("retry", "completed", COMPLETED), ("skip", "completed", (1, 1, 0))],
)
def test_a_person_decides_about_a_cancelled_order_that_may_have_shipped(site, services, action, state, effects):
    waits_for_shipping(site, services, 500)
    site.edit(1, "status = 'cancelled'")
    recover(services.shipping)
    site.reaches(1, "held")
    clock.sleep(70)
    (warning,) = site.status()["warnings"]
    assert warning.startswith("checkout:1 is held. The step ship") and services.effects(1) == (1, 1, 0)
    assert site.decide(action, 1) == "applied"
    site.reaches(1, state)
    assert (services.effects(1), site.status()["warnings"]) == (effects, [])


def test_an_order_that_is_reinstated_during_its_compensation_is_held(site, services):
    stuck_at(site, services.payments, "pay", CANCELLABLE)
    actions.pause(site.store, "stock")
    site.edit(1, "status = 'cancelled'")
    site.edit(1, "status = 'placed'")
    actions.resume(site.store, "stock")
    assert "while its saga was being compensated" in site.reaches(1, "held")["reason"]


def test_a_cancel_when_that_fails_holds_the_saga(site, services):
    stuck_at(site, services.payments, "pay", CANCELLABLE.replace("status == 'cancelled'", "starts_with(status, 'c')"))
    site.edit(1, "status = NULL")
    assert "`cancel_when` fails" in site.reaches(1, "held")["reason"]


def as_release_0_5_stores_it(store):
    register = store.bucket.mvregister(f"{RUNS}checkout/1")
    run = codec.unpack(*register.values)
    register.set(codec.pack({name: value for name, value in run.items() if name in RELEASED_FIELDS}))
    store.rows.delete_all(list(store.bucket.keys(SENT)))


@pytest.mark.parametrize("is_released", [False, True], ids=["new", "from 0.5"])
def test_a_call_is_not_repeated_once_its_key_may_be_forgotten(site, services, is_released):
    sagas = SAGA + 'key_lifetime = "5min"' + RESERVE + PAY + SHIP
    stuck_at(site, services.payments, "pay", sagas)
    site.hub.stop()
    if is_released:
        as_release_0_5_stores_it(site.store)
    clock.sleep(300)
    recover(services.payments)
    sent = len(services.payments.requests)
    site.start(sagas)
    clock.sleep(70)
    assert "may have forgotten its key" in site.reaches(1, "held", "pay")["reason"]
    assert len(services.payments.requests) == sent
    site.decide("retry", 1)
    site.reaches(1, "completed")
    assert services.effects(1) == COMPLETED


def test_a_call_that_has_never_arrived_does_not_expire(site, services):
    waits_for_shipping(site, services, 429, SAGA + 'key_lifetime = "10s"' + SHIP)
    clock.sleep(30)
    recover(services.shipping)
    site.reaches(1, "completed", seconds=60)


def test_a_new_key_gets_past_a_stored_error_and_is_the_one_that_is_compensated(site, services):
    payments, services.shipping.refuses = services.payments, lambda body: True
    payments.behave = lambda body: 500 if payments.requests[-1][2] == payments.requests[0][2] else None
    site.start()
    site.place(1)
    until(site.letters)
    site.decide("retry_with_new_key", 1)
    site.reaches(1, "compensated")
    assert (len(payments.done["1"]), services.effects(1)) == (1, COMPENSATED)


def test_an_order_that_a_service_forbids_holds_up_no_other(site, services):
    waits_for_shipping(site, services, 403, CHECKOUT)
    services.shipping.behave = lambda body: 403 if body["key"] == "1" else None
    clock.sleep(20)
    site.place(2)
    site.reaches(2, "completed")
    site.decide("compensate", 1)
    assert "at the request of dana" in site.reaches(1, "compensated")["reason"]


@pytest.mark.parametrize(("action", "charges"), [("retry", 0), ("retry_with_new_key", 0), ("skip", 1)])
def test_a_failed_compensation_is_retried_or_skipped(site, services, action, charges):
    services.shipping.refuses = lambda body: True
    services.payments.behave = lambda body: 422 if "compensates" in body else None
    site.start()
    site.place(1)
    site.reaches(1, "failed")
    recover(services.payments)
    site.decide(action, 1)
    site.reaches(1, "compensated")
    assert (services.effects(1), site.letters()) == ((0, charges, 0), [])


def test_an_old_order_starts_only_by_a_decision_even_after_a_reload_of_its_table(site, services):
    site.place(1)
    site.place(2, 3, status="shipped")
    site.start()
    with pytest.raises(Rejected, match="does not match"):
        site.decide("retry", 2)
    with pytest.raises(NotFound):
        site.decide("retry", 9)
    site.erp.run("DELETE FROM orders WHERE id = 3")
    site.edit(2, "status = 'placed'")
    site.place(3)
    for id in (2, 3):
        site.reaches(id, "held")
        site.decide("skip", id)
    site.decide("retry", 1)
    site.reaches(1, "completed")
    assert (set(services.payments.done), site.letters()) == ({"1"}, [])
    with pytest.raises(Rejected, match="no call left"):
        site.decide("compensate", 1)
