"""Orders, and the hub file, are changed while sagas run."""

import base64

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub.operations import Rejected, actions
from crdtsync.hub.stages.sagas import pruning
from crdtsync.hub.stages.sagas.storage import SagaRows
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.leaving.removing import removal, remove
from tests.hub.sagas.services import LOSE
from tests.hub.sagas.site import CHECKOUT, COMPENSATED, COMPLETED, PAY, RESERVE, SAGA, SHIP, step

pytestmark = pytest.mark.long


def stuck_at(site, service, name, sagas=CHECKOUT):
    """Order 1 is at a step that was done, and whose answers get lost."""
    service.behave = lambda body: None if "compensates" in body else LOSE
    site.start(sagas)
    site.place(1)
    site.reaches(1, "running", name)
    until(lambda: service.holds(1))


def recover(service):
    service.behave = lambda body: None


def calls(services):
    return sum(len(each.requests) for each in services)


# -- the orders


def test_a_saga_keeps_its_values_and_goes_on_when_its_order_stops_matching(site, services):
    stuck_at(site, services.payments, "pay")
    site.edit(1, "cents = 900, status = 'paid'")
    site.edit(1, "status = 'placed'")
    recover(services.payments)
    site.reaches(1, "completed", seconds=40)
    before = calls(services)
    site.edit(1, "status = 'on hold'")
    site.edit(1, "status = 'placed'")
    assert (services.effects(1), calls(services), site.letters()) == (COMPLETED, before, [])
    assert {body["record"]["cents"] for each in services for body in each.bodies(1)} == {500}


def test_a_compensated_order_runs_again_only_when_it_matches_anew(site, services):
    services.payments.refuses = lambda body: body["record"]["cents"] == 500
    site.start()
    site.place(1)
    first = site.reaches(1, "compensated")["saga"]
    site.edit(1, "cents = 400")
    site.start()
    assert site.saga(1)["state"] == "compensated"
    site.edit(1, "status = 'declined'")
    site.edit(1, "status = 'placed'")
    assert site.reaches(1, "completed")["saga"] != first
    assert (services.effects(1), site.counts()) == (COMPLETED, {"completed": 1})


def test_a_deleted_order_is_compensated(site, services):
    stuck_at(site, services.payments, "pay")
    site.erp.run("DELETE FROM orders")
    assert site.reaches(1, "compensated")["reason"] == "The record was deleted."
    assert (services.effects(1), services.shipping.requests) == (COMPENSATED, [])


def test_a_deletion_refunds_nothing_that_was_shipped(site, services):
    stuck_at(site, services.shipping, "ship")
    site.erp.run("DELETE FROM orders")
    settle(site.hub)
    recover(services.shipping)
    assert site.reaches(1, "completed", seconds=40)["reason"] == ""
    assert services.effects(1) == COMPLETED


@pytest.mark.parametrize("is_seen", [True, False], ids=["while the hub runs", "while it is stopped"])
def test_an_order_with_the_key_of_a_deleted_one_is_held(site, services, is_seen):
    site.start()
    site.place(1)
    site.reaches(1, "completed")
    if not is_seen:
        site.hub.stop()
    site.erp.run("DELETE FROM orders")
    clock.sleep(2)
    site.erp.run("INSERT INTO orders VALUES (1, 'placed', 700, 'bob@example.com')")
    site.start()
    assert "its saga is completed" in site.reaches(1, "held")["reason"]
    assert services.effects(1) == COMPLETED
    assert site.replay(*site.letters()) == "replayed"
    site.reaches(1, "completed")
    assert [body["record"]["cents"] for body in services.payments.bodies(1)] == [500, 700]


def test_an_order_that_a_verification_finds_is_held(site, services):
    site.start()
    site.hub.stop()
    triggers = site.erp.run("SELECT name FROM sqlite_master WHERE type = 'trigger'")
    site.erp.run(*(f'DROP TRIGGER "{name}"' for (name,) in triggers))
    site.place(1)
    site.start()
    site.reaches(1, "held", seconds=90)
    assert calls(services) == 0


def test_an_order_that_gets_another_key_is_neither_charged_again_nor_refunded(site, services):
    stuck_at(site, services.payments, "pay")
    site.edit(1, "id = 2")
    recover(services.payments)
    site.reaches(1, "completed", seconds=40)
    site.erp.run("UPDATE orders SET id = 3", "UPDATE orders SET id = 4")
    site.place(5)
    site.reaches(5, "completed")
    assert (set(services.payments.done), services.effects(1), site.letters()) == ({"1", "5"}, COMPLETED, [])


