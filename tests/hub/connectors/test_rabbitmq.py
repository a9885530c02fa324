"""The RabbitMQ connector against a real broker."""

import json
import os
import signal
import time
from itertools import islice

import psutil
import pytest

from crdtsync.devtools.ports import free_port
from crdtsync.errors import ConfigError
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.operations.letters import drop
from crdtsync.hub.store import state
from crdtsync.testing.connectors import SinkContract, SourceContract
from tests.hub.connectors.messaging import (
    FORMATS,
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
from tests.hub.helpers import rows, until
from tests.hub.servers.rabbitmq import MESSAGE_BYTES_MAX, rabbitmq  # noqa: F401
from tests.hub.servers.relay import Relay

pytestmark = pytest.mark.long

# ruff: noqa: F811


def text(url, *flows, settings=""):
    return hub_file("rabbitmq", f'url = "{url}"\n{settings}', *flows)


def test_a_failed_connection_does_not_fill_the_log(connect, caplog):
    caplog.set_level("INFO")
    with pytest.raises(Unavailable, match="Connection refused"):
        connect(text(f"amqp://127.0.0.1:{free_port()}", flow("in", "q"))).check()
    assert not caplog.records


def test_the_test_server_listens_only_on_loopback(rabbitmq):
    roots = [psutil.Process(server.process.pid) for server in (rabbitmq, rabbitmq.mapper)]
    sockets = [s for root in roots for p in (root, *root.children(recursive=True)) for s in p.net_connections()]
    assert {s.laddr.ip for s in sockets if s.status == "LISTEN"} - {"::1"} == {"127.0.0.1"}


@pytest.mark.parametrize("format", FORMATS)
def test_one_hub_consumes_what_another_produces(rabbitmq, connect, format):
    queue, writes = rabbitmq.queue(), exchange()
    writes.append(change("k" * 300, "c" * 300, a=1))
    assert write(connect(text(rabbitmq.url, flow("out", queue, f'format = "{format}"'))), *writes) == ["ok"] * 4
    assert_arrived(read(connect(text(rabbitmq.url, flow("in", queue))).stream(None), 4)[0], writes)


def test_a_page_is_acknowledged_only_after_its_yield(rabbitmq, connect):
    queue = rabbitmq.queue()
    rabbitmq.publish(queue, '{"id": 1}', message_id="m-1", correlation_id="50%25", timestamp=1_700_000_000)
    source = connect(text(rabbitmq.url, flow("in", queue)))
    (first,), _ = read(source.stream(None), 1)
    pages = source.stream(None)
    (again,), _ = read(pages, 1)
    assert (again.id, again.correlation, again.time) == (first.id, "50%25", 1_700_000_000)
    next(pages)
    source.close()
    assert rabbitmq.take(queue) == []


def test_idle_connections_answer_heartbeats(rabbitmq, connect):
    queue, url = rabbitmq.queue(), rabbitmq.url + "?heartbeat=1"
    sink, pages = connect(text(url, flow("out", queue))), connect(text(url, flow("in", queue))).stream(None)
    assert write(sink, change("before")) == ["ok"]
    read(pages, 1)
    time.sleep(3.5)
    assert write(sink, change("after")) == ["ok"]
    assert read(pages, 1)[0][0].data == {"id": "after"}


def test_publishing_to_an_exchange_needs_a_bound_queue(rabbitmq, connect):
    queue = rabbitmq.queue()
    sink = connect(text(rabbitmq.url, flow("out", "shop.product", 'exchange = "amq.topic"')))
    with pytest.raises(Unavailable, match="no queue takes"):
        write(sink, change("a", n=1))
    with rabbitmq.channel() as channel:
        channel.queue_bind(queue, "amq.topic", "shop.*")
    assert write(sink, change("a", "c-1", n=1)) == ["ok"]
    ((properties, body),) = rabbitmq.take(queue)
    assert (properties.delivery_mode, properties.correlation_id, json.loads(body)) == (2, "c-1", {"id": "a", "n": 1})


def test_a_full_queue_is_an_outage(rabbitmq, connect):
    queue = rabbitmq.queue(**{"x-max-length": 1, "x-overflow": "reject-publish"})
    sink = connect(text(rabbitmq.url, flow("out", queue)))
    assert write(sink, change("a")) == ["ok"]
    with pytest.raises(Unavailable, match="may be full"):
        write(sink, change("b"))


def test_a_message_that_is_too_large_is_rejected_alone(rabbitmq, connect):
    queue = rabbitmq.queue()
    writes = [change("a", n=1), change("b", n="x" * MESSAGE_BYTES_MAX), change("c", "x" * 200_000), change("d", n=1)]
    assert write(connect(text(rabbitmq.url, flow("out", queue))), *writes) == ["ok", "rejected", "rejected", "ok"]
    assert {json.loads(body)["id"] for _, body in rabbitmq.take(queue)} == {"a", "d"}


def test_a_deleted_queue_ends_the_stream(rabbitmq, connect):
    queue = rabbitmq.queue()
    pages = connect(text(rabbitmq.url, flow("in", queue))).stream(None)
    next(pages)
    with rabbitmq.channel() as channel:
        channel.queue_delete(queue)
    with pytest.raises(Unavailable, match="queue was deleted"):
        read(pages, 1)


@pytest.mark.parametrize("trouble", ["NOT_FOUND", "exclusive use"])
def test_a_queue_that_cannot_be_read_does_not_use_up_the_deliveries_of_another(rabbitmq, connect, trouble):
    good = rabbitmq.queue(**{"x-queue-type": "quorum", "x-delivery-limit": 2})
    bad = f"{good}-sorts-later"
    rabbitmq.publish(good, '{"id": 1}')
    with rabbitmq.channel() as channel:
        if trouble == "exclusive use":
            channel.queue_declare(bad, durable=True)
            channel.basic_consume(bad, lambda *_: None, exclusive=True)
        for _ in range(6):
            source = connect(text(rabbitmq.url, flow("in", good), flow("in", bad)))
            with pytest.raises(Unavailable, match=trouble):
                next(source.stream(None))
            source.close()
    assert read(connect(text(rabbitmq.url, flow("in", good))).stream(None), 1)[0][0].data == {"id": 1}


def test_a_full_quarantine_does_not_use_up_the_deliveries_of_the_waiting_messages(rabbitmq, hub):
    queue = rabbitmq.queue(**{"x-queue-type": "quorum", "x-delivery-limit": 2})
    soon = 'backoff = "10ms"\nbackoff_max = "20ms"\nbreaker_pause = "20ms"'
    file = text(rabbitmq.url, flow("in", queue, soon), settings="prefetch = 1")
    running = hub(file.replace("[hub]", "[hub]\nquarantine_max = 1"))
    rabbitmq.publish(queue, "not JSON", '{"id": "a", "n": 1}', '{"id": "b", "n": 2}')
    until(lambda: max(worker["failures"] for worker in running.workers().values()) >= 8)
    drop(running.pipeline.state, [letter["id"] for letter in rows(running, state.DEAD_LETTERS)])
    until(lambda: [running.node.get(f"product:{key}") for key in "ab"] == [{"n": 1}, {"n": 2}])


def test_a_page_tells_how_many_messages_wait(rabbitmq, connect):
    queue = rabbitmq.queue()
    rabbitmq.publish(queue, *['{"id": 1}'] * 5)
    pages = connect(text(rabbitmq.url, flow("in", queue), settings="prefetch = 1")).stream(None)
    assert next(page for page in islice(pages, 200) if page.events).backlog.size == 4


def test_check_finds_what_is_missing(rabbitmq, connect):
    flows = flow("in", "absent"), flow("in", rabbitmq.queue()), flow("out", "key", 'exchange = "absent"')
    assert [problem.key for problem in connect(text(rabbitmq.url, *flows)).check()] == ["resource", "exchange"]
    with pytest.raises(Unavailable, match="ACCESS_REFUSED"):
        connect(text(rabbitmq.url, *flows, settings='username = "guest"\npassword = "wrong"')).check()


def test_tls_verifies_the_broker(rabbitmq, connect):
    url, out = f"amqps://127.0.0.1:{rabbitmq.tls_port}", flow("out", rabbitmq.queue())
    assert write(connect(text(url, out, settings=f'ca_file = "{rabbitmq.certificate}"')), change("a")) == ["ok"]
    with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        write(connect(text(url, out)), change("a"))


def test_a_broker_that_is_down(rabbitmq, connect):
    relay = Relay(rabbitmq.port)
    sink = connect(text(f"amqp://127.0.0.1:{relay.port}", flow("out", rabbitmq.queue())))
    for _ in range(2):
        with pytest.raises(Unavailable, match="RabbitMQ at"):
            write(sink, change("a"))
        relay.start()
        assert write(sink, change("a")) == ["ok"]
        relay.kill()


def test_a_broker_that_hangs(rabbitmq, connect):
    sink = connect(text(rabbitmq.url, flow("out", rabbitmq.queue()), settings="timeout = 3"))
    assert write(sink, change("a")) == ["ok"]
    thread = sink._session.thread
    os.killpg(rabbitmq.process.pid, signal.SIGSTOP)
    try:
        with pytest.raises(Unavailable, match="no answer"):
            write(sink, change("b"))
        sink.close()
    finally:
        os.killpg(rabbitmq.process.pid, signal.SIGCONT)
    assert not thread.is_alive()


def test_plaintext_beyond_loopback_is_refused(connect):
    with pytest.raises(ConfigError, match="amqps://"):
        connect(text("amqp://rabbit.example", flow("in", "queue")))


class TestThroughTheHub(SourceContract, SinkContract):
    @pytest.fixture
    def origin(self, rabbitmq, relayed):
        queue = rabbitmq.queue()

        def send(key, body):
            rabbitmq.publish(queue, body or "", headers=None if body else deletion_headers(key))

        url, outage = relayed(rabbitmq.url, rabbitmq.port)
        origin = Channel("rabbitmq", f'url = "{url}"', "in", queue, send=send)
        origin.outage = outage
        return origin

    @pytest.fixture
    def target(self, rabbitmq, relayed):
        queue = rabbitmq.queue(**{"x-queue-type": "quorum"})

        def receive():
            return [(body, properties.headers) for properties, body in rabbitmq.take(queue)]

        url, outage = relayed(rabbitmq.url, rabbitmq.port)
        target = Channel("rabbitmq", f'url = "{url}"', "out", queue, receive=receive)
        target.outage = outage
        return target

    def test_a_killed_broker_loses_nothing(self, hub, origin, target, rabbitmq):
        time.sleep(2)  # RabbitMQ 3.10 does not recover a quorum queue that was declared just before the kill
        assert_outage_loses_nothing(hub, origin, target, rabbitmq)
