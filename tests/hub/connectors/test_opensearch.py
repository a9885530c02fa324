"""The OpenSearch connector against a real server, and against a fake for what that server cannot be made to do."""

import base64
import datetime
import hmac
import itertools
import json
import ssl
import threading
import time
from contextlib import closing
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest
import urllib3

from crdtsync.devtools.ports import free_port
from crdtsync.errors import ConfigError
from crdtsync.hub import config
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Unavailable, Write
from crdtsync.hub.connectors.opensearch import indexes
from crdtsync.hub.operations import views
from crdtsync.hub.operations.check import check
from crdtsync.hub.operations.why import why
from crdtsync.testing.connectors import SinkContract
from tests.hub.contract import ENTITY, SECONDS
from tests.hub.servers.certificate import self_signed
from tests.hub.servers.postgres import execute
from tests.hub.servers.redis import redis_server  # noqa: F401
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

NUMBERS = itertools.count()


@pytest.fixture
def server(opensearch_server):
    return opensearch_server


@pytest.fixture
def index():
    return f"products-{next(NUMBERS)}"


def hub_file(url, index="products", flow="", system="", direction="out", type="opensearch"):
    return f"""
        [entities.product]
        [systems.search]
        type = "{type}"
        url = "{url}"
        {system}
        [[flows]]
        system = "search"
        entity = "product"
        direction = "{direction}"
        resource = "{index}"
        {flow}
    """


def connect(*arguments, **keywords):
    return closing(new_connector(config.parse(hub_file(*arguments, **keywords)), "search"))


def put(key, version=1, **data):
    return Write(key, {"id": key}, data, data, version=version, time=1.7e9)


def delete(key, version):
    return Write(key, {"id": key}, {}, {}, deleted=True, version=version, time=1.7e9)


def write(connector, *writes):
    return [result.status for result in connector.write(connector.flows[0], writes)]


def test_a_late_write_changes_nothing_and_an_equal_version_rewrites(server, index):
    key = 'a/b "é"\n'
    with connect(server.url, index) as search:
        assert write(search, put(key, 5, title="new"), put("b", 2**62, title="x")) == ["ok", "ok"]
        assert write(search, put(key, 4, title="old"), put("b", 2**62, name="x")) == ["ok", "ok"]
        assert write(search, delete(key, 3)) == ["ok"]
    assert server.documents(index) == {key: {"id": key, "title": "new"}, "b": {"id": "b", "name": "x"}}


def test_a_deletion_outlasts_the_servers_memory_of_it(server, index):
    server.request("PUT", index, {"settings": {"gc_deletes": "0s"}})
    with connect(server.url, index) as search:
        write(search, put("a", 1))
        assert write(search, delete("a", 3), delete("never indexed", 3)) == ["ok", "ok"]
    assert server.documents(index) == {}
    with connect(server.url, index) as search:
        assert write(search, put("a", 2), put("never indexed", 2)) == ["ok", "ok"]
        assert server.documents(index) == {}
        write(search, put("a", 4))
    assert server.documents(index) == {"a": {"id": "a"}}
    server.request("POST", "crdtsync-tombstones/_refresh")
    assert server.request("GET", "_count?q=_exists_:deleted_at")["count"] == 0
    assert server.request("GET", "crdtsync-tombstones/_count?q=_exists_:deleted_at")["count"] >= 2


def test_decimals_are_numbers_even_if_the_first_has_no_fraction(server, index):
    with connect(server.url, index) as search:
        write(search, put("a", price=Decimal("25"), day=datetime.date(2024, 2, 29), sizes=[{"cm": Decimal("1E+2")}]))
        write(search, put("b", price=Decimal("25.50")))
    assert server.documents(index)["a"] == {"id": "a", "price": 25, "day": "2024-02-29", "sizes": [{"cm": 100}]}
    found = server.request("POST", f"{index}/_search", {"query": {"range": {"price": {"gt": 25.2}}}})
    assert [hit["_id"] for hit in found["hits"]["hits"]] == ["b"]


