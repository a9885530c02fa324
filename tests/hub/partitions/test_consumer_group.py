"""Workers that share a topic's partitions, as nodes in this process and as real processes."""

import json
import os
import signal
import uuid
from collections import Counter, defaultdict, deque
from contextlib import ExitStack, closing

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.hub.operations import actions, status
from crdtsync.hub.runtime.runner import run_partitions
from crdtsync.hub.stages.partitions.layout import buckets_by_partition
from crdtsync.hub.store import state
from tests.cli.running import started
from tests.daemon.workers import test_processes as processes
from tests.hub.connectors.messaging import RETRY_SOON
from tests.hub.connectors.test_debezium import envelope
from tests.hub.connectors.test_kafka import mock_cluster
from tests.hub.helpers import flow
from tests.hub.repeating import repeating
from tests.hub.servers.kafka import admin, confluent_kafka, kafka  # noqa: F401
from tests.system.integration.waiting import until

# isort: split
from crdtsync.hub.connectors.kafka.share_reader import ShareReader
from crdtsync.hub.stages.partitions.collector import _Progress

# ruff: noqa: F811

pytestmark = pytest.mark.long

SHARDS = 4  # as in every topic of the mock cluster
KEYS = [str(number) for number in range(12)]
SECONDS = 120
STABLE_LOOKS = 10


class Topic:
    """Each round counts all records up.  The hub writes every change that it sees to a file."""

    def __init__(self, address, name, kind, folder):
        self.address, self.name, self.kind, self.folder = address, name, kind, folder
        self.client = {"bootstrap.servers": address, "log_level": 0}
        self.producer = confluent_kafka.Producer({**self.client, "linger.ms": 0, "enable.idempotence": True})
        self.group, self.rounds = uuid.uuid4().hex, 0

    def file(self, target, settings=""):
        text = f"hub.failover_after = 5\n[entities.item]\npartitions = 4\n[systems.b]\n{target}\n"
        text += f'[systems.a]\ntype = "{self.kind}"\nbootstrap_servers = "{self.address}"\n{settings}\n'
        text += f'join_group = true\ngroup = "{self.group}"\n'
        text += 'properties = { "session.timeout.ms" = 6000, "heartbeat.interval.ms" = 300 }\n'
        text += f'topics = ["{self.name}"]\n' * (self.kind == "debezium")
        resource = "items" if self.kind == "debezium" else self.name
        return text + flow("a", "in", f'resource = "{resource}"\n{RETRY_SOON}')

    def until_group_is_stable(self):
        """Tansu lists no members.  A rebalance has two rounds, with a short stable time between them."""
        client, recent = admin.AdminClient(self.client), deque([False] * STABLE_LOOKS, STABLE_LOOKS)

        def has_stayed_stable():
            group = client.describe_consumer_groups([self.group])[self.group].result(30)
            recent.append(group.state == confluent_kafka.ConsumerGroupState.STABLE)
            return all(recent)

        processes.until(has_stayed_stable, SECONDS)

    def send(self, key, value):
        self.producer.produce(self.name, value, json.dumps({"id": key}), partition=int(key) % SHARDS)
        assert self.producer.flush(30) == 0  # see Tansu's end offsets

    def send_round(self):
        for key in KEYS:
            row = {"id": key, "n": self.rounds}
            change = envelope("u", self.rounds * len(KEYS) + int(key) + 1, after=row, table="items")
            self.send(key, json.dumps(change if self.kind == "debezium" else row))
        self.rounds += 1

    def load(self):
        return repeating(self.send_round, 0.2)

    def has_arrived(self, changes, rounds=None):
        """Whether the (key, n) pairs are all that was sent, or at least so many rounds.  None is ever out of turn."""
        by_key = defaultdict(list)
        for key, n in changes:
            by_key[key].append(n)
        assert all(found == list(range(len(found))) for found in by_key.values()), by_key
        return all(len(by_key[key]) >= (rounds or self.rounds) for key in KEYS)

    def close(self):
        self.producer.close()


@pytest.fixture
def topic(request, kafka, tmp_path):
    broker, kind = getattr(request, "param", "tansu kafka").split()
    with ExitStack() as stack:
        if broker == "mock":
            producer, address = stack.enter_context(mock_cluster())
            producer.list_topics("topic", timeout=30)
            yield stack.enter_context(closing(Topic(address, "topic", kind, tmp_path)))
        else:
            name = kafka.topic(f"{uuid.uuid4().hex}.public.items", SHARDS)
            yield stack.enter_context(closing(Topic(kafka.address, name, kind, tmp_path)))


