"""Mistakes in `[sagas.NAME]`."""

import base64

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import parse
from tests.hub.sagas.site import CHECKOUT, PAY, SAGA

FILE = f"""
[hub]
pii_key = "{base64.b64encode(bytes(32)).decode()}"
[systems]
erp = {{ type = "sqlite", path = "erp.db" }}
stock = {{ type = "http", url = "https://stock.example" }}
payments = {{ type = "http", url = "https://payments.example" }}
shipping = {{ type = "http", url = "https://shipping.example" }}
[entities.orders]
resource = "orders"
[[flows]]
system = "erp"
entity = "*"
direction = "in"
{CHECKOUT}"""
READS_STATES = '[[flows]]\nsystem = "erp"\nentity = "checkout"\ndirection = "both"\n'
REGIONS = 'resource = "orders"\nregions = { eu = true }\nfields = { email = { pii = true } }'


@pytest.mark.parametrize(
    ("old", "new", "line", "message"),
    [
        ('entity = "orders"', 'entity = "order"', 'entity = "order"', "must name one that the file defines: orders"),
        ("sagas.checkout", "sagas.orders", "[sagas.orders]", "An entity is named orders too"),
        ("== 'placed'", "= 'placed'", "where =", "not a JMESPath expression"),
        ("timeout =", 'cancel_when = "a = 1"\ntimeout =', "cancel_when =", "not a JMESPath expression"),
        (PAY, PAY + 'related = ["lines"]', "related =", "which is no entity"),
        (PAY, PAY + 'related = ["orders"]', "related =", "No foreign key connects"),
        ('"60s"', "0", "timeout =", "must be above 0"),
        ('system = "payments"', 'system = "erp" ', 'system = "erp" ', 'no system with type = "http"'),
        ('name = "pay"', 'name = "reserve" ', 'name = "reserve" ', "`name` of its own"),
        ('"POST charges"', '"charges"', 'call = "charges"', "must be POST, PUT, PATCH or DELETE with a path"),
        ("POST refunds", "POST refunds/{id}", "refunds/{id}", "cannot have the placeholder {id}"),
        ("POST refunds", "POST refunds?key={key}&api_key=s3", "api_key", "Move `api_key` to `query_keys`"),
        ('compensation = "POST', 'compensate = "POST', "compensate =", "Did you mean `compensation`?"),
        ('call = "POST charges"\n', "", '[[sagas.checkout.steps]]\nname = "pay"', "Add the missing key `call`"),
        (CHECKOUT, SAGA, "[sagas.checkout]", "Add the steps"),
        ('direction = "in"', 'direction = "in"\nbackfill = false', 'entity = "orders"', "backfill = false"),
        ('resource = "orders"', 'resource = "orders"\npartitions = 2', 'entity = "orders"', "has partitions"),
        (', url = "https://stock.example"', "", "[sagas.checkout]", "Add `url` to [systems.stock]"),
        (SAGA, READS_STATES + SAGA, 'direction = "both"', "Only the hub changes the saga checkout"),
    ],
    ids=lambda value: value[:20],
)
def test_a_mistake_is_named_with_its_line(old, new, line, message):
    text = FILE.replace(old, new)
    with pytest.raises(ConfigError) as refusal:
        parse(text)
    number = text[: text.index(line)].count("\n") + 1
    assert any(f"hub.toml:{number}: " in each and message in each for each in refusal.value.message.splitlines())


def test_no_step_gets_personal_fields_that_are_bound_to_regions():
    text = FILE.replace('resource = "orders"', REGIONS)
    assert [flow.name for flow in parse(text).flows_of("payments")] == ["payments.checkout.calls"]
    with pytest.raises(ConfigError, match="subject to `regions`"):
        parse(text.replace(PAY, PAY + "pii = true\n"))


@pytest.mark.parametrize(
    ("system", "options"),
    [
        ('type = "debezium", webhook_token = "0123456789abcdef"', ""),
        ('type = "kafka", bootstrap_servers = "127.0.0.1:1"', ""),
        ('type = "postgres", dsn = "postgresql://127.0.0.1:1/erp"', 'mode = "outbox"'),
    ],
    ids=["debezium", "kafka", "outbox"],
)
def test_a_source_that_reports_no_change_of_key_needs_fixed_keys(system, options):
    text = FILE.replace('type = "sqlite", path = "erp.db"', system).replace('"in"', f'"in"\n{options}')
    with pytest.raises(ConfigError, match="a changed key as a deletion and a creation"):
        parse(text)
    assert parse(text.replace("timeout =", "fixed_keys = true\ntimeout =")).sagas