def test_a_held_order_that_gets_another_key_stays_held(site, services):
    site.start()
    site.erp.run(f"INSERT INTO orders VALUES (1, 'placed', 500, '{'x' * 70_000}')")
    site.reaches(1, "held")
    site.edit(1, "id = 2")
    assert [letter["key"] for letter in site.letters()] == ["2"]
    assert "Records that checkout holds for a person: 1." in " ".join(site.status()["warnings"])


def test_a_new_order_with_the_values_of_a_deleted_one_starts_its_saga(site, services):
    site.start()
    site.place(1)
    site.reaches(1, "completed")
    site.erp.run("DELETE FROM orders")
    site.place(2)
    site.reaches(2, "completed")
    assert site.letters() == []


def test_the_saga_of_a_deleted_order_is_pruned_and_does_not_start_again(site, services, monkeypatch):
    monkeypatch.setattr(pruning, "DAY", 10)
    monkeypatch.setattr(pruning, "KEPT_SECONDS", 30)
    site.start()
    site.place(1, 2)
    for id in (1, 2):
        site.reaches(id, "completed")
    site.erp.run("DELETE FROM orders WHERE id = 1")
    settle(site.hub)
    site.start()
    assert site.counts() == {"completed": 2}
    clock.sleep(40)
    assert (site.counts(), site.saga(1)) == ({"completed": 1}, {})
    assert list(SagaRows(site.store, "checkout").keys()) == ["2"]
    site.place(1)
    assert "no longer knows" in site.reaches(1, "held")["reason"]
    assert services.effects(1) == COMPLETED
    site.replay(*site.letters())
    site.reaches(1, "completed")
    assert services.effects(1) == (2, 2, 2)


def test_an_old_draft_for_which_where_fails_is_held_once_it_matches(site, services):
    site.erp.run("INSERT INTO orders VALUES (1, NULL, 500, NULL)")
    site.start(CHECKOUT.replace("status == 'placed'", "starts_with(status, 'pl')"))
    site.edit(1, "status = 'placed'")
    site.reaches(1, "held")
    site.replay(*site.letters())
    site.reaches(1, "completed")


@pytest.mark.parametrize("has_run", [False, True], ids=["first start", "reload"])
def test_old_orders_are_not_charged(site, services, has_run):
    site.place(*range(1, 301))
    site.place(301, status="draft")
    if has_run:
        site.start("")
        assert site.reload(CHECKOUT)[-1] == "Added the saga checkout."
    else:
        site.start()
    site.edit(1, "cents = 1")
    site.start()
    assert (calls(services), site.counts(), site.letters()) == (0, {"skipped": 301}, [])
    site.edit(301, "status = 'placed'")
    site.reaches(301, "held")
    site.replay(*site.letters())
    site.reaches(301, "completed")

    for id in (2, 3):
        site.edit(id, "status = 'on hold'")
        site.edit(id, "status = 'placed'")
        site.reaches(id, "held")
    site.edit(3, "status = 'paid'")
    assert site.replay(*site.letters()) == "replayed"
    site.reaches(2, "completed")
    assert (set(services.payments.done), site.counts()) == ({"2", "301"}, {"completed": 2, "skipped": 299})


def test_an_old_order_that_is_edited_before_the_backfill_has_read_it_is_held(site, services):
    site.place(1, 2)
    site.open()
    clock.stall("scan/erp")
    site.start()
    site.edit(1, "cents = 1")
    assert site.status()["sagas"][0]["waiting_for"]["condition"] == "backfill"
    clock.stall()
    site.reaches(1, "held")
    assert (calls(services), site.counts()) == (0, {"held": 1, "skipped": 1})


def test_a_new_order_starts_while_the_old_ones_are_being_found(site, services):
    site.place(1)
    site.start("")
    clock.stall("saga/checkout")
    site.reload(CHECKOUT.replace("status == 'placed'", "cents > `0`"))
    site.edit(1, "cents = 1")
    site.place(2)
    settle(site.hub)
    clock.stall()
    site.reaches(2, "completed")
    assert (set(services.payments.done), site.saga(1)["state"]) == ({"2"}, "held")


@pytest.mark.parametrize("has_run", [False, True], ids=["first start", "reload"])
def test_old_orders_that_a_program_has_written_are_not_charged(site, services, has_run):
    site.open()
    site.base = "[entities.cart]\n" + services.systems()
    for key in "12":
        site.node.map(f"cart:{key}").update({"status": "placed"})
    clock.sleep(2)
    if has_run:
        site.start("")
    clock.stall("saga/checkout")
    site.start(CHECKOUT.replace('"orders"', '"cart"'))
    site.node.map("cart:2").update({"cents": 1})
    settle(site.hub)
    clock.stall()
    settle(site.hub)
    site.node.map("cart:1").update({"cents": 1})
    site.node.map("cart:3").update({"status": "placed"})
    site.reaches(3, "completed")
    assert set(services.payments.done) == {"3"}


