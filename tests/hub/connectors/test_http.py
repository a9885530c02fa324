"""The HTTP connector: webhooks, CloudEvents, Dapr and polling."""

import itertools
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest.mock import patch
from urllib.parse import parse_qsl, urlsplit

import pytest
import urllib3
from cloudevents.core.bindings import http as binding
from cloudevents.core.v1.event import CloudEvent

from crdtsync.errors import ConfigError
from crdtsync.hub.connector import Request, Unavailable
from crdtsync.hub.connectors.standard_webhooks import sign
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.store import state
from crdtsync.hub.store.links.link import Link
from crdtsync.testing.connectors import NotApplicable, SinkContract, SourceContract, TwoWayContract
from tests.hub.connectors.messaging import (
    RETRY_SOON,
    Channel,
    assert_arrived,
    change,
    connect,  # noqa: F401
    exchange,
    flow,
    hub_file,
    only_webhooks,
    write,
)
from tests.hub.contract import ENTITY, SECONDS, cut, items
from tests.hub.helpers import ready
from tests.hub.servers import sample
from tests.hub.servers.relay import Relay
from tests.system.integration.waiting import until

# ruff: noqa: F811

SECRET = "whsec_c2VjcmV0IG9mIHRoZSB0ZXN0cyBvbmx5"
INBOUND = f'webhook_secret = "{SECRET}"\nwebhook_token = ["old-token", "token"]'
BEARER = {"authorization": "Bearer token"}
DAPR = {"dapr-api-token": "token"}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        url, headers = urlsplit(self.path), {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        request = Request(self.command, url.path, headers, body, dict(parse_qsl(url.query)))
        self.server.requests.append(request)
        status, value, headers = self.server.answer(request)
        body = json.dumps(value).encode()
        self.send_response(status)
        for name, text in {"content-length": len(body), **headers}.items():
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST

    def log_message(self, *_):
        pass


@pytest.fixture
def api():
    """A server that records `requests`, and responds with `answer(request)`: status, JSON value and headers."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests, server.answer = [], lambda request: (200, {}, {})
        server.relay = Relay(server.server_port)
        server.relay.start()
        server.settings = f'url = "http://127.0.0.1:{server.relay.port}/api"\n'
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.relay.kill()
        server.shutdown()


def text(settings, *flows):
    return hub_file("http", settings, *flows)


def post(connector, value, path="", headers=BEARER):
    body = value if isinstance(value, bytes) else json.dumps(value).encode()
    return connector.receive(Request("POST", path, headers, body))


def cloudevent(id, data, type="com.dapr.event.sent"):
    return {"specversion": "1.0", "id": id, "source": "shop", "type": type, "data": data}


@pytest.mark.parametrize("format", ["json", "cloudevents", "cloudevents-binary"])
def test_one_hub_receives_what_another_sends(api, connect, format):
    writes = exchange()
    sink = connect(text(f'{api.settings}signing_secret = "{SECRET}"', flow("out", "", f'format = "{format}"')))
    assert write(sink, *writes) == ["ok"] * 3
    source = connect(text(INBOUND, flow("in", "products")))
    assert_arrived([e for r in api.requests for e in post(source, r.body, "products", r.headers).events], writes)
    assert not any("set-cookie" in request.headers for request in api.requests)


@pytest.mark.parametrize("name", ["full", "thin"])
def test_a_standard_webhook_selects_its_flow_by_type(connect, name):
    body = sample(f"standard-webhooks/payload_{name}.json").read_bytes()
    source = connect(text(INBOUND, flow("in", "contact"), flow("in", "invoice")))
    (event,) = post(source, body, headers=sign(SECRET, "msg_1", body)).events
    assert (event.resource, event.id, event.type, event.time) == (
        "contact",
        "msg_1",
        "contact.created",
        1667507170.344522,
    )
    assert event.data == json.loads(body)["data"]


@pytest.mark.parametrize(
    "headers", [{}, {"authorization": "Bearer wröng"}, {"authorization": "Bearer "}, sign("other", "1", b'{"id": 1}')]
)
def test_a_request_that_is_not_authentic_is_refused(connect, headers):
    receipt = post(connect(text(INBOUND, flow("in"))), {"id": 1}, headers=headers)
    assert (receipt.status, receipt.events) == (401, [])


def test_unsigned_headers_cannot_turn_a_signed_record_into_a_deletion(connect):
    source, body, deleted = connect(text(INBOUND, flow("in"))), b'{"id": 1}', {"crdtsync-deleted": "true"}
    assert not post(source, body, headers=sign(SECRET, "1", body) | deleted).events[0].deleted
    assert post(source, body, headers=BEARER | deleted).events[0].deleted


def test_the_sender_learns_of_its_mistakes(connect):
    source = connect(text(INBOUND, flow("in", "products"), flow("in", "offers")))
    assert post(source, {"id": 1}, "prodcts").status == 404
    assert source.receive(Request("GET", "products", BEARER, b"")).status == 405
    for receipt in (post(source, b"{", "products"), post(source, b"", "products"), post(source, {"id": 1})):
        assert (receipt.status, receipt.body.decode()) == (400, receipt.events[0].error)
    mixed = post(source, [{"id": 1}, 2], "products")
    assert (mixed.status, [bool(event.error) for event in mixed.events]) == (200, [False, True])


def test_a_record_can_carry_its_time_and_a_deletion_mark(connect):
    source = connect(text(INBOUND, flow("in", "products", 'updated_field = "meta.at"\ndeleted_when = "archived"')))
    records = [{"id": 1, "meta": {"at": 1_700_000_000_500}, "archived": True}, {"id": 2, "meta": {"at": "soon"}}]
    first, second = post(source, records).events
    assert (first.resource, first.time, first.deleted) == ("products", 1_700_000_000.5, True)
    assert "not a time" in second.error


@pytest.mark.parametrize("encode", [binding.to_binary_event, binding.to_structured_event])
def test_events_of_the_cloudevents_library_are_read(connect, encode):
    attributes = {"id": "é 1", "source": "/shop", "type": "shop.product.deleted", "correlationid": '50% "x"'}
    message = encode(CloudEvent({**attributes, "specversion": "1.0", "datacontenttype": "application/json"}, {"id": 7}))
    headers = {name.lower(): value for name, value in message.headers.items()}
    (event,) = post(connect(text(INBOUND, flow("in", "shop.product"))), message.body, "", headers | BEARER).events
    assert (event.resource, event.id, event.correlation) == ("shop.product", "/shop é 1", '50% "x"')
    assert (event.data, event.deleted) == ({"id": 7}, True)


@pytest.mark.parametrize("format", ["cloudevents", "cloudevents-binary"])
def test_the_cloudevents_library_reads_what_is_sent(api, connect, format):
    write(connect(text(api.settings, flow("out", "", f'format = "{format}"'))), change('é "1"', "c 1", n=1))
    event = binding.from_http_event(binding.HTTPMessage(api.requests[0].headers, api.requests[0].body))
    assert (event.get_type(), event.get_subject()) == ("crdtsync.product.updated", 'é "1"')
    assert (event.get_data(), event.get_extension("correlationid")) == ({"id": 'é "1"', "n": 1}, "c 1")
    assert event.get_time().timestamp() == 1_700_000_000.25


def test_a_batch_of_cloudevents(connect):
    source = connect(text(INBOUND, flow("in", "a"), flow("in", "b")))
    headers = BEARER | {"content-type": "Application/CloudEvents-Batch+JSON; charset=utf-8"}
    batch = [cloudevent("1", {"id": 1}, "a.created"), cloudevent("2", {"id": 2}, "b.deleted"), {"id": "3"}]
    first, second, third = post(source, batch, "", headers).events
    assert [(e.resource, e.id, e.deleted) for e in (first, second)] == [("a", "shop 1", False), ("b", "shop 2", True)]
    assert "lacks the attribute" in third.error
    assert post(source, [], "", headers).status == 200


def test_dapr_subscribes_and_delivers(connect):
    source = connect(text('webhook_token = "token"\ndapr_pubsub = "bus"\ndapr_bulk = true', flow("in", "products")))
    assert source.receive(Request("GET", "dapr/subscribe", {}, b"")).status == 401
    (subscription,) = json.loads(source.receive(Request("GET", "dapr/subscribe", DAPR, b"")).body)
    path = subscription.pop("route").removeprefix("/hooks/outside/")
    assert subscription == {"pubsubname": "bus", "topic": "products", "bulkSubscribe": {"enabled": True}}
    single = post(source, cloudevent("1", {"id": 1}), path, DAPR)
    assert (json.loads(single.body), single.events[0].resource) == ({"status": "SUCCESS"}, "products")
    entries = [{"entryId": "a", "event": cloudevent("2", '{"id": 2}')}, {"entryId": "b", "event": cloudevent("3", 5)}]
    bulk = post(source, {"id": "x", "topic": "products", "entries": entries}, path, DAPR)
    assert json.loads(bulk.body) == {"statuses": [{"entryId": id, "status": "SUCCESS"} for id in "ab"]}
    assert (bulk.events[0].data, bool(bulk.events[1].error)) == ({"id": 2}, True)


def test_dapr_publishes(api, connect):
    sink = connect(text(f'{api.settings}dapr_pubsub = "bus"\ntoken = "sidecar"', flow("out", "products")))
    assert write(sink, change("a", n=1)) == ["ok"]
    (request,) = api.requests
    assert (request.path, request.headers["dapr-api-token"]) == ("/api/v1.0/publish/bus/products", "sidecar")
    assert request.headers["content-type"] == "application/cloudevents+json"
    api.answer = lambda _: (400, {"errorCode": "ERR_PUBSUB_NOT_FOUND"}, {})
    with pytest.raises(Unavailable, match="ERR_PUBSUB_NOT_FOUND"):
        write(sink, change("a", n=1))


def test_statuses_about_one_record(api, connect):
    api.answer = lambda request: (int(json.loads(request.body)["data"]["id"]), {}, {})
    writes = map(change, ["202", "400", "422", "409", "500"])
    assert write(connect(text(api.settings, flow("out"))), *writes) == ["ok", "rejected", "rejected", "retry", "retry"]


@pytest.mark.parametrize(("status", "pause"), [(301, 7), (401, 7), (404, 7), (410, 3600), (429, 7), (503, 7)])
def test_statuses_about_the_endpoint(api, connect, status, pause):
    api.answer = lambda _: (status, {}, {"retry-after": "7", "location": "/elsewhere"})
    with pytest.raises(Unavailable, match=f"answered {status}") as raised:
        write(connect(text(api.settings, flow("out"))), change("a"), change("b"))
    assert (raised.value.retry_after, len(api.requests)) == (pause, 1)


def paged(records, style):
    """Answers with pages of two records, selected by the query parameter `at`."""

    def answer(request):
        first = int(request.query.get("at", style == "page"))
        first = (first - 1) * 2 if style == "page" else first
        following = first + 2 if first + 2 < len(records) else None
        url = following and f"items?all=1&at={following}"
        link = {"link": f'<items>; rel="first", <{url}>; rel="next"'} if url and style == "header" else {}
        return 200, {"data": records[first : first + 2], "cursor": following, "links": {"next": url}}, link

    return answer


def polled(api, more=""):
    options = f'path = "items?all=1"\nrecords = "data"\npage_param = "at"\n{more}'
    return text(f'{api.settings}token = "api-token"', flow("in", "items", options))


@pytest.mark.parametrize(
    ("style", "options"),
    [
        ("header", ""),
        ("body", 'next = "links.next"'),
        ("cursor", 'paging = "cursor"\nnext = "cursor"'),
        ("page", 'paging = "page"'),
        ("offset", 'paging = "offset"'),
    ],
)
def test_a_scan_follows_the_pages_and_resumes(api, connect, style, options):
    records = [{"id": n} for n in range(5)]
    api.answer, source = paged(records, style), connect(polled(api, options))
    first = next(source.scan(source.flows[0], None))
    rest = [event for page in source.scan(source.flows[0], first.position) for event in page.events]
    assert [event.data for event in first.events + rest] == records
    seen = {(request.path, request.query["all"], request.headers.get("authorization")) for request in api.requests}
    assert seen == {("/api/items", "1", "Bearer api-token"), ("/api/items", "1", None)}  # to see what is public


@pytest.mark.parametrize(
    ("options", "is_verified"),
    [
        ('path = "items"', True),
        ('path = "items?per_page=50&page=1&sort=id"\npaging = "page"', True),
        ('path = "items?page=2"\npaging = "page"', False),
        ('path = "items?page=1"', False),
        ('path = "items?status=open"', False),
        ('path = "items?status=any"\ncomplete = true', True),
        ('path = "items"\ncomplete = false', False),
    ],
)
def test_a_listing_that_may_be_filtered_is_not_verified(api, connect, options, is_verified):
    source = connect(text(api.settings, flow("in", "items", options)))
    assert source.lists_records(source.flows[0]) is is_verified


@pytest.mark.parametrize("complete", [True, False])
def test_an_unlisted_record_is_deleted_only_if_the_listing_is_declared_complete(hub, api, complete):
    origin = PolledApi(api)
    origin.put("A", "Lamp", 1)
    origin.put("B", "Desk", 2)
    node = hub(ENTITY + origin.toml + "\nverify_every = 0.1\n" + "complete = true" * complete).node
    until(lambda: len(items(node)) == 2, SECONDS)
    del origin.records["B"]
    until(lambda: "B" not in items(node) or list(node.keys(state.OPEN_CONFLICTS)), SECONDS)
    assert list(items(node)) == (["A"] if complete else ["A", "B"])


def test_a_poll_overlaps_and_advances_only_at_its_end(api, connect):
    source = connect(polled(api, 'updated_field = "at"\nsince_param = "since"\noverlap = "1m"'))
    (start,) = source.poll(None)
    assert (list(start.position), api.requests) == (["items"], [])
    records = [{"id": 1, "at": "1970-01-01T02:00:00Z"}, {"id": 2, "at": 4000}, {"id": 3, "at": 3590}]
    api.answer = paged(records, "header")
    assert [page.position for page in source.poll({"items": 3600})] == [None, None, {"items": 7200}]
    assert api.requests[0].query["since"] == "1970-01-01T00:59:00Z"
    records.append({"id": 4, "at": "2999-01-01"})
    assert list(source.poll({"items": 7200}))[-1].position["items"] <= time.time()


@pytest.mark.parametrize(
    ("options", "response", "message"),
    [
        ("", (403, {}, {}), "answered 403"),
        ("", (200, {"items": []}, {}), "Set `records`"),
        ('paging = "page"', (200, {"data": [{"id": 1}]}, {}), "repeats its pages"),
        ("", (200, {"data": [{"id": 1}]}, {"link": "<again>; rel=next"}), "repeats its pages"),
    ],
)
def test_an_api_that_does_not_fit_is_reported(api, connect, options, response, message):
    api.answer, source = lambda _: response, connect(polled(api, options))
    with pytest.raises(Unavailable, match=message):
        list(source.scan(source.flows[0], None))


def test_a_link_to_another_origin_is_not_followed(api, connect):
    api.answer = lambda _: (200, {"data": []}, {"link": f"<http://127.0.0.1:{api.server_port}/>; rel=next"})
    source = connect(polled(api))
    with pytest.raises(Unavailable, match="Credentials are sent only"):
        list(source.scan(source.flows[0], None))
    assert len(api.requests) == 1


def test_check_reads_one_page_and_writes_nothing(api, connect):
    assert [problem.key for problem in connect(polled(api)).check()] == ["path"]
    assert [problem.warning for problem in connect(text(api.settings, flow("out"))).check()] == [True]
    assert [request.method for request in api.requests] == ["GET"]


@pytest.mark.parametrize(
    ("file", "message"),
    [
        (text("", flow("in")), "must be authenticated"),
        (text("", flow("out")), "Add `url`"),
        (text('url = "http://api.example"', flow("out")), "https://"),
        (text('webhook_secret = "whsec_!"', flow("in")), "base64"),
        (text('url = "https://api.example"\ntoken = "a\\nb"', flow("out")), "one line"),
        (text('url = "https://api.example"', flow("in", "a", 'path = "a"'), flow("in", "b")), "needs `path`"),
        (text(INBOUND, flow("in", "a", 'since_param = "since"')), "needs `updated_field`"),
    ],
)
def test_mistakes_in_the_file(connect, file, message):
    with pytest.raises(ConfigError, match=message):
        connect(file)


class TestWebhooksThroughTheHub(SourceContract, SinkContract):
    @pytest.fixture
    def origin(self):
        numbers = itertools.count()

        def send(key, body):
            body = (body or json.dumps(cloudevent(key, {"id": key}, "item.deleted"))).encode()
            headers = sign(SECRET, str(next(numbers)), body) | {"connection": "close"}
            status = urllib3.request("POST", origin.url, body=body, headers=headers).status
            assert status == (400 if key == "unreadable" else 200)

        origin = only_webhooks(Channel("http", INBOUND, "in", "items", send=send))
        origin.attach = lambda hub: setattr(origin, "url", f"http://{hub.address}/hooks/outside/items")
        return origin

    @pytest.fixture
    def target(self, api, connect):
        accepted, source = [], connect(text(INBOUND, flow("in")))

        def answer(request):
            if len(request.body) > 1 << 20:
                return 413, {}, {}
            accepted.append((request.body, request.headers))
            return 200, {}, {}

        api.answer = answer
        target = Channel(
            "http", f'{api.settings}signing_secret = "{SECRET}"', "out", "", receive=accepted.copy, relay=api.relay
        )
        target.decode = lambda body, headers: post(source, body, "", headers).events
        return target

    @pytest.mark.long
    def test_an_outage_and_a_tight_rate_limit_lose_nothing(self, hub, api, target):
        accept, numbers = api.answer, itertools.count()
        api.answer = lambda request: (429, {}, {}) if next(numbers) % 2 else accept(request)
        node = hub(ENTITY + target.toml.replace("250ms", "10ms")).node
        node.update_many({f"item:K{n}": {"title": "", "quantity": n} for n in range(30)})
        until(target.read, SECONDS)
        api.relay.kill()
        time.sleep(0.2)
        api.relay.start()
        until(lambda: len(target.read()) == 30, SECONDS)
        assert not list(node.keys("~hub/dead/"))

    def test_a_dapr_sidecar_finds_its_route(self, hub):
        system = '[systems.outside]\ntype = "http"\nwebhook_token = "token"\ndapr_pubsub = "bus"\n'
        running, headers = hub(ENTITY + system + flow("in", "new items", entity="item")), DAPR | {"connection": "close"}
        (subscription,) = urllib3.request("GET", f"http://{running.address}/dapr/subscribe", headers=headers).json()
        event = cloudevent("1", {"id": "A", "title": "Lamp", "quantity": 1})
        answer = urllib3.request(
            "POST", f"http://{running.address}{subscription['route']}", json=event, headers=headers
        )
        assert answer.json() == {"status": "SUCCESS"}
        until(lambda: items(running.node) == {"A": ("Lamp", 1)}, SECONDS)


class PolledApi:
    def __init__(self, api):
        options = 'path = "items"\nupdated_field = "at"\nsince_param = "since"\nsince_format = "seconds"\n'
        self.toml = f'[systems.outside]\ntype = "http"\npoll_interval = "50ms"\n{api.settings}'
        self.toml += flow("in", "items", f'{options}deleted_when = "gone"\n{RETRY_SOON}', "item")
        self.records, self.relay, api.answer = {}, api.relay, self.answer

    def answer(self, request):
        since = int(request.query.get("since", 0))
        return 200, [r for r in list(self.records.values()) if isinstance(r, str) or r["at"] >= since], {}

    def put(self, key, title, quantity):
        self.records[key] = {"id": key, "title": title, "quantity": quantity, "at": self.now()}

    def delete(self, key):
        self.records[key] = {"id": key, "gone": True, "at": self.now()}

    def empty(self, key):
        self.records[key] = {"id": key, "quantity": 3, "at": self.now()}

    def logged_out(self):
        return patch.object(self, "records", {})

    def now(self):
        return int(time.time())

    def put_unreadable(self):
        self.records["unreadable"] = "not an object"

    def outage(self):
        return cut(self.relay)


class TestPollingThroughTheHub(SourceContract):
    @pytest.fixture
    def origin(self, api):
        return PolledApi(api)

    def test_old_records_are_backfilled_and_an_outage_loses_nothing(self, hub, origin, api):
        origin.records["old"] = {"id": "old", "title": "Lamp", "quantity": 1, "at": 1000}
        node = hub(ENTITY + origin.toml).node
        until(lambda: items(node) == {"old": ("Lamp", 1)}, SECONDS)
        api.relay.kill()
        origin.put("new", "Desk", 2)
        time.sleep(0.2)
        api.relay.start()
        until(lambda: items(node) == {"old": ("Lamp", 1), "new": ("Desk", 2)}, SECONDS)


class WritableApi(PolledApi):
    """It is polled, and stores the records that the hub posts."""

    partial_writes = NotApplicable("Each change is one POST with the full record.")
    logged_out = NotApplicable("No answer to a POST says that a record is absent.")

    def __init__(self, api):
        super().__init__(api)
        self.toml = self.toml.replace('direction = "in"', 'direction = "both"')

    def answer(self, request):
        if request.method == "GET":
            return super().answer(request)
        message = json.loads(request.body)
        record = message["data"]
        if message["type"].endswith(".deleted"):
            self.delete(record["id"])
        else:
            self.put(record["id"], record["title"], record["quantity"])
        return 200, {}, {}

    def ignoring(self):
        return patch.object(self, "put", lambda key, _, quantity: PolledApi.put(self, key, "Kettle", quantity))

    def now(self):
        return time.time()

    def set_title(self, key, title):
        self.put(key, title, self.records[key]["quantity"])

    def read(self):
        return {key: (r["title"], r["quantity"]) for key, r in self.records.copy().items() if not r.get("gone")}


class TestBothWaysThroughTheHub(TwoWayContract):
    @pytest.fixture
    def two_way(self, api):
        return WritableApi(api)

    @pytest.mark.parametrize("is_dated", [True, pytest.param(False, marks=pytest.mark.long)])
    @pytest.mark.parametrize("expected", [{"A": ("Kettle", 2)}, {}], ids=["update", "deletion"])
    def test_a_poll_that_a_write_has_overtaken_does_not_undo_it(self, harness, two_way, is_dated, expected):
        """The answer to a POST has no version that would show the poll to be older."""
        if not is_dated:
            two_way.toml = two_way.toml.replace('updated_field = "at"\nsince_param = "since"\n', "")
        two_way.put("A", "Kettle", 1)
        harness.start(two_way)
        harness.wait_until_reading(two_way)
        is_read, is_confirmed = threading.Event(), threading.Event()

        def hold(method, page):
            if method == "poll" and page.events:
                is_read.set()
                is_confirmed.wait(SECONDS)

        harness.probe.loses_page = hold
        assert is_read.wait(SECONDS)
        if expected:
            harness.put(expected)
        else:
            harness.node.delete("item:A")
        harness.wait_for(two_way.read, expected, "The change was not written.")
        harness.wait(lambda: not link_of(harness.node, "A").intent, "The write was not confirmed.")
        polls = harness.probe.passes["poll"]
        stored = []  # after each page
        harness.probe.stops_after = lambda *_: stored.append(harness.items())
        is_confirmed.set()
        harness.wait(lambda: harness.probe.passes["poll"] > polls + 1, "No poll followed.")
        assert all(each == expected for each in stored), stored
        assert (two_way.read(), len(harness.probe.writes)) == (expected, 1)
        two_way.put("A", "Kettle", 1)
        harness.wait_for(harness.items, {"A": ("Kettle", 1)}, "A return to the old value was not taken for an edit.")


def test_a_verification_that_a_deletion_has_overtaken_does_not_undo_it(hub, api):
    """The API has no mark for deleted records, so no poll shows that the listing is out of date."""
    system, is_listed, is_confirmed = WritableApi(api), threading.Event(), threading.Event()
    system.put("A", "Kettle", 1)
    system.delete = system.records.pop
    running = ready(hub(ENTITY + system.toml + "\nverify_every = 0\n"))
    node = running.node

    def answer_slowly(request):
        response = system.answer(request)
        if request.method == "GET" and "since" not in request.query:
            is_listed.set()
            is_confirmed.wait(SECONDS)
        return response

    api.answer = answer_slowly
    until(lambda: status(running.pipeline.state)["flows"][0]["verification"], SECONDS)
    with ThreadPoolExecutor() as pool:
        verified = pool.submit(verify, running.pipeline.state, wait=SECONDS)
        assert is_listed.wait(SECONDS)
        node.delete("item:A")
        until(lambda: not link_of(node, "A").exists, SECONDS)
        is_confirmed.set()
        (report,) = verified.result()
    assert (items(node), system.read()) == ({}, {})
    assert (report["done"], report["repaired"], report["drift"]) == (True, 0, 0)


def link_of(node, key):
    (row,) = [row for row in node.items(state.entity_prefix("item") + "l/") if row.key.endswith(f"/{key}")]
    return Link.unpack(row.value)
