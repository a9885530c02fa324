"""A saga from its start to its compensation, with a key and values that could be taken for parts of a request."""

from datetime import datetime
from decimal import Decimal
from urllib.parse import quote

from crdtsync.hub.kit import jsontext
from crdtsync.hub.stages.sagas.bodies import canonical
from tests.hub.idleness import settle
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
    settle(site.hub)
    reason = site.reaches(KEY, "compensated")["reason"]

    quoted = quote(KEY, safe="")
    assert [path for _, path, *_ in services.payments.requests] == [
        f"/orders/{quoted}/charges",
        f"/refunds?order={quoted}",
    ]
    assert (services.payments.bodies(KEY)[0]["record"], services.payments.holds(KEY)) == (values, 0)
    assert "***" in reason
    assert "the token of shipping" not in reason + caplog.text


def test_equal_values_from_two_systems_make_the_same_body():
    shop = {"n": [Decimal(22), Decimal("0.125"), Decimal("-0")], "at": datetime.fromisoformat("2030-01-01T01:00+01:00")}
    database = {"at": datetime.fromisoformat("2030-01-01T00:00Z"), "n": list(map(Decimal, ("22.000", "0.1250", "0.0")))}
    expected = b'{"at":"2030-01-01T00:00:00Z","n":["22.00","0.125","0.00"]}'
    assert jsontext.dumps(canonical(shop)) == jsontext.dumps(canonical(database)) == expected
