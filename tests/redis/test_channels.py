"""Published messages reach the subscribers of every member, once and in order."""

import msgspec
import pytest

from crdtsync.devtools.ports import free_port
from crdtsync.redis import connection
from crdtsync.redis.channels import broker, relay
from tests.cli.running import started
from tests.redis.wire import Wire, encode, refused
from tests.system.integration.waiting import until

CONVERSATION = """
UNSUBSCRIBE; PUBLISH a 0; SUBSCRIBE a b a; PSUBSCRIBE a*; SSUBSCRIBE a; PING; PING x; GET k; PUBLISH a 1; PUBLISH ab 2
SPUBLISH a 3; PUBSUB NUMSUB a c; PUBSUB CHANNELS a*; PUBSUB NUMPAT; PUBSUB SHARDCHANNELS; PUBSUB SHARDNUMSUB a
UNSUBSCRIBE a c; UNSUBSCRIBE; PUNSUBSCRIBE; SUNSUBSCRIBE; GET k; SUBSCRIBE a; RESET; QUIT
"""


@pytest.mark.slow
@pytest.mark.parametrize("protocol", [2, 3])
def test_a_subscriber_reads_what_it_would_from_redis(wire, redis, protocol):
    commands = [each for each in CONVERSATION.replace("\n", ";").split(";") if each]
    commands = [each for each in commands if protocol == 3 or "PUBSUB" not in each]

    def transcript(client):
        client("HELLO", protocol)
        client.socket.sendall(b"".join(map(encode, commands)))
        return client.rest()

    assert transcript(wire) == transcript(redis)


def test_messages_cross_the_cluster_in_order(crdtsync_cluster, wire_to):
    cluster = crdtsync_cluster(3)  # the last has no listener, and the first has two
    publisher, near, far = map(wire_to, [cluster[0], cluster[0], cluster[1]])
    for subscriber in near, far:
        assert subscriber("SUBSCRIBE news") == [b"subscribe", b"news", 1]
    assert publisher.pipeline("PUBSUB NUMSUB news", "PUBSUB CHANNELS", "INCR n") == [[b"news", 2], [b"news"], 1]
    for number in range(200):
        publisher("PUBLISH", "news", number)
    for subscriber in near, far:
        assert [int(subscriber.read()[2]) for _ in range(200)] == list(range(200))
    assert cluster[0].status()["service"][0]["dropped_messages"] == {}


def test_what_a_partition_loses_is_counted_and_not_sent_later(crdtsync_cluster, wire_to, monkeypatch):
    monkeypatch.setattr(relay, "CALL_SECONDS", 1)
    cluster = crdtsync_cluster(2)
    publisher, subscriber = map(wire_to, cluster)
    subscriber("SUBSCRIBE news")
    cluster.partition(0)
    assert publisher.pipeline("PUBLISH news lost", "PUBSUB NUMSUB news") == [0, [b"news", 0]]
    until(lambda: cluster[0].status()["service"][0]["dropped_messages"] == {cluster[1].name: 1}, 30)
    cluster.heal()
    until(lambda: publisher("PUBSUB NUMSUB news")[1], 30)
    publisher("PUBLISH news later")
    assert subscriber.read() == [b"message", b"news", b"later"]


def test_a_batch_that_has_been_overtaken_is_not_delivered(node, wire):
    wire("SUBSCRIBE news")
    for number in 2, 1, 3:
        batch = relay.Batch(b"sender", number, [(b"", b"news", b"%d" % number)], [])
        node.call(node.name, relay.CALL, msgspec.msgpack.encode(batch), timeout=30)
    assert [wire.read()[2], wire.read()[2]] == [b"2", b"3"]


def test_only_a_committed_transaction_publishes_and_only_once(wire, connect):
    subscriber, failing = connect(), ["SADD", "s", "x" * 70_000]
    subscriber("SUBSCRIBE news")
    assert refused(wire.pipeline("MULTI", "PUBLISH news discarded", failing, "EXEC")[-1], "EXECABORT")
    endless = "while true do redis.call('PUBLISH', 'news', ARGV[1]) end"
    assert refused(wire("EVAL", endless, 0, "x" * 900_000), "may publish")
    wire.pipeline(["EVAL", "redis.call('PUBLISH', 'news', 'once')", 0], failing, "MULTI", "PUBLISH news last", "EXEC")
    assert [subscriber.read()[2], subscriber.read()[2]] == [b"once", b"last"]


def test_a_slow_subscriber_is_disconnected_and_the_others_go_on(node, wire, connect, monkeypatch):
    monkeypatch.setattr(connection, "UNHEARD_BYTES_MAX", 1_000_000)
    slow, quick, message = connect(), connect(), b"x" * 300_000
    slow("SUBSCRIBE news"), quick("SUBSCRIBE news")
    for _ in range(100):
        receivers = wire("PUBLISH", "news", message)
        assert quick.read()[2] == message
    assert receivers == 1 and node.status()["counters"]["server_busy"] == 1


def test_subscriptions_are_limited_and_end_with_their_connection(wire, connect, monkeypatch):
    monkeypatch.setattr(broker, "SUBSCRIPTION_BYTES_MAX", 500)
    (first := connect())("PSUBSCRIBE *")
    assert refused(wire("SUBSCRIBE b"), "may take 500 bytes")
    first.close()
    until(lambda: wire("PUBSUB NUMPAT") == 0, 30)
    assert wire("SUBSCRIBE b") == [b"subscribe", b"b", 1]


@pytest.mark.long
def test_the_largest_message_crosses_between_processes(stack, tmp_path):
    peer, message = f"127.0.0.1:{free_port()}", b"x" * (8 << 20)
    east = stack.enter_context(started(tmp_path / "east", "--listen", peer, "--redis", "127.0.0.1:0"))
    west = stack.enter_context(started(tmp_path / "west", "--join", peer, "--redis", "127.0.0.1:0"))
    publisher, subscriber = (stack.enter_context(Wire(each.addresses["redis"])) for each in (east, west))
    subscriber("SUBSCRIBE news")
    until(lambda: publisher("PUBSUB NUMSUB news")[1], 60)
    publisher.pipeline(["PUBLISH", "news", message], "PUBLISH news last")
    assert [subscriber.read()[2], subscriber.read()[2]] == [message, b"last"]
    assert west.end() == 0 and publisher("PUBSUB NUMSUB news") == [b"news", 0]
