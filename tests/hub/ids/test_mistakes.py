"""Mistakes in `ids`, `match` and `foreign_keys` are reported with their line and a remedy."""

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import parse
from crdtsync.hub.operations.check import check
from tests.hub.ids.databases import hub_file

FILE = """\
[entities.customer]
ids = "local"
match = "email"
fields = { name = "lww", email = "lww" }

[entities.order]
ids = "local"  # too
foreign_keys = { buyer = "customer" }
fields.buyer = { merge = "lww" }

[systems.erp]
type = "sqlite"
path = "erp.db"

[[flows]]
system = "erp"
entity = "customer"
direction = "in"
resource = "customers"
key = "id"

[[flows]]
system = "erp"
entity = "order"
direction = "in"
resource = "orders"
map = { buyer = "customer_id" }
"""


@pytest.mark.parametrize(
    ("old", "new", "line", "message"),
    [
        ('ids = "local"\nmatch', 'ids = "own"\nmatch', 2, "local"),
        ('ids = "local"\nmatch', 'ids = "shared"\nmatch', 3, 'Add ids = "local"'),
        ('match = "email"', 'match = "id"', 3, "differs between the databases"),
        ('key = "id"', 'map = { email = "contact.email" }', 3, "no plain column for 'email'"),
        ('buyer = "customer" }', 'buyer = "client" }', 8, "Name one of customer, order"),
        ('{ buyer = "customer" }', '{ payer = "customer" }', 8, "neither a field of order nor a column of its key"),
        ('{ merge = "lww" }', '{ type = "integer" }', 9, "Remove its `type`"),
        ('{ merge = "lww" }', '{ merge = "max" }', 9, "Use lww"),
        ('key = "id"', 'key = ["id", "site"]', 20, "the one column that the database generates"),
        ('"customer_id"', '"customer.id"', 27, "only in a plain column"),
        ('"customer_id" }', '"customer_id" }\nkey = "customer_id"', 28, 'Remove ids = "local" from order'),
        ('entity = "customer"', 'entity = "order"', 19, "only one table in erp"),
        ('entity = "customer"', 'entity = "order"', 24, "for which erp has no flow"),
        ('resource = "orders"', 'resource = "customers"', 19, "cannot hold another"),
    ],
)
def test_a_mistake_is_reported_with_its_line(tmp_path, old, new, line, message):
    assert old in FILE and parse(FILE, tmp_path / "hub.toml")
    with pytest.raises(ConfigError) as raised:
        parse(FILE.replace(old, new), tmp_path / "hub.toml")
    assert any(f"hub.toml:{line}:" in each and message in each for each in str(raised.value).splitlines())


def test_the_check_names_a_key_that_is_not_generated_and_a_column_that_cannot_hold_keys(office, till, tmp_path):
    office.create(*("customers", "orders"), id="BIGINT PRIMARY KEY")
    till.create("orders")
    copy = '[[flows]]\nsystem = "till"\nentity = "orders"\ndirection = "out"\nresource = "orders"\n'
    text = f"{hub_file(office, tables=['customers', 'orders'])}[systems.till]\n{till.settings}\n{copy}"
    (tmp_path / "hub.toml").write_text(text)
    findings = str(list(check(tmp_path / "hub.toml")))
    assert "the database does not generate customers.id" in findings
    assert "orders.customer gets keys of customers" in findings
    assert "orders.id gets keys" not in findings


def test_match_names_a_listed_field_if_the_flow_reads_no_others(tmp_path):
    text = FILE.replace('match = "email"', 'match = "mail"').replace('key = "id"', "all_columns = false")
    with pytest.raises(ConfigError, match=r"hub.toml:3: .*'mail', which is not a field"):
        parse(text, tmp_path / "hub.toml")
