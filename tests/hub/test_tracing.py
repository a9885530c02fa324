"""Traces from a source's event to its deliveries, as an OTLP collector receives them."""

import json
import os
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
import urllib3

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub import Event, Flow, Result, Write
from crdtsync.hub.config import tracing as settings
from crdtsync.hub.connectors import messages, sqs
from crdtsync.hub.connectors.httpclient import HttpClient
from crdtsync.hub.kit import codec
from crdtsync.hub.operations.letters import replay
from crdtsync.hub.stages.tracing import tracer
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from tests.hub.helpers import flow, ready, rows, system, until
from tests.hub.otlp import Collector, Server

pytestmark = pytest.mark.long

A, B, C = (letter * 32 for letter in "abc")
CALLER = "00f067aa0ba902b7"
TOKEN = "token-of-the-test-1234"
PIM = f'[systems.pim]\ntype = "http"\nwebhook_token = "{TOKEN}"' + flow("pim", "in")


def parent(trace, flags="01"):
    return f"00-{trace}-{CALLER}-{flags}"


@pytest.fixture(autouse=True)
def variables(monkeypatch):
    for name in [name for name in os.environ if name.startswith("OTEL_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "10")
    monkeypatch.setattr(tracer, "FLUSH_SECONDS", 60)


@pytest.fixture
def collector():
    with Collector() as server:
        yield server


@pytest.fixture
def partner():
    with Server() as server:
        yield server


def head(collector, extra="", fields=""):
    tracing = f'[hub.tracing]\nendpoint = "{collector.url}"\n{extra}' if collector else ""
    return f'[hub]\nlisten = "127.0.0.1:0"\n{tracing}\n[entities.item.fields]\n{fields}\n'


def to(partner, extra=""):
    return f'[systems.partner]\ntype = "http"\nurl = "{partner.url}"' + flow(
        "partner", "out", f"backoff = 0.01\n{extra}"
    )


def post(running, body, traceparent="", path="pim", **headers):
    headers |= {"authorization": f"Bearer {TOKEN}"} | ({"traceparent": traceparent} if traceparent else {})
    return urllib3.request("POST", f"http://{running.address}/hooks/{path}", json=body, headers=headers).status


def pause(running, name, paused=True):
    store = running.pipeline.state.rows
    store.put(state.PAUSED + name, {}) if paused else store.delete(state.PAUSED + name)
    if paused:
        workers = ("out/" + name, "inbox/" + name.partition(".")[0])
        until(lambda: any(running.workers().get(worker, {}).get("state") == "paused" for worker in workers))


def test_one_trace_reaches_every_target_across_restarts(collector, partner, hub, tmp_path):
    with closing(sqlite3.connect(tmp_path / "erp.db")) as db:
        db.execute("CREATE TABLE items (id TEXT PRIMARY KEY, title TEXT)")
    erp = '[systems.erp]\ntype = "sqlite"\npath = "erp.db"' + flow("erp", "out", 'resource = "items"')
    text = head(collector) + PIM + erp + to(partner)
    running = hub(text)
    pause(running, "pim.item")
    pause(running, "partner.item")
    more = {"tracestate": "shop=1,erp=a b", "x-correlation-id": "order-7"}
    assert post(running, {"id": "ada@example.com", "title": "Lovelace"}, parent(A), **more) == 200
    running.stop()  # the event is in the inbox
    assert [span.name for span in collector.spans()] == ["receive pim"]
    running = hub(text)
    pause(running, "pim.item", False)
    collector.wait("deliver erp")
    running.stop()  # the record waits for the partner
    pause(hub(text), "partner.item", False)
    (sent,) = collector.wait("deliver partner")

    assert {span.trace for span in collector.spans()} == {A}
    assert collector.spans("receive")[0].parent == CALLER
    assert collector.path_to(sent) == ["receive pim", "process pim", "deliver partner.item"]
    assert collector.path_to(*collector.spans("deliver erp"))[:-1] == collector.path_to(sent)[:-1]
    assert sent.attributes == {
        "crdtsync.system": "partner", "crdtsync.flow": "partner.item", "crdtsync.entity": "item",
        "crdtsync.correlation_id": "order-7", "crdtsync.attempt": 1, "crdtsync.outcome": "delivered",
    }  # fmt: skip
    assert (sent.resource["service.name"], sent.resource["service.instance.id"]) == ("crdtsync", running.node.name)
    (request,) = partner.requests
    assert (request.headers["traceparent"], request.headers["tracestate"]) == (f"00-{A}-{sent.id}-01", "shop=1,erp=a b")
    with closing(sqlite3.connect(tmp_path / "erp.db")) as db:
        assert db.execute("SELECT * FROM items").fetchall() == [("ada@example.com", "Lovelace")]
    exported = b"".join(request.body for request in collector.requests)
    assert not [secret for secret in (b"ada@", b"Lovelace", TOKEN.encode()) if secret in exported]


def test_a_trace_goes_on_through_the_node_that_merges(collector, crdtsync_cluster, hub, systems):
    nodes = list(crdtsync_cluster(2))
    both = system("erp", "Log", f'nodes = ["{nodes[0].name}"]') + system("shop", "Shop", f'nodes = ["{nodes[1].name}"]')
    hubs = [hub(head(collector) + both + flow("erp", "both") + flow("shop", "both"), node=node) for node in nodes]
    until(lambda: [running.roles for running in hubs] == [["erp"], ["shop"]])
    until(lambda: sum(ready(running).pipeline.merging for running in hubs) == 1)
    for source, target, trace in (("erp", "shop", A), ("shop", "erp", B)):
        systems[source].emit(Event("", {"id": trace, "x": 1}, traceparent=parent(trace)))
        (sent,) = collector.wait(f"deliver {target}")
        path = [f"process {source}", "merge item", f"deliver {target}.item"]
        until(lambda sent=sent, path=path: collector.path_to(sent) == path)
        assert sent.trace == trace
        assert len({span.resource["service.instance.id"] for span in collector.spans() if span.trace == trace}) == 2


@pytest.mark.parametrize("source", ["Log", "Shop"])  # settled records, and expanded ones
def test_coalesced_edits_and_batches_have_links(collector, hub, systems, source):
    text = head(collector) + system("erp", source) + system("cache") + flow("erp", "in") + flow("cache", "out")
    running = ready(hub(text))

    def edit(key, value, trace):
        systems["erp"].emit(Event("", {"id": key, "x": value}, traceparent=parent(trace)))
        until(lambda: running.node.get(f"item:{key}") == {"x": value})

    edit("K", 0, "d" * 32)
    collector.wait("deliver")  # so no later delivery links to it
    pause(running, "cache.item")
    for key, value, trace in (("K", 1, A), ("K", 2, B), ("L", 3, C)):
        edit(key, value, trace)
    running.stop()
    pause(hub(text), "cache.item", False)
    assert {span.trace: span.links for span in collector.wait("deliver", 3)[1:]} == {B: [A], C: []}
    (batch,) = collector.wait("batch")
    assert (sorted(batch.links), batch.attributes["crdtsync.batch.size"]) == ([B, C], 2)


def test_retries_a_dead_letter_and_its_replay_stay_in_the_trace(collector, partner, hub):
    partner.statuses += [503, 500, 422]
    running = hub(head(collector) + PIM + to(partner))
    post(running, {"id": "K"}, parent(A))
    collector.wait("deliver", 3)
    replay(running.pipeline.state, [letter["id"] for letter in rows(running, state.DEAD_LETTERS)])
    spans = collector.wait("deliver", 4)
    assert [(span.trace, span.failed, span.events, span.attributes.get("error.type")) for span in spans] == [
        (A, True, ["retry"], "Unavailable"), (A, True, ["retry"], "retry"), (A, True, ["dead_letter"], "rejected"),
        (A, False, [], None),
    ]  # fmt: skip
    assert [request.headers["traceparent"] for request in partner.requests] == [f"00-{A}-{s.id}-01" for s in spans]


def test_a_quarantined_event_fails_its_span_and_its_replay_continues(collector, partner, hub):
    running = hub(head(collector, fields='price = { type = "decimal" }') + PIM + to(partner))
    post(running, {"id": "K", "price": "priceless"}, parent(A))
    (span,) = collector.wait("process")
    assert (span.failed, span.events, span.attributes["crdtsync.outcome"]) == (True, ["quarantined"], "quarantined")
    running.stop()
    running = hub(head(collector) + PIM + to(partner))
    replay(running.pipeline.state, [letter["id"] for letter in rows(running, state.DEAD_LETTERS)])
    (sent,) = collector.wait("deliver")
    assert collector.path_to(sent)[:3] == ["receive pim", "process pim", "process pim"]
    assert not any(b"priceless" in request.body for request in collector.requests)


def test_a_conflict_is_an_event_of_the_merge(collector, hub, systems):
    running = ready(hub(head(collector, fields='x = { review_above = "10%" }') + system("erp") + flow("erp", "in")))
    systems["erp"].put("K", x=1)
    until(lambda: "item:K" in running.node)
    systems["erp"].put("K", x=100)
    assert [span.events for span in collector.wait("merge", 2)] == [[], ["conflict"]]


def test_sources_without_a_context_start_traces_and_backfills_do_not(collector, hub, systems):
    systems["erp"].put("OLD", x=1)
    running = hub(head(collector) + system("erp") + system("cache") + flow("erp", "both") + flow("cache", "out"))
    until(lambda: systems["cache"].get("OLD"))
    systems["erp"].put("K", x=1)
    collector.wait("deliver")
    running.node.map("item:K").update({"x": 2})
    first, *others = collector.wait("deliver", 3)
    until(lambda: running.pipeline.state.rows.get(state.POSITIONS + "erp/stream") == 3)  # the echo
    running.stop()
    assert collector.path_to(first) == ["process erp", "merge item", "deliver cache.item"]
    assert [collector.path_to(span)[:-1] for span in others] == [["merge item"]] * 2
    assert [span.name for span in collector.spans() if not span.parent] == ["process erp", "merge item"]


def test_an_erasure_is_traced(collector, partner, hub):
    running = hub(head(collector) + PIM + to(partner))
    post(running, {"id": "K"}, parent(A), **{"crdtsync-deleted": "erase"})
    assert collector.wait("deliver")[0].trace == A


def test_each_event_of_a_dapr_bulk_delivery_continues_its_own_trace(collector, partner, hub):
    dapr = PIM.replace("webhook_token", 'dapr_pubsub = "bus"\nwebhook_token') + 'resource = "items"\n'
    running = hub(head(collector) + dapr + to(partner, 'format = "cloudevents"'))
    common = {"specversion": "1.0", "source": "shop", "type": "item.updated"}
    entries = [
        {"entryId": trace, "event": {**common, "id": trace, "traceparent": parent(trace), "data": {"id": trace}}}
        for trace in (A, B)
    ]
    assert post(running, {"entries": entries}, parent(C), "pim/dapr/topics/items") == 200
    collector.wait("deliver", 2)
    assert [(span.trace, span.links) for span in collector.wait("receive", 2)] == [(A, [C]), (B, [C])]
    sent = [json.loads(request.body) for request in partner.requests]
    assert {event["subject"]: event["traceparent"][3:35] for event in sent} == {A: A, B: B}


@pytest.mark.parametrize("format", ["json", "cloudevents"])
def test_messages_carry_the_context_and_sqs_still_recognises_a_repeat(format):
    queue = Flow("sqs", "item", "out", "f", "items.fifo", options=sqs.SQS.Options(format=format))
    writes = [
        Write("K", {"id": "K"}, {}, {}, id="1", time=1, traceparent=parent(trace), tracestate="a=b c%")
        for trace in (A, B)
    ]
    (event,) = messages.decode("", *messages.encode(queue, writes[0], format))
    assert (event.traceparent, event.tracestate) == (parent(A), "a=b c%")
    first, second = (sqs._entry(queue, write)[0] for write in writes)
    assert first["MessageAttributes"]["traceparent"]["StringValue"] == parent(A)
    assert first["MessageDeduplicationId"] == second["MessageDeduplicationId"]


def test_any_request_of_the_shared_http_client_carries_the_context(collector, partner, hub, systems):
    def call(_):
        with closing(HttpClient()) as client:
            client.request("POST", partner.url, body=b"{}")
        return Result()

    systems["shop"].answer = call
    post(hub(head(collector) + PIM + system("shop") + flow("shop", "out")), {"id": "K"}, parent(A))
    (sent,) = collector.wait("deliver")
    assert partner.requests[0].headers["traceparent"] == f"00-{A}-{sent.id}-01"


@pytest.mark.parametrize(("ratio", "started"), [(0, False), (1, True)])
def test_sampling_follows_the_parent_and_else_the_ratio(collector, partner, hub, ratio, started):
    running = hub(head(collector, f"ratio = {ratio}") + PIM + to(partner))
    for number, traceparent in enumerate((parent(A), parent(B, "00"), "", "00-not-a-context"), 1):
        assert post(running, {"id": number}, traceparent) == 200
        until(lambda number=number: len(partner.requests) == number)
    running.stop()
    sent = [request.headers["traceparent"] for request in partner.requests]
    assert [header[3:35] for header in sent[:2]] == [A, B]
    assert [bool(int(header[-2:], 16) & 1) for header in sent] == [True, False, started, started]
    assert {span.trace for span in collector.spans()} == {A, *(header[3:35] for header in sent[2:] if started)}


@pytest.mark.parametrize(
    ("context", "expected"),
    [
        (f"{parent(A)} a=1, b@c=2", "a=1,b@c=2"),
        (f"01-{A}-{CALLER}-01-future", ""),
        (f"{parent(A)} a=1\r\nx-injected: 1", ""),
        (f"{parent(A)} " + ",".join(f"k{n}={'v' * 200}" for n in range(3)), ""),
        *((bad, None) for bad in ("", parent("0" * 32), parent(A.upper()), parent(A) + "-x", "ff" + parent(A)[2:])),
    ],
)
def test_only_valid_contexts_are_continued(context, expected):
    found = tracer.parse(context)
    assert (found and found.trace_state.to_header()) == expected


def test_a_collector_that_never_answers_holds_nothing_up(collector, partner, hub, monkeypatch, caplog):
    monkeypatch.setenv("OTEL_BSP_MAX_QUEUE_SIZE", "4")
    monkeypatch.setenv("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "2")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "600")
    monkeypatch.setattr(tracer, "FLUSH_SECONDS", 0.05)
    collector.answering.clear()
    running = hub(head(collector) + PIM + to(partner))
    post(running, {"id": "first"})
    collector.wait("")
    post(running, [{"id": number} for number in range(20)])
    until(lambda: len(partner.requests) == 21)
    running.stop()
    assert len(collector.spans()) <= 2
    assert "Queue full" in caplog.text


@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_the_standard_variables_configure_the_export(collector, hub, monkeypatch, protocol):
    with collector.over_grpc() as url:
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", url if protocol == "grpc" else collector.url)
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_PROTOCOL", protocol)
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "x-team=shop")
        monkeypatch.setenv("OTEL_SERVICE_NAME", "catalog-hub")
        monkeypatch.setenv("OTEL_TRACES_SAMPLER", "parentbased_always_off")
        running = hub(head(None) + "[hub.tracing]\n" + PIM)
        post(running, {"id": "K"})
        post(running, {"id": "L"}, parent(A))
        collector.wait("process")
        running.stop()
    assert {(span.trace, span.resource["service.name"]) for span in collector.spans()} == {(A, "catalog-hub")}
    if protocol != "grpc":
        assert {(each.path, each.headers["x-team"]) for each in collector.requests} == {("/v1/traces", "shop")}


@pytest.mark.parametrize(
    ("table", "environment", "expected"),
    [
        ('endpoint = "http://otel.invalid:4318"', {}, "hub.toml:1: `endpoint` is plain HTTP .* in \\[hub.tracing"),
        ("", {"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": "http://otel.invalid"}, "TRACES_ENDPOINT` is plain HTTP"),
        ('protocol = "grpc"\nendpoint = "otel.invalid:4317"', {"OTEL_EXPORTER_OTLP_INSECURE": "true"}, "plain HTTP"),
        ('endpoint = "https://me:secret@otel.invalid"', {}, "must not have credentials"),
        ("", {"OTEL_EXPORTER_OTLP_PROTOCOL": "http/json"}, "Use http/protobuf or grpc"),
        ("", {"OTEL_TRACES_EXPORTER": "zipkin"}, "exports only OTLP"),
        ("ratio = 10", {}, "hub.toml:2: `tracing.ratio`"),
    ],
)
def test_bad_settings_are_refused_with_their_place(monkeypatch, table, environment, expected):
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(ConfigError, match=expected):
        crdtsync.hub.parse(f"[hub.tracing]\n{table}")


def test_consent_to_plain_http_the_switch_and_a_missing_extra(monkeypatch):
    text = '[hub.tracing]\nendpoint = "http://otel.invalid/"\ninsecure = true'
    table = crdtsync.hub.parse(text).hub.tracing
    assert settings.destination(table).url == "http://otel.invalid/v1/traces"
    monkeypatch.setitem(settings.PROTOCOLS, "http/protobuf", ("a-package-that-is-absent", ""))
    with pytest.raises(ConfigError, match=r"crdtsync\[otel\]"):
        crdtsync.hub.parse(text)
    monkeypatch.setenv("OTEL_SDK_DISABLED", "true")
    assert settings.destination(table) is None


def test_without_tracing_nothing_is_stored_or_sent(collector, partner, hub):
    running = hub(head(collector) + PIM + to(partner))
    post(running, {"id": "K", "x": 1}, parent(A))
    collector.wait("deliver")
    running.stop()
    running = hub(head(None, fields='x = { type = "integer" }') + PIM + to(partner))
    post(running, [{"id": "K", "x": 2}, {"id": "BAD", "x": "two"}], parent(B))
    until(lambda: b'"x":2' in partner.requests[-1].body and rows(running, state.DEAD_LETTERS))
    assert "traceparent" not in partner.requests[-1].headers
    stored = codec.pack(rows(running, state.ROOT))
    assert A.encode() not in stored and B.encode() not in stored
    assert queues.pack_event(Event("", {}, traceparent=parent(B))) == queues.pack_event(Event("", {}))


def test_without_tracing_opentelemetry_is_not_imported(partner, tmp_path):
    program = (
        "import sys, crdtsync, crdtsync.hub as hub\n"
        "with crdtsync.open(sys.argv[1]) as node, hub.run(node, hub.parse(sys.argv[2])):\n"
        "    print([name for name in sys.modules if name.startswith('opentelemetry.')])"
    )
    command = [sys.executable, "-c", program, str(tmp_path / "node"), head(None) + PIM + to(partner)]
    environment = os.environ | {"OTEL_EXPORTER_OTLP_ENDPOINT": partner.url}
    assert subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout == "[]\n"
