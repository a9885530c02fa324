"""Mistakes in the guide's hub file, and the lines that are named for them."""

import re

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from tests.hub.orders.cycle import HUB_FILE

ENVIRONMENT = dict.fromkeys(re.findall(r"\$\{(\w+)\}", HUB_FILE), "secret")
SHIPMENT = '[entities.shipment]\nids = "local"\n'
NOTE = 'resource = "order_notes"\nforeign_keys = { order_id = "order" }\n'
LINES, CANCELLED, EACH = 'lines = "shipment_line"', "where = \"status == 'cancelled'\"", 'each = "order.lines"'
BUYERS = '[[flows]]\nsystem = ["woo", "shopify"]\nentity = "customer"\ndirection = "in"\neach = "order.customer"\n'
READS = 'entity = ["shipment", "shipment_line", "note"]\n'


@pytest.mark.parametrize(
    ("old", "new", "line", "message"),
    [
        ('match = "email"\n', "", 'entity = "customer"', 'Add match = "email"'),
        (NOTE, 'resource = "order_notes"\n', 'entity = "note"', 'Add foreign_keys = { order_id = "order" }'),
        (SHIPMENT, SHIPMENT + 'match = "id"\n', 'match = "id"', "is the id"),
        ('[entities.note]\nids = "local"\n', "[entities.note]\n", 'entity = "note"', 'Add ids = "local"'),
        ('foreign_keys = { customer_id = "customer" }\n', "", 'entity = "order"', "Name its entity in `foreign_keys`"),
        (LINES, "", 'entity = "shipment"', 'Add lines = "shipment_line"'),
        (LINES, 'lines = "parcel"', 'lines = "parcel"', "must name an entity"),
        (LINES, 'lines = "refund"', 'lines = "refund"', "must name shipment"),
        (', line_id = "order_line"', "", LINES, 'Add line_id = "order_line"'),
        (LINES, LINES + '\nmap = { order_id = "order_id", a = "b" }', "map = ", "have no 'b'"),
        (LINES, LINES + '\nmap = { carrier = "carrier" }', "map = ", "has to know the order"),
        (CANCELLED, "", 'entity = "order"', "Every order would be one of the cancellations"),
        (CANCELLED, 'where = "status == cancelled"', "where = ", "has no field `cancelled`"),
        (CANCELLED, CANCELLED + "\n" + LINES, LINES, 'resource = "shipments"'),
        (READS, READS + "backfill = false\n", 'entity = "shipment"', "Remove backfill = false"),
        (READS, READS + 'each = "lines"\n', 'each = "lines"', "Read a database's own table"),
        (BUYERS, "", 'entity = "order"', 'with each = "order.customer"'),
        (EACH, 'each = "order.lines["', "each = ", "not a JMESPath expression"),
        ('"in"\n' + EACH, '"both"\n' + EACH, EACH, 'Use direction = "in"'),
    ],
)
def test_a_mistake_is_reported_with_its_line(old, new, line, message):
    assert old in HUB_FILE
    text = HUB_FILE.replace(old, new)
    with pytest.raises(ConfigError) as raised:
        crdtsync.hub.parse(text, environment=ENVIRONMENT)
    found = re.search(rf"hub\.toml:(\d+): .*{re.escape(message)}", raised.value.message)
    assert found, raised.value.message
    assert text.splitlines()[int(found[1]) - 1].startswith(line)