class Cluster(ExitStack):
    """The main hub with two partitions, and another node with the other two."""

    def __init__(self, topic, memory, extra="", settings=""):
        super().__init__()
        text = topic.file('type = "tests.hub.fakes:Log"', settings) + flow("b", "out", 'deliver = "changes"')
        self.config, self.memory = crdtsync.hub.parse(text + extra, topic.folder / "hub.toml"), memory
        self.folder = topic.folder

    def __enter__(self):
        buckets = buckets_by_partition(self.config)
        self.main = self.enter_context(crdtsync.open(self.folder / "main", name="main", listen="127.0.0.1:0"))
        self.main.set_buckets([*self.main.status()["placement"]["own"]["buckets"], *buckets[0], *buckets[1]])
        self.other = crdtsync.open(
            self.folder / "other", name="other", listen="127.0.0.1:0", join=self.main.address,
            buckets=[*buckets[2], *buckets[3]],
        )  # fmt: skip
        self.enter_context(self.other)
        self.start_other()
        self.start_main()
        return self

    def start_main(self):
        self.hub = self.enter_context(crdtsync.hub.run(self.main, self.config, places_partitions=False))
        self.store = self.hub.pipeline.state

    def start_other(self):
        self.host = self.enter_context(run_partitions(self.other, self.config))

    def changes(self):
        return [(write.key, write.data["n"]) for write in list(self.memory.writes) if not write.deleted]

    def inbound(self):
        return next(row for row in status.status(self.store)["flows"] if row["direction"] == "in")


@pytest.fixture
def fetched(monkeypatch):
    """By node, the events that the main hub has accepted from it."""
    counts, note = Counter(), _Progress.note

    def counting(progress, node, portion, asked):
        counts[node] += sum(map(len, portion.page.shares))
        note(progress, node, portion, asked)

    monkeypatch.setattr(_Progress, "note", counting)
    return counts


@pytest.mark.timeout(600)
@pytest.mark.parametrize("topic", ["tansu kafka", "tansu debezium", "mock kafka"], indirect=True)
def test_two_nodes_share_the_reading_through_restarts_and_a_pause(topic, systems, fetched):
    def until_both_fetch():
        fetched.clear()
        until(lambda: fetched["main"] and fetched["other"], SECONDS)

    with Cluster(topic, systems["b"]) as cluster:
        with topic.load():
            until_both_fetch()
            cluster.host.stop()
            cluster.start_other()
            until_both_fetch()
            cluster.hub.stop()
            cluster.start_main()
            until_both_fetch()
            actions.pause(cluster.store, "a")
            until(lambda: cluster.hub.workers()["stream/a"]["state"] == "paused", SECONDS)
            actions.resume(cluster.store, "a")
            until_both_fetch()
        until(lambda: topic.has_arrived(cluster.changes()), SECONDS)
        for key in KEYS[:SHARDS]:
            topic.send(key, None)
            topic.send(key, f"no JSON {key}")
        until(lambda: status.status(cluster.store)["dead_letters"] == SHARDS, SECONDS)
        until(lambda: sorted(each.key for each in list(systems["b"].writes) if each.deleted) == KEYS[:SHARDS], SECONDS)


def test_a_whole_entity_of_the_system_gets_its_events_and_the_group_shows_the_stored_offsets(topic, systems, kafka):
    notes = kafka.topic(partitions=SHARDS)
    extra = "[entities.note]\n" + flow("a", "in", f'resource = "{notes}"', "note")
    for number in range(SHARDS):
        kafka.produce(notes, {"value": json.dumps({"id": number, "text": "x"}), "partition": number})
    topic.send_round()
    observer = confluent_kafka.Consumer({**topic.client, "group.id": topic.group})
    with closing(observer), Cluster(topic, systems["b"], extra) as cluster:
        until(lambda: len(list(cluster.main.keys("note:"))) == SHARDS and topic.has_arrived(cluster.changes()), SECONDS)
        shards = [confluent_kafka.TopicPartition(topic.name, number) for number in range(SHARDS)]
        processes.until(lambda: sum(each.offset for each in observer.committed(shards, 30)) == len(KEYS))
        processes.until(lambda: (cluster.inbound()["source_backlog"] or {}).get("size") == 0)


def test_two_nodes_that_both_take_every_partition_double_nothing(topic, systems, monkeypatch, fetched):
    everything = {(topic.name, number) for number in range(SHARDS)}
    member = {"owned": everything, **dict.fromkeys(("join", "poll", "commit", "close"), lambda *_: False)}
    monkeypatch.setattr(f"{ShareReader.__module__}.Member", lambda *_: type("Member", (), member)())
    with Cluster(topic, systems["b"]) as cluster:
        with topic.load():
            until(lambda: topic.has_arrived(cluster.changes(), 20) and fetched["main"] and fetched["other"], SECONDS)
        until(lambda: topic.has_arrived(cluster.changes()), SECONDS)


