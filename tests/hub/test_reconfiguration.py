"""Changes of the hub file after the store has data."""

import base64
from decimal import Decimal

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub.runtime import merging, requests
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle

KEY = f'[hub]\npii_key = "{base64.b64encode(bytes(32)).decode()}"\n'
BOTH = flow("a", "both") + flow("b", "both")
RANKED = 'x = { merge = "rank", order = ["a", "b"] }'


class Site:
    """The systems a and b, and a hub that is started again with each new file."""

    def __init__(self, hub, systems):
        self.hub, self.systems, self.a, self.b, self.running = hub, systems, systems["a"], systems["b"], None

    def run(self, fields, flows):
        self.stop()
        self.running = ready(self.hub(f"{KEY}[entities.item.fields]\n{fields}\n{system('a')}{system('b')}{flows}"))
        return self.record()

    def stop(self):
        if self.running:
            self.running.stop()

    def record(self):
        settle(self.running)
        return self.running.node.get("item:K")


@pytest.fixture
def site(hub, systems):
    return Site(hub, systems)


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ('"max"', '"sum"', "from max to sum. Change it to lww first"),
        ('"union"', '"lww"', "from union"),
        ("{ pii = true }", '"lww"', "personal"),
    ],
)
def test_a_change_that_the_data_cannot_follow_is_refused(site, old, new, reason):
    site.run(f"x = {new}", flow("a", "in"))
    site.run(f"x = {old}", flow("a", "in"))  # without data it is fine
    site.a.put("K", x=1)
    site.record()
    with pytest.raises(ConfigError, match=rf"hub.toml:4: `x` has data, so it cannot .*{reason}"):
        site.run(f"x = {new}", flow("a", "in"))


def test_a_new_policy_applies_to_existing_records(site):
    site.a.put("K", x=1)
    site.b.put("K", x=2)
    assert site.run(RANKED, flow("a", "in") + flow("b", "in")) == {"x": 1}
    site.run('x = "max"', flow("a", "in") + flow("b", "in"))
    until(lambda: site.record() == {"x": 2})


def test_a_new_type_converts_the_values_and_is_no_edit(site):
    flows = flow("a", "in") + flow("b", "in")
    site.a.put("K", x="25.10", y=1)
    site.run('x = "lww"\ny = "lww"', flows)
    site.b.put("K", x="30.00")
    site.record()
    site.run('x = { type = "decimal" }\ny = "lww"', flows)
    site.a.put("K", y=2)
    assert site.record() == {"x": Decimal(30), "y": 2}


def test_a_field_that_becomes_personal_is_encrypted(site):
    site.a.put("K", x="ada")
    site.run('x = "lww"', flow("a", "in"))
    assert site.run("x = { pii = true }", flow("a", "in"))["x"].startswith("pii:")


@pytest.mark.parametrize("before", ['map = { y = "y" }', 'map = { x = "x", y = "y" }'])
def test_a_newly_mapped_column_does_not_override_edits(site, before):
    site.a.put("K", x="old", y=1)
    site.b.put("K", other="stale", y=1)
    site.run("", flow("a", "both", 'map = { x = "x", y = "y" }') + flow("b", "both", before))
    site.a.put("K", x="edited")
    site.record()
    site.stop()
    site.b.put("K", y=2)
    after = flow("a", "both", 'map = { x = "x", y = "y" }') + flow("b", "both", 'map = { x = "other", y = "y" }')
    assert site.run("", after) == {"x": "edited", "y": 2}
    assert site.b.get("K", "other") == "edited"


def test_a_sum_survives_a_flow_becoming_two_way_and_going_away(site):
    site.a.put("K", x=10)
    site.run('x = "sum"', flow("a", "both") + flow("b", "out"))
    assert site.run('x = "sum"', BOTH) == {"x": 10}
    site.b.put("K", x=15)
    site.record()
    site.run('x = "sum"', flow("a", "both"))
    site.a.put("K", x=16)
    assert site.record() == {"x": 16}


def test_a_system_that_no_longer_maps_a_field_no_longer_outranks_others(site):
    site.a.put("K", x=1, y=1)
    site.run(RANKED, flow("a", "both", 'map = { x = "x", y = "y" }') + flow("b", "both"))
    site.run(RANKED, flow("a", "both", 'map = { y = "y" }') + flow("b", "both"))
    site.b.put("K", x=2)
    assert site.record() == {"x": 2, "y": 1}


def test_a_flow_that_returns_is_backfilled(site):
    other = flow("a", "in", 'resource = "other"')
    site.a.put("K", "items", x=1)
    site.run("", other + flow("a", "in", 'resource = "items"'))
    site.run("", other)
    site.a.put("K", "items", x=2)
    site.record()
    assert site.run("", other + flow("a", "in", 'resource = "items"')) == {"x": 2}


def test_a_new_filter_removes_records_from_the_target(site):
    site.a.put("K", active=False)
    site.run("", flow("a", "in") + flow("b", "out"))
    assert site.b.get("K")
    site.run("", flow("a", "in") + flow("b", "out", 'where = "active"'))
    until(lambda: site.b.get("K") is None)


def test_erasing_reaches_the_links_of_former_flows(site):
    site.a.put("K", x="grace")  # no random id of hex digits can spell it
    site.run("", flow("a", "in", "dry_run = true"))
    site.run("", flow("a", "in"))
    requests.erase(site.running.pipeline, "item", "K")
    assert not [item.key for item in site.running.node.items("~hub/e/") if b"grace" in item.value]


def test_a_write_through_the_api_while_no_hub_runs_keeps_its_time(site):
    site.a.put("K", x=0, y=0)
    site.run("", flow("a", "both"))
    site.stop()
    site.running.node.map("item:K").update({"x": "older", "y": "only"})
    site.a.put("K", x="newer")
    assert site.run("", flow("a", "both")) == {"x": "newer", "y": "only"}


def test_a_deletion_that_does_not_pass_leaves_the_systems_edits(site):
    flows = flow("a", "both") + flow("b", "both", "deletes = false")
    site.a.put("K", x="old")
    site.run("", flows)
    site.b.put("K", x="new")
    site.record()
    site.b.delete("K")
    site.record()
    site.run("x = { priority = 1 }", flows)  # which merges every record again
    until(
        lambda: (
            site.running.pipeline.state.rows.get("~hub/policies/item") == merging._rules(site.running.pipeline, "item")
        )
    )
    assert (site.record(), site.b.get("K")) == ({"x": "new"}, None)
