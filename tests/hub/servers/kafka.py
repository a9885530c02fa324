"""Tansu, a broker that speaks the Kafka protocol.

This build keeps its log in memory, so `kill` erases it; `relay.kill` is an outage that keeps it.  Its end offsets are
wrong after a batch of several messages, so count messages instead.
"""

import time
import uuid

import pytest

from tests.hub.servers import Server, installed, program
from tests.hub.servers.relay import Relay

confluent_kafka = pytest.importorskip("confluent_kafka")
admin = pytest.importorskip("confluent_kafka.admin")


class Tansu(Server):
    def __init__(self):
        self.program = program("tansu", installed("tansu"), advice="run .ci/servers")
        super().__init__()
        self.relay = Relay(self.port)
        self.address = f"127.0.0.1:{self.relay.port}"
        self.client = {"bootstrap.servers": self.address, "log_level": 0}

    def command(self):
        return [
            self.program, "broker", "--storage-engine", "memory://tansu/",
            "--listener-url", f"tcp://127.0.0.1:{self.port}", "--advertised-listener-url", f"tcp://{self.address}",
        ]  # fmt: skip

    def start(self):
        super().start()
        self.relay.start()

    def kill(self):
        self.relay.kill()
        super().kill()

    def topic(self, name="", partitions=1):
        """Create a topic, and return its name."""
        name = name or f"topic-{uuid.uuid4().hex[:12]}"
        client = admin.AdminClient(self.client)
        client.create_topics([admin.NewTopic(name, partitions, 1)])[name].result(30)
        return name

    def recreate(self, name):
        client = admin.AdminClient(self.client)
        client.delete_topics([name])[name].result(30)
        self.topic(name)

    def produce(self, topic, *messages):
        """Each message is a dict of arguments for `Producer.produce`, such as key, value and headers."""
        producer = confluent_kafka.Producer({**self.client, "partitioner": "murmur2_random"})
        for message in messages:
            producer.produce(topic, **message)
        assert producer.flush(30) == 0

    def read(self, topic, count=0, seconds=30):
        """The messages of a topic: at least `count`, and those that follow without a pause."""
        consumer = confluent_kafka.Consumer(
            {**self.client, "group.id": "test", "enable.auto.commit": False, "fetch.wait.max.ms": 20}
        )
        try:
            partitions = consumer.list_topics(topic, timeout=seconds).topics[topic].partitions
            consumer.assign([confluent_kafka.TopicPartition(topic, partition, 0) for partition in partitions])
            found, deadline = [], time.monotonic() + seconds
            while (batch := consumer.consume(10_000, 0.15)) or len(found) < count:
                found += [message for message in batch if not message.error()]
                assert time.monotonic() < deadline, f"{topic} has {len(found)} of {count} messages"
            return found
        finally:
            consumer.close()


@pytest.fixture(scope="session")
def kafka():
    with Tansu() as server:
        yield server
