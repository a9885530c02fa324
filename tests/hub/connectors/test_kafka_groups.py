"""Several hubs in one consumer group: each message reaches exactly one of them.

Tansu does not keep the metadata of commits, so a test supplies that for it.  librdkafka's mock cluster keeps it.
"""

import json
import signal
import subprocess
import sys
import threading
import uuid
from contextlib import ExitStack, closing
from itertools import count

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.kafka.claims import HUBS_MAX, Claims, Range
from crdtsync.hub.connectors.kafka.member import Commit, Member
from crdtsync.hub.connectors.kafka.offsets import IDENTITIES
from tests.hub.connectors.messaging import RETRY_SOON, connect, flow, read  # noqa: F401
from tests.hub.connectors.test_kafka import mock_cluster, stored, text
from tests.hub.servers.kafka import confluent_kafka, kafka  # noqa: F401
from tests.system.integration.waiting import until

# ruff: noqa: F811

JOIN = 'join_group = "independent_messages"'
PARTITIONS = 4  # as in every topic of the mock cluster
SECONDS = 120


def test_a_hub_reads_the_part_of_its_range_that_it_has_not_stored():
    claims = Claims(10).moved_to("a", 20).moved_to("a", 30).moved_to("b", 40)
    assert claims == Claims(40, {"a": Range(10, 30), "b": Range(30, 40)})
    assert [claims.unstored("a", offset) for offset in (-2, 20, 30)] == [Range(10, 30), Range(20, 30), None]
    assert claims.unstored("c", 0) is None
    assert claims.moved_to("a", 50).ranges == {"a": Range(40, 50), "b": Range(30, 40)}


def test_the_metadata_is_bounded_and_belongs_to_one_topic():
    claims = Claims(2**62)
    for _ in range(2 * HUBS_MAX):
        claims = claims.moved_to(uuid.uuid4().hex[:16], claims.offset + 1)
    metadata = claims.metadata("old")
    assert len(metadata) < 4096
    assert min(each.end for each in claims.ranges.values()) == claims.offset - HUBS_MAX + 1
    assert Claims.from_commit(claims.offset, metadata, "old") == claims
    assert Claims.from_commit(claims.offset, metadata, "created again") is None
    assert Claims.from_commit(5, "another program's", "old") == Claims(5)


def test_a_group_needs_a_name(connect):
    with pytest.raises(ConfigError, match="a name of its own"):
        connect(text("127.0.0.1:1", flow("in", "topic"), settings="join_group = true"))


@pytest.mark.parametrize("kind", ["kafka", "debezium"])
def test_separate_hubs_share_only_messages_that_are_declared_independent(kind):
    settings = 'group = "g"\njoin_group = true\n' + 'topics = ["topic"]' * (kind == "debezium")
    file = text("127.0.0.1:1", flow("in", "topic"), settings=settings).replace('"kafka"', f'"{kind}"')
    with pytest.raises(ConfigError, match="Separate hubs in one group miss"):
        crdtsync.hub.parse(file)
    assert crdtsync.hub.parse(file.replace("join_group = true", JOIN)).systems


class Group:
    """A topic, and the hub file of its readers."""

    def __init__(self, producer, address, topic):
        self.producer, self.address, self.topic, self.name = producer, address, topic, uuid.uuid4().hex
        self.sent, self.numbers = [], count()

    def file(self, settings="", **properties):
        properties = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 300, **properties}
        table = ", ".join(f'"{name}" = {value}' for name, value in properties.items())
        settings += f'\ngroup = "{self.name}"\n{JOIN}\nproperties = {{ {table} }}'
        return text(self.address, flow("in", self.topic, RETRY_SOON), settings=settings)

    def send(self, rounds=1):
        for partition in list(range(PARTITIONS)) * rounds:
            self.sent.append(str(next(self.numbers)))
            self.producer.produce(self.topic, json.dumps({"id": self.sent[-1], "n": 1}), partition=partition)
            assert self.producer.flush(30) == 0

    def is_divided_among(self, *readers):
        """Whether they have all that was sent.  They never have anything twice."""
        found = [id for reader in readers for id in list(reader)]
        assert len(found) == len(set(found))
        return sorted(found) == sorted(self.sent)