def test_bad_records_are_rejected_alone(server, index):
    writes = [put("a", n=1), put("b", n="secret"), put("k" * 513), put("c", n=Decimal("NaN")), put("d", n=2)]
    with connect(server.url, index) as search:
        results = search.write(search.flows[0], writes)
        assert write(search, delete("k" * 513, 2)) == ["ok"]
    assert [result.status for result in results] == ["ok", "rejected", "rejected", "rejected", "ok"]
    assert "failed to parse field [n]" in results[1].reason
    assert server.documents(index).keys() == {"a", "d"}
    with connect(server.url, index, "pii = true") as search:
        assert search.write(search.flows[0], writes[1:2])[0].reason == "mapper_parsing_exception"


def test_a_request_that_the_server_finds_too_large_is_split(server, index):
    writes = [put(key, text=" " * size) for key, size in zip("abc", (600_000, 1_100_000, 600_000), strict=True)]
    with connect(server.url, index) as search:
        assert write(search, *writes) == ["ok", "rejected", "ok"]
    assert server.documents(index).keys() == {"a", "c"}


def test_a_blocked_index_is_unavailable_and_makes_no_dead_letters(server, index):
    server.request("PUT", index, {"settings": {"blocks.write": True}})
    with connect(server.url, index) as search, pytest.raises(Unavailable, match="lift the block"):
        write(search, put("a"))


def test_scan_returns_every_document_with_all_digits(server, index):
    exact = Decimal("12345678901234567.891")
    with connect(server.url, index) as search:
        assert list(search.scan(search.flows[0], None)) == []
        write(search, *[put(str(n), price=exact) for n in range(1100)])
        write(search, delete("0", 2))
        pages = list(search.scan(search.flows[0], None))
    assert {page.total for page in pages} == {1099} == {sum(len(page.events) for page in pages)}
    assert max(len(page.events) for page in pages) <= 1000
    found = {event.ref: event.data for page in pages for event in page.events}
    assert found == {str(n): {"id": str(n), "price": exact} for n in range(1, 1100)}


def test_check_reports_a_missing_index_and_missing_fields(server, index):
    with connect(server.url, index, 'map = { title = "name", price = "price" }') as search:
        (missing,) = search.check()
        assert missing.warning and "does not exist" in missing.message
        properties = {"id": {"type": "keyword"}, "name": {"type": "text"}}
        server.request("PUT", index, {"mappings": {"dynamic": "strict", "properties": properties}})
        assert [problem.message for problem in search.check()] == [
            f"The strict mapping of {index} lacks price. Add them."
        ]


@pytest.fixture
def target(server, index, relayed, monkeypatch):
    monkeypatch.setattr(indexes, "GRACE_SECONDS", 0)

    def read():
        return {key: (found["title"], found["quantity"]) for key, found in server.documents(index).items()}

    toml = hub_file(server.url, index, "breaker_pause = 1\nbackoff_max = 1\nbatch_size = 100")
    toml, outage = relayed(toml.replace("[entities.product]", "").replace('"product"', '"item"'), server.port)
    return SimpleNamespace(
        toml=toml,
        read=read,
        outage=outage,
        refused=("x", 2**70),
        takes_nulls=True,
        lose_data=lambda: server.request("DELETE", index),
    )


class TestSink(SinkContract):
    pass


def first_block(page, language):
    text = (Path(__file__).parents[3] / "docs" / page).read_text()
    return text.partition(f"```{language}\n")[2].partition("```")[0]


