"""The Kafka connector against Tansu, and against librdkafka's mock cluster for what Tansu lacks."""

import json
from contextlib import contextmanager
from itertools import islice
from unittest import mock

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit import codec
from crdtsync.testing.connectors import SinkContract, SourceContract
from tests.hub.connectors.messaging import (
    FORMATS,
    Channel,
    assert_arrived,
    assert_outage_loses_nothing,
    change,
    connect,  # noqa: F401
    exchange,
    flow,
    hub_file,
    read,
    write,
)
from tests.hub.servers.kafka import confluent_kafka, kafka  # noqa: F401

# isort: split
from crdtsync.hub.connectors.kafka import reader
from crdtsync.hub.connectors.kafka.offsets import IDENTITIES
from crdtsync.hub.connectors.kafka.reader import Reader

pytestmark = pytest.mark.long

# ruff: noqa: F811


def text(address, *flows, settings=""):
    return hub_file("kafka", f'bootstrap_servers = "{address}"\n{settings}', *flows)


def record(key, **more):
    return {"key": key, "value": json.dumps({"id": key}), **more}


@contextmanager
def mock_cluster():
    """A producer, and the address of the brokers that it runs on loopback."""
    producer = confluent_kafka.Producer({"test.mock.num.brokers": 1, "log_level": 0})
    (broker,) = producer.list_topics(timeout=30).brokers.values()
    yield producer, f"{broker.host}:{broker.port}"
    producer.close()


@pytest.mark.parametrize("format", FORMATS)
def test_one_hub_consumes_what_another_produces(kafka, connect, format):
    topic, writes = kafka.topic(partitions=3), exchange()
    assert write(connect(text(kafka.address, flow("out", topic, f'format = "{format}"'))), *writes) == ["ok"] * 3
    assert_arrived(read(connect(text(kafka.address, flow("in", topic))).stream(None), 3)[0], writes)


def test_partitions_match_the_java_client_and_a_deletion_is_a_tombstone(kafka, connect):
    topic = kafka.topic(partitions=7)
    writes = [change("21", a=1), change("foobar"), change("abc", a="x" * 2_000_000)]
    assert write(connect(text(kafka.address, flow("out", topic))), *writes) == ["ok", "ok", "rejected"]
    murmur2 = {b"21": -973932308, b"foobar": -790332482}
    found = {message.key(): message for message in kafka.read(topic, 2)}
    assert {key: found[key].partition() for key in found} == {key: (h & 0x7FFFFFFF) % 7 for key, h in murmur2.items()}
    assert found[b"foobar"].value() is None


def test_the_order_of_a_partition_outranks_timestamps_also_after_a_restart(kafka, connect):
    topic = kafka.topic()
    kafka.produce(topic, record("a", timestamp=2_000_000))
    file = text(kafka.address, flow("in", topic))
    (first,), position = read(connect(file).stream(None), 1)
    tombstones = [{"key": key, "timestamp": 1_000_000} for key in ("a", '"a"', '{"id": "a"}')]
    kafka.produce(topic, *tombstones, {"value": b"\xff"})
    (*later, unreadable), _ = read(connect(file).stream(codec.unpack(codec.pack(position))), 4)
    assert [(event.data, event.deleted) for event in later] == [({"id": "a"}, True)] * 3
    assert first.version < later[0].version < later[1].version
    assert "not JSON" in unreadable.error


def test_a_new_partition_is_noticed_and_read_from_its_beginning(kafka, connect):
    topic = kafka.topic(partitions=2)
    kafka.produce(topic, record("new", partition=1))
    source = connect(text(kafka.address, flow("in", topic), settings='refresh = "1ms"\nstart = "latest"'))
    pages = source.stream(None)
    with mock.patch.object(source.reader, "partitions", return_value=[0]):  # Tansu cannot add partitions
        assert list(next(pages).position[topic]) == [0]
    assert read(pages, 1)[0][0].data == {"id": "new"}


def test_start_at_the_latest_offset(connect):
    with mock_cluster() as (producer, address):
        producer.produce("topic", **record("old", partition=0))
        producer.flush(30)
        source = connect(text(address, flow("in", "topic"), settings='start = "latest"'))
        position = next(source.stream(None)).position
        source.close()
        producer.produce("topic", **record("new", partition=0))
        producer.flush(30)
        assert [event.data for event in read(source.stream(position), 1)[0]] == [{"id": "new"}]
        source.close()