class Hub(list):
    """The ids that a hub has stored.  It handles pages as the real one does, and can stop at the worst moment."""

    def __init__(self, connect, file, position=None):
        self.connect, self.file, self.position = connect, file, position
        self.source, self.unstored = None, None

    def start(self):
        self.source, self.unstored = self.connect(self.file), None
        self.source.stream_position = lambda: self.position if self.source else None
        self.pages = self.source.stream(self.position)
        return self

    def step(self, stores=True):
        page, self.unstored = self.unstored or next(self.pages), None
        if page.events and not stores:
            self.unstored = page
        else:
            self.extend(event.error or event.data["id"] for event in page.events)
            self.position = stored(page.position) or self.position

    def take_a_page_without_storing_it(self):
        until(lambda: self.step(stores=False) or self.unstored, SECONDS)
        return [event.data["id"] for event in self.unstored.events]

    def stop(self):
        self.source.close()

    def kill(self):
        """It gives nothing back.  Unlike a killed process it leaves the group, which saves the session's timeout."""
        source, self.source = self.source, None
        source.close()

    def partitions(self):
        return len(self.source.reader._claims)


def run(condition, *hubs):
    def step():
        for hub in hubs:
            hub.step()
        return condition()

    until(step, SECONDS)


@pytest.fixture
def mock_group():
    with mock_cluster() as (producer, address):
        producer.list_topics("topic", timeout=30)
        yield Group(producer, address, "topic")


@pytest.fixture
def tansu_group(kafka):
    with closing(confluent_kafka.Producer({**kafka.client, "linger.ms": 0})) as producer:
        yield Group(producer, kafka.address, kafka.topic(partitions=PARTITIONS))


@pytest.fixture(params=["mock", "tansu"])
def group(request, monkeypatch):
    if request.param == "tansu":
        metadata, commit, committed = {}, Member.commit, Member.committed

        def commit_with_metadata(member, commits):
            if is_accepted := commit(member, commits):
                metadata.update({key: each.metadata for key, each in commits.items()})
            return is_accepted

        def committed_with_metadata(member, partitions):
            return {key: Commit(each.offset, metadata.get(key)) for key, each in committed(member, partitions).items()}

        monkeypatch.setattr(Member, "commit", commit_with_metadata)
        monkeypatch.setattr(Member, "committed", committed_with_metadata)
    return request.getfixturevalue(f"{request.param}_group")


def test_a_broker_that_drops_the_metadata_is_refused(tansu_group, connect):
    tansu_group.send()
    with pytest.raises(Unavailable, match="does not keep the metadata"):
        read(connect(tansu_group.file()).stream(None), 1)


@pytest.mark.long
def test_a_group_can_use_the_protocol_in_which_the_broker_assigns_partitions(mock_group, connect):
    mock_group.send()
    settings = JOIN + '\ngroup = "g"\nproperties = { "group.protocol" = "consumer" }'
    hub = Hub(connect, text(mock_group.address, flow("in", "topic", RETRY_SOON), settings=settings)).start()
    run(lambda: mock_group.is_divided_among(hub), hub)


def test_a_group_that_does_not_answer_is_reported(connect):
    source = connect(text("127.0.0.1:1", flow("in", "topic"), settings=JOIN + '\ngroup = "g"\ntimeout = "1ms"'))
    with closing(Member(source.settings, source.folder)) as member, pytest.raises(Unavailable, match="does not answer"):
        member.join(["topic"])
        until(member.poll, SECONDS)


@pytest.mark.long
def test_a_hub_that_joins_a_group_goes_on_from_its_released_position(mock_group, connect):
    mock_group.send(2)
    position = {"topic": {partition: [1, 1.0] for partition in range(PARTITIONS)}}
    hub = Hub(connect, mock_group.file(), position).start()
    run(lambda: len(hub) >= PARTITIONS, hub)
    assert sorted(hub) == mock_group.sent[PARTITIONS:]
    hub.stop()
    mock_group.send()
    alone = Hub(connect, text(mock_group.address, flow("in", "topic")), hub.position).start()
    run(lambda: len(alone) >= PARTITIONS, alone)
    assert set(alone) == set(mock_group.sent[-PARTITIONS:])


@pytest.mark.long
def test_hubs_join_and_leave_while_messages_arrive(group, connect):
    first, second = Hub(connect, group.file()).start(), Hub(connect, group.file())
    run(lambda: group.send() or first, first)
    second.start()
    run(lambda: group.send() or (len(second) > 8 and first.partitions() == second.partitions() == 2), first, second)
    group.send()
    first.take_a_page_without_storing_it()
    first.stop()
    run(lambda: group.is_divided_among(first, second), second)


