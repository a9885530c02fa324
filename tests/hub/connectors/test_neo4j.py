"""The Neo4j connector.  The tests that need a server are long, and run against a substitute; see `servers/neo4j.py`."""

import ast
import socket
import ssl
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub import Unavailable, Write, parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connectors import neo4j
from crdtsync.hub.mapping.sameness import same
from crdtsync.testing.connectors import SinkContract
from tests.hub.contract import relayed  # noqa: F401
from tests.hub.servers.certificate import self_signed
from tests.hub.servers.neo4j import DATABASE, PASSWORD, USER, graph_server  # noqa: F401
from tests.system.integration.waiting import until

ENTITIES = """
[entities.item]
[entities.person]
foreign_keys = { bossId = "person" }
[entities.invoice]
fields = { buyer_id = { references = "person" }, payer_id = { references = "person" } }
[entities.line]
foreign_keys = { invoice_id = "invoice", item_id = "item" }
"""


def flow(entity, keys=""):
    return f'[[flows]]\nsystem = "graph"\nentity = "{entity}"\ndirection = "out"\n{keys}\n'


def system(url, settings=""):
    return f'[systems.graph]\ntype = "neo4j"\nurl = "{url}"\n{settings}\n'


def login(password=PASSWORD, database=DATABASE):
    return f'user = "{USER}"\npassword = "{password}"\ndatabase = "{database}"'


SHOP = (
    flow("item")
    + flow("person")
    + flow(
        "invoice",
        'relationships = { buyer_id = "FOR", payer_id = "FOR" }\nmap = { buyer_id = "buyer", payer_id = "payer" }',
    )
    + flow("line", 'resource = "HAS"\nkey = ["invoice_id", "item_id"]\nbetween = ["invoice_id", "item_id"]')
)


def connect(url, flows, settings=""):
    return closing(new_connector(parse(ENTITIES + system(url, settings) + flows), "graph"))


def write(connector, entity, key, deleted=False, **data):
    (chosen,) = (each for each in connector.flows if each.entity == entity)
    key_data = dict(zip(chosen.key_paths, key.split("/"), strict=True))
    (result,) = connector.write(chosen, [Write(key, key_data, data, data, deleted)])
    assert result.status == "ok", result.reason


def scanned(connector, entity):
    (chosen,) = (each for each in connector.flows if each.entity == entity)
    return [event.data for page in connector.scan(chosen, None) for event in page.events]


