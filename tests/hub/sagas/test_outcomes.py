"""What becomes of a saga when its services refuse, fail or do not answer."""

import pytest
from prometheus_client import CollectorRegistry

from crdtsync.hub.operations import actions, letters
from crdtsync.web.metrics.hub import HubCollector
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.sagas.services import HANG, IGNORE, LOSE
from tests.hub.sagas.site import CHECKOUT, COMPENSATED, COMPLETED, SAGA, SHIP, step
from tests.hub.whole_databases.databases import SQLite, has

pytestmark = pytest.mark.long

STATES_TABLE = """
[[flows]]
system = "copy"
entity = "checkout"
direction = "out"
create_table = { id = "text", state = "text", reason = "text" }
map = { state = "state", reason = "reason" }
"""


def is_step(body):
    return "compensates" not in body


def test_one_order_completes_and_another_is_compensated_after_a_refusal(site, services, tmp_path):
    services.shipping.refuses = lambda body: body["key"] == "2"
    site.start(CHECKOUT + STATES_TABLE)
    site.place(1, 2)
    site.place(3, status="draft")
    saga = site.reaches(1, "completed")["saga"]
    assert site.reaches(2, "compensated")["reason"].startswith("The step ship was refused: http://127.0.0.1")
    assert [services.effects(id) for id in (1, 2)] == [COMPLETED, COMPENSATED]
    record = {"status": "placed", "cents": 500, "email": "ada@example.com"}
    assert services.payments.bodies(1) == [{"saga": saga, "step": "pay", "key": "1", "record": record}]
    (reservation,) = services.stock.done["2"]
    assert services.stock.requests[-1][:2] == ("DELETE", f"/reservations/{reservation}")
    assert not services.stock.bodies(3)

    has(SQLite(tmp_path / "copy.db"), "SELECT id, state FROM checkout", [("1", "completed"), ("2", "compensated")])
    assert (site.counts(), site.status()["warnings"]) == ({"completed": 1, "compensated": 1}, [])
    (registry := CollectorRegistry()).register(HubCollector(site.hub))
    assert registry.get_sample_value("crdtsync_hub_sagas", {"saga": "checkout", "state": "compensated"}) == 1


@pytest.mark.parametrize("fault", [LOSE, IGNORE, 404, 409, 500, 503, 504, 401])
def test_a_call_without_a_clear_answer_is_repeated_with_its_key(site, services, fault):
    services.payments.behave = lambda body: fault
    site.start()
    site.place(1)
    clock.sleep(20)
    found = site.status()
    assert found["state"] != "healthy"
    assert [(each["key"], each["step"]) for each in found["sagas"][0]["unfinished"]] == [("1", "pay")]
    services.payments.behave = lambda body: None
    site.reaches(1, "completed", seconds=40)
    assert services.effects(1) == COMPLETED
    assert len({key for _, _, key, _ in services.payments.requests}) == 1
    assert (site.letters(), site.status()["state"]) == ([], "healthy")


def test_a_step_that_times_out_is_compensated_and_holds_up_no_other(site, services):
    services.payments.behave = lambda body: LOSE if body["key"] == "1" and is_step(body) else None
    site.start()
    site.place(1, 2)
    site.reaches(2, "completed")
    assert services.effects(1) == (1, 1, 0)
    assert site.reaches(1, "compensated", seconds=90)["reason"] == "The step pay had no answer within 60 s."
    assert (services.effects(1), site.letters()) == (COMPENSATED, [])


def test_a_slow_answer_holds_up_no_other_order_and_its_call_is_not_sent_again(site, services):
    services.payments.behave = lambda body: HANG if body["key"] == "1" else None
    site.start()
    site.place(*range(1, 13))
    for id in range(2, 13):
        site.reaches(id, "completed")
    assert (site.saga(1)["step"], len(services.payments.bodies(1))) == ("pay", 1)
    services.payments.released.set()
    until(lambda: services.payments.holds(1))
    site.reaches(1, "completed", seconds=40)
    assert (services.effects(1), len(services.payments.bodies(1)), site.letters()) == (COMPLETED, 1, [])


def test_an_order_for_which_a_service_answers_503_holds_up_no_other(site, services):
    services.payments.behave = lambda body: 503 if body["key"] == "1" else None
    site.start()
    site.place(1, 2, 3)
    for id in (2, 3):
        site.reaches(id, "completed", seconds=30)


def test_a_payment_that_has_no_compensation_is_not_taken_again_for_a_second_try(site, services):
    services.shipping.refuses = lambda body: True
    site.start(SAGA + step("pay", "payments", "POST charges") + SHIP)
    site.place(1)
    assert site.reaches(1, "compensated")["reason"].endswith("stay done, since they have no compensation: pay.")
    site.edit(1, "status = 'draft'")
    site.edit(1, "status = 'placed'")
    assert "never taken back: pay." in site.reaches(1, "held")["reason"]
    assert services.payments.holds(1) == 1


def test_a_pause_is_no_timeout(site, services):
    site.start()
    actions.pause(site.store, "payments")
    site.place(1)
    clock.sleep(130)
    actions.resume(site.store, "payments")
    site.reaches(1, "completed")


def test_a_step_without_a_compensation_is_repeated_past_its_timeout_even_without_its_letter(site, services):
    services.shipping.behave = lambda body: LOSE
    site.start()
    site.place(1)
    clock.sleep(70)
    (alert,) = [each for each in site.status()["alerts"] if each["subject"] == "checkout"]
    assert "have no compensation: 1." in alert["text"]
    services.shipping.behave = lambda body: None
    letters.drop(site.store, [each["id"] for each in site.letters()])
    site.reaches(1, "completed", seconds=90)
    assert (services.effects(1), site.status()["warnings"]) == (COMPLETED, [])


def test_a_refused_compensation_is_a_dead_letter_that_a_replay_sends(site, services):
    services.shipping.refuses = lambda body: True
    services.payments.behave = lambda body: None if is_step(body) else 422
    site.start()
    site.place(1)
    assert site.reaches(1, "failed")["step"] == "pay"
    assert services.effects(1) == (0, 1, 0)
    (letter,) = site.letters()
    assert (letter["system"], letter["entity"], letter["key"]) == ("payments", "checkout", "1")
    assert "checkout/failed" in [alert["subject"] for alert in site.status()["alerts"]]
    assert site.replay(letter) == "failed"
    services.payments.behave = lambda body: None
    assert site.replay(letter) == "replayed"
    site.reaches(1, "compensated")
    assert (services.effects(1), site.letters()) == (COMPENSATED, [])


def test_the_other_steps_are_compensated_while_a_service_stays_down(site, services):
    services.payments.behave = lambda body: LOSE if len(services.payments.requests) == 1 else 503
    site.start()
    site.place(1)
    site.reaches(1, "failed", seconds=200)
    assert (services.effects(1), site.counts()) == ((0, 1, 0), {"failed": 1})
    site.start()
    assert site.counts() == {"failed": 1}
    services.payments.behave = lambda body: None
    until(lambda: site.status()["healthy"], 60)
    (letter,) = site.letters()
    assert letter["reason"].startswith("The compensation of pay had no answer within 60 s.")
    assert site.replay(letter) == "replayed"
    site.reaches(1, "compensated")
    assert services.effects(1) == COMPENSATED


def test_the_time_without_a_hub_is_no_timeout(site, services):
    services.payments.behave = lambda body: 503
    site.start()
    site.place(1)
    site.reaches(1, "running", "pay")
    site.hub.stop()
    clock.sleep(3600)
    services.payments.behave = lambda body: None
    site.start()
    site.reaches(1, "completed")