def test_an_offset_that_is_gone_is_reported(connect):
    with mock_cluster() as (producer, address):
        producer.produce("topic", **record("oldest", partition=0))
        producer.flush(30)
        source = connect(text(address, flow("in", "topic")))
        (gap, oldest), _ = read(source.stream({"topic": {0: [50, 0]}}), 2)
        source.close()
    assert "no longer has offset 50" in gap.error
    assert oldest.data == {"id": "oldest"}


def stored(position):
    return codec.unpack(codec.pack(position))


def as_released(position):
    return {name: offsets for name, offsets in position.items() if name != IDENTITIES}


def produce_singly(kafka, topic, keys, **more):
    for key in keys:
        kafka.produce(topic, record(key, **more))


@pytest.mark.parametrize(
    ("known_by", "keys", "report"),
    [
        ("id", "vwxyz", "deleted and created again"),
        ("id", "z", "deleted and created again"),
        ("checksum", "vwxyz", "other messages before offset 2"),
        ("timestamp", "vwxyz", "other messages before offset 2"),
    ],
)
def test_a_topic_that_was_created_again_is_read_from_its_beginning(kafka, connect, monkeypatch, known_by, keys, report):
    if known_by == "checksum":
        monkeypatch.setattr(Reader, "_topic_id", lambda *_: "")
    topic = kafka.topic()
    file = text(kafka.address, flow("in", topic))
    produce_singly(kafka, topic, "ab", timestamp=2_000_000)
    source = connect(file)
    old, position = read(source.stream(None), 2)
    source.close()
    kafka.recreate(topic)
    produce_singly(kafka, topic, keys, timestamp=3_000_000 if known_by == "timestamp" else 1_000_000)
    position = as_released(position) if known_by == "timestamp" else position
    (loss, *new), _ = read(connect(file).stream(stored(position)), 1 + len(keys))
    assert report in loss.error
    assert [event.data["id"] for event in new] == list(keys)
    assert old[-1].version < new[0].version


def test_a_topic_whose_id_changes_while_it_is_read(kafka, connect, monkeypatch):
    topic = kafka.topic()
    produce_singly(kafka, topic, "ab")
    pages = connect(text(kafka.address, flow("in", topic), settings='refresh = "1ms"')).stream(None)
    read(pages, 2)
    monkeypatch.setattr(Reader, "_topic_id", lambda *_: "another")  # librdkafka crashes if Tansu deletes it now
    page = next(page for page in islice(pages, 100) if page.events)
    assert [(gap.resource, "created again" in gap.reason) for gap in page.gaps] == [("", True)]
    assert [event.data["id"] for event in read(pages, 2)[0]] == ["a", "b"]


def test_the_backlog_is_what_the_partitions_still_hold(kafka, connect, monkeypatch):
    monkeypatch.setattr(reader, "PAGE_SIZE", 2)
    topic = kafka.topic()
    produce_singly(kafka, topic, "abcde")
    pages, left = connect(text(kafka.address, flow("in", topic))).stream(None), 5
    for page in islice(pages, 200):
        left -= len(page.events)
        assert not page.events or page.backlog.size == left
        if not left:
            break
    assert left == 0


def test_a_released_position_resumes_without_a_report(kafka, connect):
    topic = kafka.topic()
    file = text(kafka.address, flow("in", topic))
    kafka.produce(topic, record("a"), record("b"))
    _, position = read(connect(file).stream(None), 2)
    kafka.produce(topic, record("c"))
    for each in (position, as_released(position)):
        assert [event.data for event in read(connect(file).stream(stored(each)), 1)[0]] == [{"id": "c"}]