def test_it_uses_only_the_public_kit():
    for path in Path(neo4j.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                assert not any(alias.name.startswith("crdtsync") for alias in node.names), path
            elif isinstance(node, ast.ImportFrom) and not (node.module or "").startswith(neo4j.__name__):
                is_public = node.module == "crdtsync.hub" and {each.name for each in node.names} <= {
                    *crdtsync.hub.__all__
                }
                assert is_public or not (node.level or node.module.startswith("crdtsync")), path


BOLT_GREETING = bytes.fromhex("6060b017")
LOCAL = "bolt://127.0.0.1:7687"


@pytest.mark.parametrize(
    ("url", "flows", "message"),
    [
        ("neo4j://graph.example", flow("item"), "no verified TLS"),
        ("neo4j+ssc://graph.example", flow("item"), "no verified TLS"),
        ("http://127.0.0.1:7474", flow("item"), "must look like"),
        ("bolt://me:hunter22@127.0.0.1", flow("item"), "Move the credentials"),
        (LOCAL, flow("item").replace('"out"', '"in"'), "only be written"),
        (LOCAL, flow("item", r"resource = 'a\u0060) DELETE n //'"), "without a backslash"),
        (LOCAL, flow("person", r"relationships = { bossId = '\u0060' }"), "without a backslash"),
        (LOCAL, flow("item", 'map = { title = "a.b" }'), "cannot be nested"),
        (LOCAL, flow("item") + flow("person", 'resource = "item"'), "its own `resource`"),
        (LOCAL, flow("person", 'relationships = { boss = "X" }'), "names 'boss'"),
        (LOCAL, flow("item") + flow("line", 'between = ["invoice_id", "item_id"]'), "names 'invoice_id'"),
        (LOCAL, flow("person", 'between = ["bossId"]'), "takes two references"),
    ],
)
def test_a_mistake_in_the_file_is_refused(url, flows, message):
    with pytest.raises(ConfigError, match=message) as error:
        parse(ENTITIES + system(url) + flows)
    assert "hunter22" not in str(error.value)


def test_a_server_that_says_nothing_is_unavailable():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"bolt://127.0.0.1:{silent.getsockname()[1]}"
        with connect(url, flow("item"), "timeout = '50ms'") as graph, pytest.raises(Unavailable, match="`timeout`"):
            graph.check()


@pytest.mark.parametrize("is_trusted", [True, False])
def test_the_servers_certificate_is_verified(tmp_path, is_trusted):
    certificate, key = self_signed(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)

    def first_bytes(listener):
        with suppress(OSError), listener.accept()[0] as plain, context.wrap_socket(plain, server_side=True) as client:
            return client.recv(4)
        return b""

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        listener.settimeout(30)
        received, url = thread.submit(first_bytes, listener), f"bolt+s://127.0.0.1:{listener.getsockname()[1]}"
        with connect(url, flow("item"), f"ca_file = '{certificate}'" * is_trusted) as graph, pytest.raises(Unavailable):
            graph.check()
        assert received.result() == (BOLT_GREETING if is_trusted else b"")


def test_a_missing_authority_is_reported():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"bolt+s://127.0.0.1:{silent.getsockname()[1]}"
        with (
            connect(url, flow("item"), "ca_file = 'none.pem'") as graph,
            pytest.raises(Unavailable, match="No such file"),
        ):
            graph.check()


@pytest.fixture
def server(graph_server):  # noqa: F811
    graph_server.run("MATCH (n) DETACH DELETE n")
    return graph_server


@pytest.fixture
def shop(server):
    with connect(server.url, SHOP, login()) as connector:
        yield connector


def relationships(server):
    return sorted(server.run("MATCH (a)-[r]->(b) RETURN a._key, type(r), b._key"))


@pytest.mark.long
class TestGraph:
    def test_a_relationship_follows_its_reference_and_its_two_nodes(self, server, shop):
        write(shop, "person", "2", bossId=1)
        assert relationships(server) == [] and server.run("MATCH (n) RETURN n.id") == [("2",)]
        for _ in range(2):
            write(shop, "person", "1", bossId=None)
            write(shop, "person", "2", bossId=Decimal(1))
            assert relationships(server) == [("2", "BOSS", "1")]
        write(shop, "person", "1", deleted=True)
        assert relationships(server) == []
        write(shop, "person", "1", bossId=1)
        assert relationships(server) == [("1", "BOSS", "1"), ("2", "BOSS", "1")]
        write(shop, "person", "1", bossId=None)
        write(shop, "person", "2", bossId=3)
        assert relationships(server) == []

    def test_a_list_of_references_has_a_relationship_for_each(self, server, shop):
        write(shop, "person", "1")
        write(shop, "person", "9", bossId=[1, 2])
        write(shop, "person", "2")
        assert relationships(server) == [("9", "BOSS", "1"), ("9", "BOSS", "2")] and len(scanned(shop, "person")) == 3
        write(shop, "person", "9", bossId=[2, 3])
        assert relationships(server) == [("9", "BOSS", "2")] and len(scanned(shop, "person")) == 3
        write(shop, "person", "9", bossId=[])
        assert relationships(server) == [] and len(scanned(shop, "person")) == 3

    def test_a_scan_leaves_out_a_record_whose_relationship_was_removed(self, server, shop):
        for entity, key in (("item", "A"), ("person", "a"), ("line", "1/A")):
            write(shop, entity, key)
        write(shop, "invoice", "1", buyer="a")
        server.run("MATCH ()-[r]->() DELETE r")
        assert scanned(shop, "invoice") == scanned(shop, "line") == []
        write(shop, "invoice", "1", buyer="a")
        write(shop, "line", "1/A")
        assert relationships(server) == [("1", "FOR", "a"), ("1", "HAS", "A")]

    def test_references_of_one_type_and_what_people_have_added_are_kept_apart(self, server, shop):
        for key in "ab":
            write(shop, "person", key)
        write(shop, "invoice", "1", buyer="a", payer="a")
        server.run("MATCH (n:invoice), (p:person {id: 'a'}) CREATE (n)-[:FOR]->(p) SET n.note = 'mine'")
        write(shop, "invoice", "1", buyer="b", payer="a")
        assert relationships(server) == [("1", "FOR", "a"), ("1", "FOR", "a"), ("1", "FOR", "b")]
        assert scanned(shop, "invoice") == [{"id": "1", "buyer": "b", "payer": "a", "note": "mine"}]

    def test_a_record_between_two_others_is_a_relationship_while_both_exist(self, server, shop):
        write(shop, "line", "1/A", quantity=2)
        write(shop, "invoice", "1")
        assert relationships(server) == [] and len(scanned(shop, "line")) == 1
        write(shop, "item", "A")
        write(shop, "line", "1/A", quantity=3)
        query = "MATCH (:invoice)-[r:HAS]->(:item) RETURN r.quantity"
        assert server.run(query) == [(3,)] and len(scanned(shop, "line")) == 1
        write(shop, "invoice", "1", deleted=True)
        write(shop, "invoice", "1")
        assert server.run(query) == [(3,)]
        write(shop, "line", "1/A", deleted=True)
        assert relationships(server) == [] and scanned(shop, "line") == []

    def test_a_table_of_two_references_is_a_node_by_default(self, server):
        flows = flow("item") + flow("invoice") + flow("line", 'key = ["invoice_id", "item_id"]')
        with connect(server.url, flows, login()) as graph:
            for entity, key in (("item", "A"), ("line", "1/A"), ("invoice", "1")):
                write(graph, entity, key)
        assert relationships(server) == [("1/A", "INVOICE", "1"), ("1/A", "ITEM", "A")]

    def test_every_kind_of_value_is_read_back_as_the_same(self, shop):
        data = {
            "text": "é ` \\u0060 $x", "big": 2**70, "price": Decimal("0.99"), "exact": Decimal("1." + "1" * 30),
            "bytes": b"\0\xff", "day": date(2020, 1, 2), "time": time(1, 2, 3), "span": timedelta(1, 2, 3),
            "moment": datetime(2020, 1, 2, 3, tzinfo=timezone(timedelta(hours=2))), "uuid": uuid.uuid4(),
            "tags": ["a", "b"], "mixed": [1, "a", None], "json": {"a": [{"at": datetime(2020, 1, 2, tzinfo=UTC)}]},
            "nested": [[1], [2]], "gone": None, "a` = 1 //": True,
        }  # fmt: skip
        write(shop, "item", "A", gone=1)
        write(shop, "item", "A", **data)
        (found,) = scanned(shop, "item")
        assert [name for name, value in data.items() if not same(found.get(name), value)] == []
        assert found["price"] == 0.99 and "gone" not in found

    def test_names_from_the_file_stay_text(self, server):
        label, type = "a`) DETACH DELETE n //", "b`]->() //"
        keys = f"resource = '{label}'\nrelationships = {{ bossId = '{type}' }}"
        with connect(server.url, flow("person", keys), login()) as graph:
            write(graph, "person", "1", bossId=1)
            assert scanned(graph, "person") == [{"id": "1", "bossId": 1}]
        assert server.run("MATCH (n)-[r]->(n) RETURN labels(n), type(r)") == [([label], type)]

    def test_a_scan_pages_through_all_nodes_and_a_reserved_name_is_rejected_alone(self, shop):
        writes = [Write(str(key), {"id": str(key)}, {"_key" if key == 7 else "x": 1}, {}) for key in range(60)]
        results = shop.write(shop.flows[0], writes)
        assert [key for key, result in enumerate(results) if result.status != "ok"] == [7]
        assert sorted(int(record["id"]) for record in scanned(shop, "item")) == [*range(7), *range(8, 60)]

    @pytest.mark.parametrize(
        ("settings", "advice"), [(login(password="wrong one"), "`password`"), (login(database="none"), "`database`")]
    )
    def test_check_says_what_to_correct(self, server, settings, advice):
        with connect(server.url, flow("item"), settings) as graph, pytest.raises(Unavailable, match=advice):
            graph.check()

    def test_a_hub_links_what_arrives_at_once_and_restores_relationships_that_were_removed(self, server, hub):
        flows = SHOP.replace('"out"\n', '"out"\nverify_every = "200ms"\nbatch_size = 5\n')
        node = hub(ENTITIES + system(server.url, login()) + flows).node
        keys = [f"{number:02}" for number in range(20)]
        for key in keys:
            node.map(f"line:{key}/{key}").update({"quantity": 1})
            node.map(f"invoice:{key}").update({"buyer_id": key})
            node.map(f"item:{key}").update({"title": "Lamp"})
            node.map(f"person:{key}").update({"name": "Ada"})
        expected = [(key, type, key) for key in keys for type in ("FOR", "HAS")]
        until(lambda: relationships(server) == expected, 120)
        server.run("MATCH ({_key: '03'})-[r]->() DELETE r")
        until(lambda: relationships(server) == expected, 120)


def with_code(data, record):
    return data | {"code": "taken" if data["title"] == "taken" else None}


@pytest.fixture
def target(server, relayed):  # noqa: F811
    server.run("CREATE CONSTRAINT IF NOT EXISTS FOR (n:Product) REQUIRE n.code IS UNIQUE")
    server.run("CREATE (:Product {code: 'taken'})")

    def read():
        rows = server.run("MATCH (n:Product) WHERE n.id IS NOT NULL RETURN n.id, n.title, n.quantity")
        return {key: (title, quantity) for key, title, quantity in rows}

    toml = system(server.url, login()) + flow("item", f'resource = "Product"\ntransform = "{__name__}:with_code"')
    toml, outage = relayed(toml + "breaker_pause = 1\nbackoff_max = 1\n", server.port)
    return SimpleNamespace(toml=toml, read=read, outage=outage, refused=("taken", 1), takes_nulls=True)


@pytest.mark.long
class TestSink(SinkContract):
    pass
