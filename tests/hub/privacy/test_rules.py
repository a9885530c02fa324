"""What counts as consent, who inherits a rule, and the mistakes in a file."""

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.rules.privacy.screen import grants
from tests.hub.helpers import flow, system
from tests.hub.privacy.shop import KEY

PURPOSE = 'purpose = "ads"'
EMAIL = "fields.email = { pii = true }\n"
CHILDREN = """
[entities.order]
foreign_keys = { person = "person", last_line = "line" }
[entities.line]
foreign_keys = { order = "order", product = "product" }
[entities.product]
"""


def parse(person='consent = "agreed"', crm=PURPOSE, *, erp="", way="out", region="", more=""):
    systems = system("erp", extra='region = "eu"') + system("crm", extra=region and f'region = "{region}"')
    flows = flow("erp", "in" if way == "out" else way, erp, "person") + flow("crm", way, crm, "person")
    return crdtsync.hub.parse(f"{KEY}{systems}{flows}[entities.person]\n{person}\n{more}")


def test_only_a_plain_yes_or_the_name_of_the_purpose_is_consent():
    yes = [True, 1, "1", "Yes", "TRUE", "y", ["ads"], "mail, ads", {"ads": True}, '["ads"]', '{"ads": 1}']
    no = [None, False, 0, 2, "", "no", "maybe", "no ads", [], ["mail"], [True], {"ads": "no"}, '{"ads": false}', "[ads"]
    assert [value for value in yes + no if grants(value, "ads")] == yes


def test_flows_into_the_same_system_inherit_the_purpose_also_through_a_cycle():
    others = "".join(flow(name, "out", entity=each) for name in ("crm", "erp") for each in ("order", "line", "product"))
    restricted = {each.name: each.restriction for each in parse(more=CHILDREN + others).flows if each.restriction}
    parents = {name: each.parents for name, each in restricted.items()}
    assert parents == {"crm.person": [], "crm.order": ["person"], "crm.line": ["order"]}


DERIVED = '[entities.total]\nkey = "id"\nsql = "select _key as id from person"\n'
NOTE = '[entities.note]\nforeign_keys.subject = { type_column = "kind" }\n'
MISTAKES = {
    "No entity of this flow has `consent`": {"person": ""},
    "the name of a field": {"person": "consent = true"},
    "has no field for 'ads'": {"person": 'consent = { mail = "agreed" }'},
    "is for a flow that writes": {"erp": PURPOSE},
    "which is encrypted": {"person": f'consent = "email"\n{EMAIL}'},
    "deleted in the only systems": {"way": "both", "erp": PURPOSE},
    "would change 'points' everywhere": {"way": "both", "person": 'consent = "agreed"\nfields.points = "sum"'},
    "person has none": {"person": "regions = { eu = true }", "crm": ""},
    "not a JMESPath expression": {"person": 'regions = { eu = "a ==" }', "crm": ""},
    "Add the `region` of crm": {"person": f"{EMAIL}regions = {{ eu = true }}", "crm": "pii = true"},
    "Add 'us' to `regions`": {"person": f"{EMAIL}regions = {{ eu = true }}", "crm": "pii = true", "region": "us"},
    "cleared in the only systems": {
        "person": f"{EMAIL}regions = {{ us = false }}", "crm": "pii = true", "region": "us", "way": "both",
    },
    "`placeholder` is for a text field": {"person": 'consent = "agreed"\nfields.name = { placeholder = "" }'},
    "Remove deletes = false": {"more": DERIVED + flow("crm", "out", "deletes = false", "total")},
    "Remove `schedule`": {"more": DERIVED + flow("crm", "out", 'schedule = "0 2 * * *"', "total")},
    "Give note its own `consent`": {"more": NOTE + flow("crm", "out", "", "note")},
    "crm.reply would deliver": {
        "more": f'{NOTE}[entities.reply]\nforeign_keys.note = "note"' + flow("crm", "out", "", "reply"),
    },
    "Give note its own `regions`": {
        "person": f"{EMAIL}regions = {{ us = false }}", "crm": "", "region": "us",
        "more": NOTE + EMAIL + 'fields.subject = "lww"\nfields.kind = "lww"' + flow("crm", "out", "pii = true", "note"),
    },
    "Give erp.total that purpose too": {"more": DERIVED + "".join(flow(s, "out", "", "total") for s in ("crm", "erp"))},
}  # fmt: skip


@pytest.mark.parametrize("message", MISTAKES)
def test_a_rule_that_cannot_work_is_refused_with_its_line(message):
    with pytest.raises(ConfigError, match=r"hub\.toml:\d+: ") as raised:
        parse(**MISTAKES[message])
    assert message in str(raised.value)


@pytest.mark.parametrize(("rule", "target"), [("consent = false", "crm"), ('consent = "ok"', "crm"), ("", "erp")])
def test_a_polymorphic_reference_needs_a_rule_only_for_a_restricted_system(rule, target):
    assert parse(more=NOTE + rule + flow(target, "out", "", "note"))


def test_a_shops_orders_follow_their_customer_and_its_accounts_are_not_deleted():
    text = f"""
        [systems.web]
        type = "woocommerce"
        url = "https://shop.example"
        key = "ck_test"
        key_secret = "cs_test"
        [systems.db]
        type = "sqlite"
        path = "shop.db"
        [shop]
        system = "web"
        database = "db"
        [entities.customer]
        consent = "agreed"
        {system("crm")}{flow("crm", "out", PURPOSE, "customer")}{flow("crm", "out", "", "order_line")}
    """
    restricted = [each.name for each in crdtsync.hub.parse(text).flows if each.restriction]
    assert restricted == ["crm.customer", "crm.order_line"]
    with pytest.raises(ConfigError, match="Deleting a customer in web"):
        crdtsync.hub.parse(text + flow("web", "out", f'resource = "customers"\n{PURPOSE}', "customer"))
