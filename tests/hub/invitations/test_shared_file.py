"""A site follows the office's file, and takes no code, path, variable or address from it."""

import cProfile

import msgspec
import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.config import added
from crdtsync.hub.config.sites import branch
from crdtsync.hub.config.sites.office import FLOWS_MAX, shared_part, with_sites
from crdtsync.hub.connectors import BUILT_IN, connector_class
from crdtsync.hub.operations.check import check
from crdtsync.hub.operations.description import describe
from crdtsync.hub.operations.status import status
from crdtsync.hub.runtime.reconfiguration import publish
from crdtsync.hub.spec import Addition
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import sites
from crdtsync.hub.store.sites import Site
from crdtsync.hub.store.state import CONFIG, ROW_BYTES_MAX, State
from tests.lengths import first_few

FILE = """
[hub]
listen = "127.0.0.1:7430"
failover_after = "9s"
[systems.erp]
type = "postgres"
dsn = "postgresql://boss@127.0.0.1/books"
password = "${ERP_PASSWORD}"
[systems.archive]
type = "files"
path = "exports"
[entities.order]
resource = "sales.orders"
fields.total = "max"
[entities.note]
resource = "notes"
[[flows]]
system = "erp"
entity = "*"
direction = "both"
all_columns = true
[[flows]]
system = "erp"
entity = "note"
direction = "in"
transform = "copy:copy"
[[flows]]
system = "archive"
entity = "order"
direction = "out"
resource = "exported.ndjson"
"""
LEEDS = Site("leeds", "joined", source="erp", type="sqlite", system="leeds")


def at_office(text=FILE, site=LEEDS):
    return with_sites(crdtsync.hub.parse(text, environment={"ERP_PASSWORD": "hunter22"}), [site], ["hq"])


def at_leeds(shared, path=None):
    given = {"systems": {"leeds": {"type": "sqlite", "path": "till.db", "nodes": ["leeds"]}}}
    return added.at_site(branch.own_file("leeds", given, path, {}), shared)


def test_the_site_has_the_offices_flows_for_it_and_none_of_its_settings():
    office = at_office()
    shared = shared_part(office)
    for word in ("hunter22", "ERP_PASSWORD", "boss", "127.0.0.1", "export", "copy:copy"):
        assert word.encode() not in msgspec.json.encode(shared)
    site = at_leeds(shared)
    assert [flow.resource for flow in site.flows_of("leeds")] == ["sales_orders"]
    assert site.flows_of("leeds") == office.flows_of("leeds")
    assert site.is_partial and site.hub.failover_after == 9
    for config in (office, site):
        assert [system.nodes for system in config.systems.values()] == [["hq"], ["hq"], ["leeds"]]


@pytest.mark.parametrize(
    ("keys", "value"),
    [
        (("hub", "listen"), "127.0.0.1:0"),
        (("hub", "pii_key_file"), "key"),
        (("systems", "erp", "type"), "tests.hub.fakes:Log"),
        (("systems", "leeds", "path"), "other.db"),
        (("systems", "leeds", "subset"), "name = '${HOME}'"),
        (("entities", "order", "schema"), "order.json"),
        (("entities", "order", "sql"), "SELECT 1"),
        (("entities", "order", "fields", "total"), "copy:copy"),
        (("entities", "order", "fields", "total", "merge"), "copy:copy"),
        (("flows", 0, "transform_out"), "copy:copy"),
        (("flows", 0, "map"), {"total": "${HOME:-x}"}),
        (("sagas",), {}),
    ],
)
def test_the_site_refuses_a_key_that_is_not_allowed(keys, value):
    shared = shared_part(at_office())
    table = shared.document
    for key in keys[:-1]:
        table = table[key]
    table[keys[-1]] = value
    with pytest.raises(ConfigError, match=f"`{'.'.join(map(str, keys))}`, which this node takes only from its own"):
        at_leeds(shared)


def test_additions_and_conditions_from_the_store_are_only_data():
    office = at_office(site=msgspec.structs.replace(LEEDS, where="name = '${ERP_PASSWORD}'"))
    assert "hunter22" not in office.systems["leeds"].subset
    with pytest.raises(ConfigError, match="takes only from its own"):
        added.extended(office, [Addition("erp", "new", "new", {"fields": {"a": {"merge": "copy:copy"}}})])


def test_a_site_runs_no_other_system():
    shared = shared_part(at_office())
    for nodes in ([], ["leeds"]):
        shared.document["systems"]["erp"]["nodes"] = nodes
        assert at_leeds(shared).systems["erp"].nodes == [branch.NO_NODE]