def test_the_first_hub_of_the_docs(hub, server, postgres_dsn, redis_server, tmp_path, monkeypatch):  # noqa: F811
    """An UPDATE reaches cache and index, and a shop's webhook reaches the table without an echo."""
    text = first_block("guide/hub.md", "toml")
    addresses = {"127.0.0.1:7430": "127.0.0.1:0", "redis://127.0.0.1:6379": redis_server.url}
    for address, ours in (addresses | {"http://127.0.0.1:9200": server.url}).items():
        assert address in text
        text = text.replace(address, ours)
    for statement in first_block("reference/connectors/postgres.md", "sql").splitlines():
        execute(postgres_dsn, statement)
    execute(postgres_dsn, "ALTER SYSTEM RESET ALL")  # other tests share the server, and reload its settings
    execute(postgres_dsn, "INSERT INTO products VALUES ('A-1', 'Kettle', 25)")
    monkeypatch.setenv("ERP_DSN", postgres_dsn.replace("postgres@", "crdtsync@"))
    monkeypatch.setenv("WOO_WEBHOOK_SECRET", "shop secret")
    (tmp_path / "hub.toml").write_text(text)
    passed = [row["system"] for row in check(tmp_path / "hub.toml") if "passed its checks" in row["message"]]
    assert passed == ["erp", "woo", "cache", "search"]
    running = hub(text)

    def arrives(title, price):
        cached, indexed = ({"id": "A-1", "title": title, "price": form} for form in (price, float(price)))
        until(lambda: json.loads(redis_server.client.get("product:A-1") or "{}") == cached, SECONDS)
        until(lambda: server.documents("products") == {"A-1": indexed}, SECONDS)

    def rows():
        return execute(postgres_dsn, "SELECT name, list_price::text FROM products")

    arrives("Kettle", "25.00")
    execute(postgres_dsn, "UPDATE products SET list_price = 27")
    arrives("Kettle", "27.00")

    execute(postgres_dsn, """
        CREATE TABLE updates (name text);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
        AS $$ BEGIN INSERT INTO updates VALUES (NEW.name); RETURN NULL; END $$;
        CREATE TRIGGER note AFTER UPDATE ON products FOR EACH ROW EXECUTE FUNCTION note()
    """)  # fmt: skip
    product = {"id": 18, "type": "simple", "status": "publish", "sku": "A-1", "name": "Red kettle"}
    modified = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
    body = json.dumps(product | {"regular_price": "1", "date_modified_gmt": modified}).encode()
    signature = base64.b64encode(hmac.digest(b"shop secret", body, "sha256")).decode()
    headers = {"x-wc-webhook-topic": "product.updated", "x-wc-webhook-signature": signature}
    with urllib3.PoolManager() as shop:
        assert shop.request("POST", f"http://{running.address}/hooks/woo", body=body, headers=headers).status == 200
    until(lambda: rows() == [("Red kettle", "27.00")], SECONDS)  # the ERP's price outranks the shop's
    arrives("Red kettle", "27.00")

    # The log is read in order, so once this edit has arrived the hub has also read its own write.
    execute(postgres_dsn, "UPDATE products SET list_price = 28")
    arrives("Red kettle", "28.00")
    assert execute(postgres_dsn, "SELECT count(*) FROM updates") == [(2,)]  # the hub's, and this one
    title, _ = why(running.pipeline.state, "product:A-1")["fields"]
    assert (title["source"], [other["value"] for other in title["others"]]) == ("woo", ["Kettle"])
    assert not list(views.dead_letters(running.pipeline.state))


@pytest.mark.long  # a restart takes 15 s on an idle machine, and twice that on a busy one
def test_a_kill_of_the_server_loses_nothing_and_revives_nothing(hub, server, index, target):
    running = hub(ENTITY + target.toml)
    node = running.node
    node.map("item:gone").update({"title": "x", "quantity": 0})
    until(target.read, SECONDS)
    node.delete("item:gone")
    until(lambda: not target.read(), SECONDS)
    node.update_many({f"item:{n}": {"title": "x", "quantity": n} for n in range(3000)})
    until(target.read, SECONDS)
    with connect(server.url, index) as search, closing(search.scan(search.flows[0], None)) as pages:
        next(pages)
        server.kill()  # the unfinished scan is then closed without an error
    node.delete("item:0")
    node.map("item:1")["title"] = "changed"
    server.start()
    expected = {str(n): ("changed" if n == 1 else "x", n) for n in range(1, 3000)}
    until(lambda: target.read() == expected, 120)
    assert not list(node.keys("~hub/dead/"))
    with connect(server.url, index) as search:
        assert write(search, put("gone", 1, title="late", quantity=0)) == ["ok"]
    assert target.read() == expected