# -- the file


def test_a_misspelt_name_in_where_is_a_warning_until_it_is_corrected(site, services):
    site.start(CHECKOUT.replace("status ==", "stauts =="))
    assert site.status()["warnings"] == []
    site.erp.run("INSERT INTO orders VALUES (1, 'placed', 500, NULL)")
    settle(site.hub)
    site.start(CHECKOUT.replace("status ==", "stauts =="))
    assert ["uses `stauts`, which no record of orders" in text for text in site.status()["warnings"]] == [True]
    site.reload(CHECKOUT.replace("'placed'", "'placed' && !email"))
    assert site.status()["warnings"] == []


def test_no_call_is_sent_while_a_name_in_fields_is_misspelt(site, services):
    site.start(SAGA + 'fields = ["id", "cnets"]' + PAY)
    site.place(1)
    assert "uses `cnets`, which" in site.reaches(1, "held")["reason"]
    site.reload(SAGA + 'fields = ["id", "cents"]' + PAY)
    site.replay(*site.letters())
    site.reaches(1, "completed")
    assert ([body["record"] for body in services.payments.bodies(1)], site.status()["warnings"]) == (
        [{"cents": 500}],
        [],
    )


def test_a_replay_confirms_a_name_that_the_records_only_lack_so_far(site, services):
    site.start(CHECKOUT.replace("'placed'", "'placed' && !gift"))
    site.place(1)
    site.reaches(1, "held")
    site.replay(*site.letters())
    site.reaches(1, "completed")
    site.place(2)
    site.reaches(2, "completed")
    assert site.status()["warnings"] == []


def test_a_wider_where_starts_no_old_order_and_misses_no_new_one(site, services):
    site.start()
    site.place(1, status="confirmed")
    settle(site.hub)
    site.hub.stop()
    site.place(2)
    clock.sleep(2)
    site.start(CHECKOUT.replace("status == 'placed'", "status != 'draft'"))
    site.place(3, status="confirmed")
    site.reaches(2, "completed")
    site.reaches(3, "completed")
    assert (set(services.payments.done), site.letters()) == ({"2", "3"}, [])


def test_a_saga_that_returns_to_the_file_skips_the_orders_in_between(site, services):
    site.start()
    site.place(1)
    site.reaches(1, "completed")
    site.reload("")
    site.place(2)
    assert site.status()["sagas"] == []
    site.reload(CHECKOUT)
    assert (set(services.payments.done), site.counts()) == ({"1"}, {"completed": 1, "skipped": 1})


@pytest.mark.parametrize("change", ["reload", "start"])
def test_a_saga_keeps_its_steps_when_they_are_renamed_added_and_reordered(site, services, change):
    stuck_at(site, services.payments, "pay")
    label = step("label", "shipping", "POST labels")
    getattr(site, change)(SAGA + PAY.replace('"pay"', '"charge"') + label + RESERVE + SHIP)
    recover(services.payments)
    site.place(2)
    site.reaches(1, "completed", seconds=40)
    site.reaches(2, "completed")
    assert (services.effects(1), services.effects(2)) == (COMPLETED, (1, 1, 2))
    assert [{body["step"] for body in services.payments.bodies(id)} for id in (1, 2)] == [{"pay"}, {"charge"}]


def test_a_removed_step_is_still_compensated_and_the_errors_advice_works(site, services):
    services.shipping.refuses = lambda body: body["key"] == "1"
    stuck_at(site, services.payments, "pay")
    with pytest.raises(ConfigError, match="some of its sagas have not ended"):
        site.reload("")
    with pytest.raises(ConfigError, match=r"hub.toml:\d+: No step of checkout calls stock") as refusal:
        site.reload(SAGA + PAY + SHIP)
    line = refusal.value.hint.removeprefix("Add ").partition(" here")[0]
    site.reload(SAGA + line + PAY + SHIP)
    recover(services.payments)
    site.place(2)
    site.reaches(1, "compensated", seconds=40)
    site.reaches(2, "completed")
    assert (services.effects(1), services.effects(2)) == (COMPENSATED, (0, 1, 1))
    site.reload(SAGA.replace("status == 'placed'", "`false`") + PAY + SHIP)
    site.place(3)
    site.reload("")
    assert (services.effects(3), site.status()["state"]) == ((0, 0, 0), "healthy")