def test_code_comes_from_the_sites_own_file(tmp_path):
    shared, own = shared_part(at_office(FILE.replace('"max"', '"copy:copy"'))), tmp_path / "site.toml"
    with pytest.raises(ConfigError, match=r"does not share `entities\.order\.fields\.total\.merge`"):
        at_leeds(shared)
    own.write_text('entities.order.fields.total = "copy:copy"\nsystems.leeds.timeout = 3')
    site = at_leeds(shared, own)
    assert (site.entities["order"].fields["total"].merge, site.systems["leeds"].settings.timeout) == ("copy:copy", 3)
    own.write_text(FILE)
    with pytest.raises(ConfigError, match="can have only"):
        at_leeds(shared, own)


def test_the_office_cannot_drop_or_shadow_what_a_site_needs():
    for text in (FILE.replace("erp", "books"), FILE.replace("archive", "leeds")):
        with pytest.raises(ConfigError, match="--site leeds"):
            at_office(text)


@pytest.mark.parametrize("kind", first_few(BUILT_IN, 4))
def test_a_file_loads_without_the_variables_of_another_nodes_system(kind):
    fields = [each for each in msgspec.structs.fields(connector_class(kind).Settings) if each.name != "region"]
    text = f'[systems.far]\ntype = "{kind}"\n' + "".join(f'{each.encode_name} = "${{FAR}}"\n' for each in fields)
    assert list(crdtsync.hub.parse(text + 'nodes = ["far"]', environment={}).without_settings) == ["far"]
    with pytest.raises(ConfigError, match="FAR is empty or not set"):
        crdtsync.hub.parse(text, environment={})


def test_the_node_of_a_system_needs_its_variables(virtual_cluster, hub):
    text = '[systems.far]\ntype = "sqlite"\npath = "${FAR}"\nnodes = ["node1"]'
    near, far = virtual_cluster(2)
    assert hub(text, node=near, environment={}).roles == []
    with pytest.raises(ConfigError, match=r"hub\.toml:3: The environment variable FAR"):
        hub(text, node=far, environment={})


@pytest.mark.parametrize(("nodes", "level"), [(["c"], "warning"), (["a", "b"], "error")])
def test_an_unset_variable_fails_the_check_if_every_node_needs_it(tmp_path, nodes, level):
    text = '[systems.far]\ntype = "sqlite"\npath = "${FAR}"\nnodes = ["a", "b"]\n'
    (tmp_path / "hub.toml").write_text(f'{text}[systems.near]\ntype = "files"\npath = "."\nnodes = {nodes}')
    assert [row["level"] for row in check(tmp_path / "hub.toml", environment={}) if "FAR" in row["message"]] == [level]


def test_a_file_with_regions_has_no_sites():
    text = FILE.replace("[hub]", f'[hub]\npii_key = "{"A" * 43}="')
    with pytest.raises(ConfigError, match="would hold the data of all regions"):
        at_office(text.replace('resource = "notes"', 'resource = "notes"\nfields.body.pii = true\nregions.eu = true'))


def test_the_work_for_the_status_grows_with_the_number_of_sites():
    def calls_with(count):
        joined = [msgspec.structs.replace(LEEDS, name=f"s{n}", system=f"s{n}") for n in range(count)]
        with crdtsync.open(None) as node:
            publish(Pipeline(node, with_sites(at_office().as_loaded, joined, ["hq"])))
            status(State(node))
            with cProfile.Profile() as profile:
                status(State(node))
        return sum(each.callcount for each in profile.getstats())

    assert calls_with(100) < 5.2 * calls_with(20)


def test_the_description_holds_the_flows_of_many_sites(monkeypatch):
    tables = "".join(f'[entities.t{number}]\nresource = "t{number}"\n' for number in range(30))
    own = crdtsync.hub.parse(FILE + tables, environment={"ERP_PASSWORD": "hunter22"})
    with crdtsync.open(None) as node:
        store = State(node)
        for name in (f"site{number}" for number in range(35)):
            sites.save(store, msgspec.structs.replace(LEEDS, name=name, system=name))
        config = added.with_additions(own, store)
        publish(Pipeline(node, config))
        assert len(describe(store).flows) == len(config.flows) > 1100
        assert len(store.rows.packed("", [CONFIG])[0]) / len(config.flows) * FLOWS_MAX < ROW_BYTES_MAX
        monkeypatch.setattr("crdtsync.hub.config.sites.office.FLOWS_MAX", len(config.flows))
        with pytest.raises(ConfigError, match="Leave tables out"):
            added.with_additions(own, store, joining=LEEDS)