@pytest.mark.long
@pytest.mark.parametrize("has_stored", [False, True])
def test_the_last_page_of_a_killed_hub_stays_its_own(group, connect, has_stored):
    group.send(3)
    first = Hub(connect, group.file()).start()
    page = first.take_a_page_without_storing_it()
    if has_stored:
        first.step()
    first.kill()
    group.send(3)
    second = Hub(connect, group.file()).start()
    run(lambda: group.is_divided_among(page, second), second)
    first.start()
    run(lambda: group.send() or first.partitions() == second.partitions() == 2, first, second)
    run(lambda: group.is_divided_among(first, second), first, second)
    assert set(page) <= set(first)


@pytest.mark.long
@pytest.mark.parametrize("another_hub_goes_on", [False, True])
def test_a_standby_reads_again_what_its_store_has_not_received(group, connect, another_hub_goes_on):
    group.send()
    active, other = Hub(connect, group.file()).start(), Hub(connect, group.file())
    run(lambda: group.is_divided_among(active), active)
    standby = Hub(connect, group.file(), active.position)
    standby += active
    group.send(2)
    run(lambda: group.is_divided_among(active), active)
    active.kill()
    group.send()
    if another_hub_goes_on:
        run(lambda: group.is_divided_among(active, other), other.start())
    run(lambda: group.is_divided_among(standby, other), standby.start(), *[other] * another_hub_goes_on)
    assert set(active) <= set(standby)


@pytest.mark.long
def test_a_hub_that_has_lost_its_partitions_cannot_take_what_it_has_fetched(group, connect, monkeypatch):
    frozen = Hub(connect, group.file(**{"max.poll.interval.ms": 6000})).start()
    run(lambda: frozen.partitions() == PARTITIONS, frozen)
    group.send(2)
    second = Hub(connect, group.file()).start()
    run(lambda: group.is_divided_among(second), second)
    with monkeypatch.context() as patch:  # it was frozen just after it had asked the group
        patch.setattr(Member, "poll", lambda _: False)
        run(lambda: frozen or not frozen.partitions(), frozen)
    assert frozen == []
    run(lambda: group.send() or frozen, frozen, second)
    run(lambda: group.is_divided_among(frozen, second), frozen, second)


@pytest.mark.long
def test_a_log_that_is_shorter_than_the_groups_offset_is_reported(mock_group, connect):
    mock_group.send()
    hub = Hub(connect, mock_group.file(), {"topic": {0: [50, 1.0]}, IDENTITIES: {}}).start()
    run(lambda: len(hub) > PARTITIONS, hub)
    (report,) = set(hub) - set(mock_group.sent)
    assert "no longer has offset 50" in report


PROGRAM = """
import sys, time, crdtsync, crdtsync.hub
with crdtsync.open(sys.argv[1]) as node:
    hub = crdtsync.hub.run(node, crdtsync.hub.parse(sys.argv[2]))
    while True:
        node.sync()
        print(*node.keys("product:"), flush=True)
        time.sleep(0.2)
"""


class Process(list):
    """The ids that a real hub in a process of its own has."""

    def __init__(self, folder, file):
        self.folder, self.command = folder, [sys.executable, "-c", PROGRAM, folder, file]

    def start(self):
        self.process = subprocess.Popen(self.command, stdout=subprocess.PIPE, text=True)
        self.follower = threading.Thread(target=self.follow)
        self.follower.start()
        return self

    def follow(self):
        with self.process as process:
            for line in process.stdout:
                if line.endswith("\n"):
                    self[:] = line.replace("product:", "").split()

    def close(self):
        self.process.kill()
        self.follower.join()


@pytest.mark.long
@pytest.mark.timeout(900)
def test_real_hubs_are_killed_and_frozen_under_load(mock_group, tmp_path):
    def send_until(condition):
        def holds_after_sending():
            mock_group.send()
            return condition()

        until(holds_after_sending, SECONDS, every=0.05)

    def await_all_partitions(hub):
        known = len(mock_group.sent)
        send_until(lambda: len({int(id) % PARTITIONS for id in list(hub) if int(id) >= known}) == PARTITIONS)

    def await_a_share(hub):
        known = len(mock_group.sent)
        send_until(lambda: any(int(id) >= known for id in list(hub)))

    with ExitStack() as stack:
        first, second = (
            stack.enter_context(closing(Process(tmp_path / name, mock_group.file()).start())) for name in "ab"
        )
        await_a_share(first)
        await_a_share(second)
        first.close()
        await_all_partitions(second)
        await_a_share(first.start())
        second.process.send_signal(signal.SIGSTOP)
        await_all_partitions(first)
        second.process.send_signal(signal.SIGCONT)
        await_a_share(second)
        until(lambda: mock_group.is_divided_among(first, second), SECONDS)
    for hub in (first, second):
        with crdtsync.open(hub.folder) as node:
            assert not list(node.keys("~hub/dead/"))
