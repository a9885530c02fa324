"""A blocking pop waits for a member from any client or node, and takes none for a client that has left."""

import pytest

from tests.redis.wire import NULL_ARRAY, encode, refused
from tests.system.integration.waiting import until


def blocked(wire, *commands):
    """Send commands, and return once the first of them waits. It runs in the same round as the ECHO before it."""
    wire.socket.sendall(b"".join(map(encode, ["ECHO sent", *commands])))
    assert wire.read() == b"sent"
    return wire


def test_waiting_clients_are_served_in_order(wire, connect):
    first, second = blocked(connect(), "BZPOPMIN y z 0", "INCR n"), blocked(connect(), "BZMPOP 1e9 1 z MAX")
    assert wire.pipeline("BZPOPMIN z 0.01", "EXISTS n", "ZADD z 1 a") == [NULL_ARRAY, 0, 1]
    assert (first.read(), first.read()) == ([b"z", b"a", b"1"], 1)
    wire("ZADD", "z", *(number // 2 for number in range(6000)))  # which takes several steps to index
    assert second.read() == [b"z", [[b"2999", b"2999"]]]


def test_a_member_from_another_node_ends_the_wait(crdtsync_cluster, wire_to):
    one, other = map(wire_to, crdtsync_cluster(2))
    blocked(one, "BZPOPMAX z 0")
    other("ZADD z 1 a 2 b")
    assert one.read() == [b"z", b"b", b"2"]


@pytest.mark.parametrize("behind", [[], ["PING"]])
def test_a_client_that_has_left_takes_nothing(server, wire, connect, behind):
    blocked(connect(), "BZPOPMIN z 0", *behind).close()
    until(lambda: server.status()["connections"] == 1, 30)
    assert [wire("ZADD z 1 a"), wire("ECHO later"), wire("ZCARD z")] == [1, b"later", 1]


def test_too_many_keys_get_an_error(wire):
    assert refused(wire("BZPOPMIN", *range(1001), 0), "1,000 keys")
    assert [wire("ZADD 5 1 a"), wire("ZCARD 5")] == [1, 1]
