"""The SQS connector against moto."""

import itertools
import json

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub.connector import Unavailable
from crdtsync.testing.connectors import SinkContract, SourceContract
from tests.hub.connectors.messaging import (
    Channel,
    assert_arrived,
    assert_outage_loses_nothing,
    change,
    connect,  # noqa: F401
    deletion_headers,
    exchange,
    flow,
    hub_file,
    read,
    write,
)
from tests.hub.servers.sqs import sqs  # noqa: F401

pytestmark = pytest.mark.long

# ruff: noqa: F811

ClientError = pytest.importorskip("botocore.exceptions").ClientError


def text(server, *flows):
    return hub_file("sqs", server.settings, *flows)


@pytest.mark.parametrize(("format", "fifo"), [("json", True), ("cloudevents", False)])
def test_one_hub_consumes_what_another_produces(sqs, connect, format, fifo):
    queue, writes = sqs.queue(fifo), [*exchange(), *(change(str(n), "c", n=n) for n in range(9))]
    assert write(connect(text(sqs, flow("out", queue, f'format = "{format}"'))), *writes) == ["ok"] * 12
    assert_arrived(read(connect(text(sqs, flow("in", sqs.url(queue)))).stream(None), 12)[0], writes)


def test_a_message_is_deleted_only_after_its_yield(sqs, connect):
    queue = sqs.queue()
    sqs.send(queue, "not JSON")
    pages = connect(text(sqs, flow("in", queue))).stream(None)
    (event,), _ = read(pages, 1)
    assert (event.data, bool(event.id), sqs.count(queue)) == ({"body": "not JSON"}, True, 1)
    next(pages)
    assert sqs.count(queue) == 0


def test_a_fifo_queue_keeps_its_order_and_drops_a_repeated_write(sqs, connect):
    queue = sqs.queue(fifo=True)
    sink, first = connect(text(sqs, flow("out", queue))), change("a", n=1)
    assert [write(sink, each) for each in (first, first, change("a", n=2), change("a", n=1))] == [["ok"]] * 4
    assert [json.loads(message["Body"])["n"] for message in sqs.take(queue)] == [1, 2, 1]
    entries = [
        {"Id": n, "MessageBody": f'{{"id": "a", "n": {n}}}', "MessageGroupId": "a", "MessageDeduplicationId": n}
        for n in "123"
    ]
    sqs.client.send_message_batch(QueueUrl=sqs.url(queue), Entries=entries)
    events, _ = read(connect(text(sqs, flow("in", queue))).stream(None), 3)
    assert [event.data["n"] for event in events] == [1, 2, 3]
    assert events[0].version < events[1].version < events[2].version


def test_large_messages_are_split_over_requests_or_rejected(sqs, connect):
    queue = sqs.queue()
    sizes = [200_000] * 6 + [1_100_000, 1]
    statuses = write(connect(text(sqs, flow("out", queue))), *(change(str(n), a="x" * s) for n, s in enumerate(sizes)))
    assert (statuses, sqs.count(queue)) == (["ok"] * 6 + ["rejected", "ok"], 7)


def test_a_batch_can_fail_in_part(sqs, connect):
    sink = connect(text(sqs, flow("out", sqs.queue())))

    def fail_some(parsed, **_):  # moto never reports a fault of the service
        parsed["Successful"] = [item for item in parsed["Successful"] if item["Id"] == "1"]
        parsed["Failed"] = [
            {"Id": "2", "SenderFault": True, "Code": "InvalidMessageContents"},
            {"Id": "0", "SenderFault": False, "Code": "InternalError"},
        ]

    sink.client.meta.events.register("after-call.sqs.SendMessageBatch", fail_some)
    assert write(sink, *map(change, "abcd")) == ["retry", "ok", "rejected", "retry"]


def test_a_queue_that_refuses_the_hub_does_not_send_back_the_messages_of_another(sqs, connect):
    good, bad = sorted([sqs.queue(), sqs.queue()])
    sqs.send(good, '{"id": 1}')
    source = connect(text(sqs, flow("in", good), flow("in", bad)))

    def refuse(params, **_):  # moto has no permissions
        if params["QueueUrl"].endswith(bad):
            raise ClientError({"Error": {"Code": "AccessDenied"}}, "ReceiveMessage")

    source.client.meta.events.register("provide-client-params.sqs.ReceiveMessage", refuse)
    pages = source.stream(None)
    assert [event.data for event in next(pages).events] == [{"id": 1}]
    with pytest.raises(Unavailable, match="AccessDenied"):
        next(pages)
    assert sqs.count(good) == 0


def test_a_page_tells_how_many_messages_wait(sqs, connect):
    queue = sqs.queue()
    for number in range(13):
        sqs.send(queue, json.dumps({"id": number}))
    page = next(connect(text(sqs, flow("in", queue))).stream(None))
    assert (len(page.events), page.backlog.size) == (10, 3)


def test_a_missing_queue(sqs, connect):
    connector = connect(text(sqs, flow("out", "missing"), flow("in", sqs.queue())))
    assert [problem.flow.resource for problem in connector.check()] == ["missing"]
    with pytest.raises(Unavailable, match="queue missing"):
        write(connector, change("a"))


def test_plaintext_beyond_loopback_is_refused(connect):
    with pytest.raises(ConfigError, match="https://"):
        connect(hub_file("sqs", 'endpoint_url = "http://sqs.example"', flow("in", "queue")))


class TestThroughTheHub(SourceContract, SinkContract):
    @pytest.fixture
    def origin(self, sqs):
        queue, numbers = sqs.queue(fifo=True, VisibilityTimeout="1"), itertools.count()

        def send(key, body):
            ids = {"MessageGroupId": "all", "MessageDeduplicationId": str(next(numbers))}
            sqs.send(queue, body or "null", {} if body else deletion_headers(key), **ids)

        return Channel("sqs", sqs.settings, "in", queue, send=send, relay=sqs.relay)

    @pytest.fixture
    def target(self, sqs):
        queue = sqs.queue()

        def receive():
            return [
                (m["Body"].encode(), {name: value["StringValue"] for name, value in m["MessageAttributes"].items()})
                for m in sqs.take(queue)
            ]

        return Channel("sqs", sqs.settings, "out", queue, receive=receive, relay=sqs.relay)

    def test_an_outage_loses_nothing(self, hub, origin, target, sqs):
        assert_outage_loses_nothing(hub, origin, target, sqs.relay)
