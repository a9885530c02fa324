"""A saga from its start to its compensation, with a key and values that could be taken for parts of a request."""

from urllib.parse import quote

from tests.hub.clock import clock
from tests.hub.sagas.site import SAGA, step

KEY = "../a b?x=1&y={call}#\r\nHost: é"
NOTE = '{key} "}\r\n'


def test_a_records_text_stays_text_and_no_token_is_kept(site, services, caplog):
    services.shipping.refuses = lambda body: True
    pay = step("pay", "payments", "POST orders/{key}/charges", "POST refunds?order={key}")
    site.base = "[entities.orders]\n" + services.systems()
    site.start(SAGA + pay + step("ship", "shipping", "POST shipments"))
    # The service quotes the request in its refusal.
    values = {"status": "placed", "note": NOTE, "a": "the token of shipping"}
    site.node.map(f"orders:{KEY}").update(values)
    clock.sleep(1)
    reason = site.reaches(KEY, "compensated")["reason"]

    quoted = quote(KEY, safe="")
    assert [path for _, path, *_ in services.payments.requests] == [
        f"/orders/{quoted}/charges",
        f"/refunds?order={quoted}",
    ]
    assert (services.payments.bodies(KEY)[0]["record"], services.payments.holds(KEY)) == (values, 0)
    assert "***" in reason
    assert "the token of shipping" not in reason + caplog.text