def test_a_removal_waits_for_the_sagas_and_takes_nothing_from_them(site, services):
    stuck_at(site, services.shipping, "ship")
    for asked in ({"systems": ["stock"]}, {"tables": ["orders"]}, {"tables": ["checkout"]}):
        with pytest.raises(Rejected, match="The saga checkout needs"):
            removal(site.hub, **asked)
    with pytest.raises(Rejected, match="Sagas that have not ended: 1"):
        remove(site.hub, patience=5)
    recover(services.shipping)
    remove(site.hub, patience=60)
    assert site.saga(1)["state"] == "completed"


def test_a_replay_uses_a_corrected_path(site, services):
    services.shipping.refuses = lambda body: True
    services.payments.behave = lambda body: 400 if services.payments.requests[-1][1] == "/refnds" else None
    site.start(CHECKOUT.replace("refunds", "refnds"))
    site.place(1)
    site.reaches(1, "failed")
    site.reload(CHECKOUT)
    assert site.replay(*site.letters()) == "replayed"
    assert services.effects(1) == COMPENSATED


def test_a_record_that_is_too_large_is_held_until_fewer_fields_are_chosen(site, services):
    site.start()
    site.erp.run(f"INSERT INTO orders VALUES (1, 'placed', 500, '{'x' * 70_000}')")
    assert "Choose fewer with `fields`" in site.reaches(1, "held")["reason"]
    site.reload(SAGA + 'fields = ["cents"]' + RESERVE + PAY + SHIP)
    site.replay(*site.letters())
    site.reaches(1, "completed")
    assert services.payments.bodies(1)[0]["record"] == {"cents": 500}


def test_migrations_change_nothing_for_a_saga(site, services):
    stuck_at(site, services.payments, "pay")
    site.erp.run("ALTER TABLE orders RENAME COLUMN status TO stage", "CREATE TABLE checkout (id INTEGER PRIMARY KEY)")
    clock.sleep(30)
    recover(services.payments)
    site.place(2)
    for id in (1, 2):
        site.reaches(id, "completed", seconds=60)
    assert (services.effects(1), services.effects(2), site.status()["problems"]) == (COMPLETED, COMPLETED, [])


# -- personal data


@pytest.fixture
def personal(site):
    """The file with a personal field, which only the last step gets."""
    key = base64.b64encode(bytes(32)).decode()
    site.base = f'hub.pii_key = "{key}"\n' + site.base.replace("[hub]\n", "")
    site.base += "\n[entities.orders.fields]\nemail = { pii = true }\n"
    return CHECKOUT + "pii = true\n"


def stored_text(site):
    return repr([item.value for name in site.node.buckets() for item in site.node.bucket(name).items()])


def test_personal_fields_go_only_to_the_steps_that_ask_and_are_never_stored_in_clear(site, services, personal, caplog):
    services.shipping.behave = lambda body: 500
    services.shipping.refuses = lambda body: True
    site.start(personal)
    site.place(1)
    until(site.letters)
    assert "ada@" not in stored_text(site)
    recover(services.shipping)
    site.reaches(1, "compensated", seconds=40)
    assert ["email" in each.bodies(1)[0]["record"] for each in services] == [False, False, True]
    assert services.shipping.bodies(1)[0]["record"]["email"] == "ada@example.com"
    assert "ada@" not in stored_text(site) + caplog.text


def test_forget_compensates_a_saga_and_erases_its_copy(site, services, personal):
    stuck_at(site, services.payments, "pay", personal)
    places = {row["place"]: row["status"] for row in actions.forget(site.store, "orders", "1")}
    assert (places["checkout"], places["payments"]) == ("erased", "manual")
    run = SagaRows(site.store, "checkout").run("1")
    assert (run.values, run.personal) == (b"", "")
    site.reaches(1, "compensated")
    assert (services.effects(1), services.shipping.requests) == (COMPENSATED, [])


def test_forget_leaves_a_step_that_cannot_be_taken_back_to_a_person(site, services, personal):
    services.shipping.behave = lambda body: 500
    site.start(personal)
    site.place(1)
    site.reaches(1, "running", "ship")
    actions.forget(site.store, "orders", "1")
    site.reaches(1, "failed")
    sent = len(services.shipping.requests)
    clock.sleep(70)
    assert (len(services.shipping.requests), services.effects(1)) == (sent, (1, 1, 0))
    assert [site.replay(letter) for letter in site.letters()] == ["replayed", "replayed"]
    site.reaches(1, "compensated")
    assert services.effects(1) == COMPENSATED


def test_forget_reports_a_first_step_that_may_have_been_done(site, services):
    stuck_at(site, services.shipping, "ship", SAGA + SHIP)
    actions.forget(site.store, "orders", "1")
    site.reaches(1, "failed")
    assert any("Ask shipping whether it was done" in text for text in site.status()["warnings"])