@pytest.mark.parametrize("unread", [0, 1])
def test_retention_is_reported_only_if_it_took_unread_messages(connect, unread):
    with mock_cluster() as (producer, address):
        for number in range(8):  # the mock keeps 5 MiB
            producer.produce("topic", json.dumps({"id": number, "fill": "x" * 900_000}), partition=0)
            producer.flush(30)
        source = connect(text(address, flow("in", "topic")))
        oldest = read(source.stream(None), 1)[0][0].data["id"]
        source.close()
        events, _ = read(source.stream({"topic": {0: [oldest - unread, 1.0]}}), 1 + unread)
        source.close()
    assert oldest > 1
    assert sum("raise the topic's retention" in event.error for event in events) == unread
    assert events[unread].data["id"] == oldest


def test_a_missing_topic(kafka, connect):
    source = connect(text(kafka.address, flow("in", "missing"), flow("out", kafka.topic())))
    assert [problem.flow.resource for problem in source.check()] == ["missing"]
    with pytest.raises(Unavailable, match="topic missing cannot be used"):
        next(source.stream(None))


def test_tls_and_sasl_reach_the_client(connect):
    settings = (
        'tls = true\nca_file = "ca.pem"\nusername = "hub"\npassword = "hunter2"\nsasl_mechanism = "SCRAM-SHA-512"'
    )
    sink = connect(text("127.0.0.1:1", flow("out", "topic"), settings=settings))
    given = sink.connection.open(dict, {}, {})
    assert (given["security.protocol"], given["sasl.mechanism"]) == ("sasl_ssl", "SCRAM-SHA-512")
    with pytest.raises(Unavailable, match=r"ssl\.ca\.location"):
        write(sink, change("a"))


@pytest.mark.parametrize(
    ("settings", "protocol", "mechanism"),
    [
        ('tls = true\nproperties = { "sasl.mechanisms" = "PLAIN" }', "sasl_ssl", "PLAIN"),
        ('properties = { "security.protocol" = "SASL_SSL", "sasl.mechanisms" = "PLAIN" }', "sasl_ssl", "PLAIN"),
        ('properties = { "security.protocol" = "SASL_PLAINTEXT" }', "sasl_plaintext", None),
        ('tls = true\nproperties = { "security.protocol" = "PLAINTEXT" }', "ssl", None),
        (
            'username = "a"\npassword = "b"\nproperties = { "sasl.mechanisms" = "SCRAM-SHA-256" }',
            "sasl_plaintext",
            "SCRAM-SHA-256",
        ),
    ],
)
def test_properties_turn_tls_and_sasl_on_but_never_off(connect, settings, protocol, mechanism):
    given = connect(text("127.0.0.1:1", flow("out", "topic"), settings=settings)).connection.open(dict, {}, {})
    assert (given["security.protocol"], given.get("sasl.mechanism")) == (protocol, mechanism)
    assert "sasl.mechanisms" not in given


@pytest.mark.parametrize(
    ("file", "message"),
    [
        (text("127.0.0.1:1,kafka.example:9092", flow("in", "topic")), "tls = true"),
        (text("", flow("in", "topic")), "Add `bootstrap_servers`"),
        (text("127.0.0.1:1", flow("in")), "name of the topic"),
        (text("127.0.0.1:1", flow("both", "topic")), "its own messages"),
    ],
)
def test_mistakes_in_the_file(connect, file, message):
    with pytest.raises(ConfigError, match=message):
        connect(file)


class TestThroughTheHub(SourceContract, SinkContract):
    @pytest.fixture
    def origin(self, kafka):
        topic, producer = kafka.topic(partitions=2), confluent_kafka.Producer({**kafka.client, "linger.ms": 0})

        def send(key, body):
            producer.produce(topic, body, key)
            assert producer.flush(30) == 0

        yield Channel("kafka", f'bootstrap_servers = "{kafka.address}"', "in", topic, send=send, relay=kafka.relay)
        producer.close()

    @pytest.fixture
    def target(self, kafka):
        topic = kafka.topic(partitions=2)

        def receive():
            return [(m.value(), {name: value.decode() for name, value in m.headers()}) for m in kafka.read(topic)]

        settings = f'bootstrap_servers = "{kafka.address}"\ntimeout = "2s"'  # else a failed write can take ten seconds
        return Channel("kafka", settings, "out", topic, receive=receive, relay=kafka.relay)

    def test_an_outage_loses_nothing(self, hub, origin, target, kafka):
        assert_outage_loses_nothing(hub, origin, target, kafka.relay)