class Fake(BaseHTTPRequestHandler):
    """Records requests, and answers with the server's `status`, and with `outcomes[id]` for a document."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        self.server.requests.append((self.path, self.headers["authorization"], body))
        ids = [json.loads(line)["index"]["_id"] for line in body.splitlines()[::2]] if "_bulk" in self.path else []
        items = [{"index": self.server.outcomes.get(id, {"status": 201})} for id in ids]
        answer = json.dumps({"docs": [], "items": items}).encode()
        self.send_response(self.server.status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", len(answer))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_):
        pass


@pytest.fixture
def fake(tmp_path):
    certificate, key = self_signed(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with HTTPServer(("127.0.0.1", 0), Fake) as fake:
        fake.socket = context.wrap_socket(fake.socket, server_side=True)
        fake.url, fake.trust = f"https://127.0.0.1:{fake.server_port}/proxy", f'ca_file = "{certificate}"\n'
        fake.requests, fake.status, fake.outcomes = [], 200, {}
        threading.Thread(target=fake.serve_forever, args=(0.01,)).start()
        yield fake
        fake.shutdown()


@pytest.mark.parametrize(
    ("credentials", "header"),
    [
        ('user = "hub"\npassword = "p:é"', "Basic " + base64.b64encode("hub:p:é".encode()).decode()),
        ('api_key = "a2V5"', "ApiKey a2V5"),
    ],
)
def test_credentials_are_sent_only_to_a_trusted_server(fake, credentials, header):
    with connect(fake.url, system=credentials) as search, pytest.raises(Unavailable, match="CERTIFICATE_VERIFY"):
        write(search, put("a"))
    assert fake.requests == []
    with connect(fake.url, system=fake.trust + credentials, type="elasticsearch") as search:
        assert write(search, put("a")) == ["ok"]
    assert {(path.split("/")[1], sent) for path, sent, _ in fake.requests} == {("proxy", header)}


def test_only_the_throttled_item_is_retried(fake):
    fake.outcomes["b"] = {"status": 429, "error": {"type": "rejected_execution_exception", "reason": "queue is full"}}
    with connect(fake.url, system=fake.trust) as search:
        assert write(search, put("a"), put("b"), put("c")) == ["ok", "retry", "ok"]


@pytest.mark.parametrize(("status", "message"), [(401, "Check `user`"), (429, "HTTP 429"), (503, "HTTP 503")])
def test_a_refused_request_is_unavailable_and_not_repeated(fake, status, message):
    fake.status = status
    with connect(fake.url, system=fake.trust) as search, pytest.raises(Unavailable, match=message):
        write(search, put("a"))
    assert len(fake.requests) == 1


def test_documents_and_single_requests_stay_out_of_the_log(fake, caplog):
    caplog.set_level("DEBUG", "opensearch")
    with connect(fake.url, system=fake.trust) as search:
        assert write(search, put("a", email="ada@example.org")) == ["ok"]
        fake.status = 503
        with pytest.raises(Unavailable):
            write(search, put("a", email="ada@example.org"))
    assert not [record for record in caplog.records if record.name.startswith("opensearch")]


def test_requests_are_bounded(fake):
    with connect(fake.url, system=fake.trust + "request_bytes_max = 2000") as search:
        results = write(search, put("large", text="x" * 2000), *[put(str(n), text="x" * 500) for n in range(10)])
    assert results == ["rejected"] + ["ok"] * 10
    bodies = [body for path, _, body in fake.requests if "_bulk" in path]
    assert sum(body.count(b"\n") for body in bodies) == 20
    assert max(map(len, bodies)) <= 2000


def test_a_server_that_is_down_is_unavailable():
    with connect(f"http://127.0.0.1:{free_port()}") as search, pytest.raises(Unavailable, match="the server runs"):
        search.check()


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"url": "http://search.example"}, "plain HTTP"),
        ({"url": "https://hub:secret@search.example"}, "Move the credentials"),
        ({"system": 'user = "hub"'}, "Set either"),
        ({"index": "Products"}, "in lower case"),
        ({"index": "a,b"}, "one index"),
        ({"flow": "creates = false"}, "always creates"),
        ({"direction": "both"}, "cannot be a source"),
    ],
)
def test_mistakes_in_the_file_are_explained(keys, message):
    with pytest.raises(ConfigError, match=message):
        config.parse(hub_file(**{"url": "http://127.0.0.1:9200", **keys}))
