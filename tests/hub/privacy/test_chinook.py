"""Chinook's customers in two PostgreSQL databases, with the lines of the guide in the file that `hub init` writes."""

import gzip

import pytest

from tests.hub.helpers import until
from tests.hub.privacy.shop import Shop, amended
from tests.hub.servers import sample
from tests.hub.whole_databases.copying import cases, databases  # noqa: F401

PATIENCE = 240
LINES = {
    "entities.customer": """consent = "newsletter"
        regions = { eu = true, us = "contains(['USA', 'Canada'], country)" }
        fields.email = { pii = true, placeholder = "{key}@withheld.invalid" }
        fields.phone = { pii = true }""",
    "entities.invoice": "fields.billing_address = { pii = true }",
    "flow": 'purpose = "marketing"',
    "flows": "pii = true\nlatency_max = 0",
}
ROWS = """
    SELECT customer_id, {email}, {phone}, invoice_id, {address}, invoice_line_id
    FROM customer FULL JOIN invoice USING (customer_id) FULL JOIN invoice_line USING (invoice_id) {where} ORDER BY 6"""
ALL = ROWS.format(email="email", phone="phone", address="billing_address", where="")
ALLOWED = ROWS.format(
    email="CASE WHEN country IN ('USA', 'Canada') THEN email ELSE customer_id || '@withheld.invalid' END",
    phone="CASE WHEN country IN ('USA', 'Canada') THEN phone END",
    address="CASE WHEN country IN ('USA', 'Canada') THEN billing_address END",
    where="WHERE newsletter",
)


@pytest.mark.timeout(900)
@cases("postgres postgres one way", "postgres postgres two ways")
def test_a_target_has_just_what_is_allowed(databases, hub, tmp_path, options, caplog):  # noqa: F811
    erp, crm = databases
    script = gzip.decompress(sample("chinook/postgresql.sql.gz").read_bytes()).decode("utf-8-sig")
    erp.run(script.partition("\\c chinook_serial;")[2], "ALTER TABLE customer ADD newsletter boolean")
    erp.run("UPDATE customer SET newsletter = customer_id % 3 > 0 WHERE customer_id < 50")
    site = Shop(hub, tmp_path, erp, crm).initialised([*options, "--tables", "customer,invoice,invoice_line,employee"])
    source, target = site.config({}).systems
    regions = {f"systems.{source}": 'region = "eu"', f"systems.{target}": 'region = "us"'}
    site.running = hub(amended(site.text, LINES | regions, target))
    site.store = site.running.pipeline.state
    try:
        until(lambda: crm.rows(ALL) == erp.run(ALLOWED), PATIENCE)
        until(lambda: crm.run("SELECT count(*) FROM pg_constraint WHERE contype = 'f'") == [(4,)], PATIENCE)
        before = erp.run(ALL)
        erp.run("UPDATE customer SET newsletter = customer_id % 2 = 0, country = replace(country, 'Canada', 'France')")
        until(lambda: crm.rows(ALL) == erp.run(ALLOWED), PATIENCE)
        assert site.repairs() == 0 and erp.run(ALL) == before
        assert "dead letter" not in caplog.text  # children went in the transaction of their parents
    finally:
        site.stop()
