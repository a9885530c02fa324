"""Alerts name a record and a reason, without personal data."""

import pytest

from crdtsync.hub.config.checks import StoredNotes
from crdtsync.hub.connector import Result
from crdtsync.hub.connectors.webhook_objects import DISABLED_AT
from crdtsync.hub.kit.masking import without_values
from crdtsync.hub.operations.status import status
from crdtsync.hub.recovery.restored_hub import RESTORED
from crdtsync.hub.runtime.alerts.watcher import present_alerts
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import dead_letters
from crdtsync.hub.tasks.lifecycle import alerts
from tests.hub.alerts.test_causes import watch  # noqa: F401
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until

# ruff: noqa: F811

FILE = '[entities.item.fields]\nname = "lww"\n' + system("erp") + system("crm") + flow("erp", "in") + flow("crm", "out")


def alerts_of(running):
    clock.sleep(6)
    return present_alerts(running.pipeline.state, status(running.pipeline.state))


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        (
            'violates constraint "u_name". Key (name)=(Bo (jr)) exists',
            'violates constraint "u_name". Key (name)=(***) exists',
        ),
        ("Failing row contains (7, Bo, 1 Elm Ro", "Failing row contains (***)"),
        ("Duplicate entry 'Bo O'Neil' for key 'name'", "Duplicate entry *** for key 'name'"),
        ('x answered 422 ({"to": "Bo", "error": "no such street"})', "x answered 422 (no such street)"),
        ("The shop's user Ann Lee has bo@x.org, +49 30 123456", "The shop's user *** has ***, ***"),
        ("ANN LEE is blocked, so call Ms Lee", "*** is blocked, so call Ms ***"),
        ("No parcel goes to elm road in 90210", "No parcel goes to *** *** in ***"),
        ("Order 1078 is cancelled.", "Order 1078 is cancelled."),
    ],
)
def test_a_reason_loses_its_values(text, masked):
    record = {"names": ["Ann Lee"], "street": "1 Elm Road", "zip": 90210, "order_id": 1078, "order": "woo-1078"}
    assert without_values(text, record) == masked


def test_each_cause_of_dead_letters_is_one_message(hub, systems, watch):
    running = ready(hub(FILE))

    def messages_after(key, reason):
        systems["crm"].answer = lambda write: Result("rejected", reason)
        systems["erp"].put(key, name="Ann Lee")
        return [" ".join(each.details) for each in watch.look(alerts_of(running), 400, 50)]

    (first,) = messages_after("78", "Order 78 of Ann Lee is cancelled.")
    assert "item:78" in first and "Order 78 of *** is cancelled." in first
    assert messages_after("79", "Order 79 of Ann Lee is cancelled.") == []
    (second,) = messages_after("ann@x.org", "ann@x.org has no address.")
    assert "has no address" in second and "ann" not in second and "cancelled" not in second


def test_a_report_loses_the_values_of_its_record(hub, systems, watch):
    running = ready(hub(FILE))
    systems["erp"].put("78", name="Ann Lee")
    until(lambda: systems["crm"].get("78"))
    report = dead_letters.report(clock.time(), running.config.flows[0], "78", "Ann Lee has paid too much.")
    running.pipeline.state.rows.put(state.DEAD_LETTERS + report["id"], report)
    (message,) = watch.look(alerts_of(running), 400, 50)
    assert message.details[0].endswith(": *** has paid too much.")


def test_a_part_of_an_encrypted_name_is_masked(hub, systems, watch):
    file = FILE.replace('name = "lww"', "name.pii = true") + "\npii = true"
    running = ready(hub(f'[hub]\npii_key = "{"k" * 43}="\n{file}'))
    systems["crm"].answer = lambda write: Result("rejected", "Ms LEE is blocked.")
    systems["erp"].put("78", name="Ann Lee")
    (message,) = watch.look(alerts_of(running), 400, 50)
    assert message.details[0].endswith(": Ms *** is blocked.")


def test_a_failure_loses_the_request_that_its_service_quotes(watch):
    error = 'erp.item: x answered 503 ({"error": "busy", "request": {"name": "Ann Lee"}}). It is down.'
    (message,) = watch.look([alerts.FAILING.alert(error, "erp")], 400, 50)
    assert message.details == ["erp.item: x answered 503 (busy). It is down."]


def test_a_cause_from_release_0_5_lasts_as_long_as_the_letters_of_its_flow(watch):
    watch.look([alerts.DEAD_LETTERS.alert("Dead letters: 1.", "erp", "erp.item")], 400)
    present = [alerts.DEAD_LETTERS.alert("Dead letters: 1.", "erp", "erp.item/event/abc")]
    assert watch.titles(present, 400) == ["[warning] erp: dead letters wait"]
    assert watch.titles([], 200) == ["[ended] erp: dead letters wait"]


def test_a_restore_is_sent_although_it_was_over_between_two_looks(hub, systems, watch):
    running = ready(hub(FILE))
    running.pipeline.state.rows.put(RESTORED, clock.time())
    assert watch.titles(alerts_of(running), 10) == ["[warning] hub: the hub's state is from an earlier copy"]


def test_webhooks_that_all_fail_are_an_alert_until_one_arrives(hub, systems):
    running = ready(hub(FILE))
    for _ in range(3):
        running.pipeline.stats.note_receipt("erp", 401, clock.time())
    clock.sleep(30)
    assert ["signature" in each.text for each in alerts_of(running)] == [True]
    running.pipeline.stats.note_receipt("erp", 200, clock.time())
    assert alerts_of(running) == []
    StoredNotes(running.pipeline.state, "erp").put(DISABLED_AT, clock.time())
    assert ["disabled" in each.text for each in alerts_of(running)] == [True]
    running.pipeline.stats.note_receipt("erp", 200, clock.time())
    assert alerts_of(running) == []