def test_the_group_is_turned_on_and_off_and_start_counts_only_once(topic, systems, hub):
    text = topic.file('type = "tests.hub.fakes:Log"', 'start = "latest"') + flow("b", "out", 'deliver = "changes"')
    for key in KEYS:
        topic.send(key, json.dumps({"id": key, "n": "skipped"}))
    running = hub(text)
    # Until it has its share: in Tansu, a member that leaves before the first assignment blocks its group.
    until(lambda: running.workers().get("stream/a", {}).get("backlog"), SECONDS)
    for file in (text.replace("join_group = true", ""), text):
        running.stop()
        topic.send_round()
        running = hub(file)
        until(lambda: topic.has_arrived((each.key, each.data["n"]) for each in list(systems["b"].writes)), SECONDS)


@pytest.mark.parametrize("topic", ["mock kafka"], indirect=True)
def test_a_log_that_has_become_shorter_is_reported_and_read_from_its_beginning(topic, systems):
    with Cluster(topic, systems["b"]) as cluster:
        cluster.hub.stop()
        cluster.store.rows.put(f"{state.POSITIONS}a/stream", {topic.name: {n: [50, 1.0] for n in range(SHARDS)}})
        topic.send_round()
        cluster.start_main()
        until(lambda: topic.has_arrived(cluster.changes()), SECONDS)
        processes.until(lambda: status.status(cluster.store)["dead_letters"] == SHARDS)


def test_a_stranger_in_the_group_and_an_outage_show_in_the_status_and_lose_nothing(topic, systems, kafka):
    stranger = confluent_kafka.Consumer(
        {**topic.client, "group.id": topic.group, "partition.assignment.strategy": "cooperative-sticky"}
        | {"session.timeout.ms": 6000, "heartbeat.interval.ms": 300, "auto.offset.reset": "earliest"}
    )
    topic.send_round()
    with Cluster(topic, systems["b"], settings='timeout = "10s"') as cluster:
        until(lambda: topic.has_arrived(cluster.changes()), SECONDS)
        with closing(stranger):
            stranger.subscribe([topic.name])
            until(lambda: stranger.poll(0.25) is None and "`group` of its own" in cluster.inbound()["error"], SECONDS)
            topic.send_round()
            until(lambda: stranger.poll(0.25), SECONDS)  # and it commits that
        processes.until(lambda: topic.has_arrived(cluster.changes()) and not cluster.inbound()["error"])
        kafka.relay.kill()
        try:
            processes.until(lambda: "cannot read its share. Kafka at" in cluster.inbound()["error"])
        finally:
            kafka.relay.start()
        topic.send_round()
        processes.until(lambda: topic.has_arrived(cluster.changes()) and not cluster.inbound()["error"])


@pytest.mark.timeout(900)
@pytest.mark.parametrize("topic", ["tansu kafka", "tansu debezium"], indirect=True)
def test_real_workers_are_added_killed_frozen_and_removed_under_load(topic, kafka, tmp_path):
    target, file, data = kafka.topic(), tmp_path / "hub.toml", tmp_path / "d"
    text = topic.file(f'type = "kafka"\nbootstrap_servers = "{kafka.address}"')
    file.write_text(text + flow("b", "out", f'resource = "{target}"\ndeliver = "changes"'))
    watcher = confluent_kafka.Consumer({**topic.client, "group.id": "watcher", "enable.auto.commit": False})
    watcher.assign([confluent_kafka.TopicPartition(target, 0, 0)])
    seen = {}

    def changes():
        """A delivery that was cut short is repeated with the same id.  A change that was read twice has another."""
        for message in watcher.consume(10_000, 0.1):
            row = json.loads(message.value())["new"]
            seen.setdefault(dict(message.headers())["crdtsync-id"], (row["id"], row["n"]))
        return seen.values()

    def until_changes_flow():
        rounds = topic.rounds + 5
        processes.until(lambda: topic.has_arrived(changes(), rounds), SECONDS)

    with closing(watcher), started(data, "--hub", str(file), "--workers", "2") as node:
        _, child = processes.settled(data)
        with topic.load():
            until_changes_flow()
            os.kill(child["pid"], signal.SIGKILL)
            node.wait_for("worker-2 is down.* killed by signal 9")
            until_changes_flow()
            frozen = processes.settled(data)[1]["pid"]
            os.kill(frozen, signal.SIGSTOP)
            try:
                node.wait_for("stream/a failed.*(has not answered in time|ping timeout)")
            finally:
                os.kill(frozen, signal.SIGCONT)
            until_changes_flow()
            for workers in (3, 1):
                topic.until_group_is_stable()  # in Tansu, a member that leaves before the first assignment blocks it
                assert len(processes.run(data, "workers", str(workers))["each"]) == workers
                until_changes_flow()
        processes.until(lambda: topic.has_arrived(changes()) and processes.hub_state(data) == "healthy")
        assert node.end() == 0 and "Traceback" not in node.stderr
