"""Malformed and oversized input ends its own connection with an error, and nothing else."""

import random
import socket
from collections import deque

import pytest

from crdtsync.redis import connection, contents, keyspace, replies, rounds, serve_redis
from crdtsync.redis.parser import Parser, ProtocolError
from crdtsync.redis.patterns import compile_pattern
from tests.lengths import cases, long_seeds
from tests.redis.wire import OK, Status, Wire, encode, refused
from tests.system.integration.waiting import until

PONG = Status("PONG")
PIECES = [b"*", b"$", b"\r\n", b"\r", b"\n", b"1", b"2", b"0", b"-1", b"a", b" ", b'"', b"'", b"\\", b"\0", b"9" * 20]
ARGUMENT_MAX = 5000
MIB = 1 << 20


def parse(data, cuts=()):
    """Return the requests in bytes that arrive in parts, and whether they end in an error."""
    requests = deque()
    reader = Parser(requests, ARGUMENT_MAX)
    try:
        for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
            reader.feed(data[start:end])
            assert reader.buffered < 100 * end + 100
    except ProtocolError as error:
        return list(requests), str(error)
    return list(requests), None


@pytest.mark.parametrize("seed", [0, *long_seeds(range(1, 1000))])
def test_fuzzed_parser(seed):
    """Valid input gives its requests. Any input gives the same however it is cut, and no other exception."""
    chance = random.Random(seed)

    def noise(most):
        return b"".join(chance.choices(PIECES, k=chance.randrange(most)))

    for _ in range(cases(2000)):
        sizes = [1, 2, 3, 5]
        requests = [[noise(5) for _ in range(chance.choice(sizes))] for _ in range(chance.randrange(1, 4))]
        if chance.random() < 0.02:
            requests[0].append(b"x" * ARGUMENT_MAX)
        data = b"".join(map(encode, requests))
        cuts = sorted(chance.sample(range(len(data)), 3))
        assert parse(data) == parse(data, cuts) == (requests, None)
        at = chance.randrange(len(data))
        data = data[:at] + noise(4) + data[at + chance.randrange(3) :]
        bytewise = range(1, len(data)) if len(data) < 200 else [1]
        assert parse(data) == parse(data, bytewise) == parse(data, sorted(chance.sample(range(len(data)), 2))), data


def test_inline_commands():
    line = b"""\r\nSET "a b\\x41\\n" 'it\\'s' plain\r\n*0\r\nPING\n"""
    assert parse(line) == ([[b"SET", b"a bA\n", b"it's", b"plain"], [b"PING"]], None)


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"*x\r\n", "invalid multibulk length"),
        (b"*2000000000\r\n", "may have 100,000 arguments"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"*1\r\n*1\r\n", "expected '$', got '*'"),
        (b"*1\r\n$1\r\nab\r\n", "longer than its bulk length"),
        (b'GET "open\r\n', "unbalanced quotes"),
        (b"x" * 70_000, "too big inline request"),
        (b"POST / HTTP/1.1\r\n\r\nFLUSHALL\r\n", "not HTTP"),
        (b"*1\r\n$600000000\r\n", "invalid bulk length"),
        (encode(["MSET", *[b"x" * MIB] * 18]), "a command may have 16,777,216 bytes"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_connection_ends_after_the_earlier_commands(node, connect, data, error):
    wire = connect()
    wire.socket.sendall(encode("INCR before") + data + encode("INCR after"))
    assert wire.read() == 1
    assert refused(wire.read(), error)
    assert wire.is_closed()
    assert connect()("KEYS *") == [b"before"]
    assert node.status()["counters"]["bad_request"] == 1


def test_a_transaction_that_is_too_large_ends_the_connection(node, wire):
    assert refused(wire.pipeline("MULTI", *[["SET", "k", b"x" * MIB]] * 16)[-1], "one MULTI may have")
    assert wire.is_closed() and "k" not in node


def test_limits_of_one_command_leave_the_connection_open(wire, monkeypatch):
    monkeypatch.setattr(replies, "REPLY_BYTES_MAX", 1000)
    wire.pipeline(["SET", "k", "x" * 600], "SADD s a")
    for command, error in [
        ("MGET k k", "The reply would have more"),
        ("SRANDMEMBER s -99999999999", "The reply would have more"),
        ("SETRANGE k 99999999999 x", "the limit is 8,388,608"),
        (["SET", "k", b"x" * 9 * MIB], "the limit is 8,388,608"),
        (["SADD", "s", "b", b"x" * 70_000], "An element takes"),
        (["KEYS", "*" * 2000], "a pattern may have"),
        (["NO\r\n+SUCH"], "unknown command 'NO  +SUCH'"),
    ]:
        assert refused(wire(command), error), error
    assert wire.pipeline("STRLEN k", "SCARD s") == [600, 1]


def test_a_key_that_is_too_large_to_read_whole_can_be_scanned(wire, monkeypatch):
    monkeypatch.setattr(contents, "WHOLE_KEY_BYTES_MAX", 10_000)
    monkeypatch.setattr(keyspace, "PAGE_BYTES_MAX", 1000)
    wire(["HSET", "h", *range(600)])
    assert refused(wire("HKEYS h"), "Read it with HSCAN")
    assert len(set(wire.scan("HSCAN", "h"))) == 600


def test_a_pattern_with_many_stars_ends():
    assert not compile_pattern(b"*a" * 200 + b"b").matches(b"a" * 30_000)


def test_a_client_may_write_a_long_pipeline_before_it_reads(wire):
    wire("SET", "k", "x" * 5000)
    assert wire.pipeline(*["GET k", "INCR n"] * 3000)[-1] == 3000


def test_requests_are_answered_after_the_client_has_closed_its_side(wire):
    wire.socket.sendall(b"INCR a\r\nINCR a\r\n")
    wire.socket.shutdown(socket.SHUT_WR)
    assert (wire.read(), wire.read(), wire.is_closed()) == (1, 2, True)


def test_nothing_runs_after_quit(node, wire):
    wire.socket.sendall(b"QUIT\r\nSET a 1\r\n")
    assert (wire.read(), wire.is_closed(), node.get("a")) == (OK, True, None)


def connections(node):
    return node.status()["service"][0]["connections"]


def test_a_slow_reader_waits_and_one_that_reads_nothing_is_closed(node, connect, monkeypatch):
    monkeypatch.setattr(connection, "UNREAD_BYTES_MAX", MIB)
    slow, other = connect(), connect()
    other("SET", "k", b"x" * (MIB // 2))
    assert len(slow.pipeline(*["GET k"] * 60)) == 60
    monkeypatch.setattr(connection, "STALL_SECONDS", 0.05)
    slow.socket.sendall(encode("GET k") * 200 + encode("SET late 1"))
    until(lambda: connections(node) == 1, 60)
    assert other("EXISTS late") == 0


def test_the_connection_that_holds_the_most_is_closed_when_all_hold_too_much(node, connect, monkeypatch):
    monkeypatch.setattr(rounds, "BUFFERED_BYTES_MAX", 100_000)
    small, large = connect(), connect()
    request = encode(["SET", "k", b"x" * 90_000])
    small.socket.sendall(request[:30_000])
    large.socket.sendall(request[:80_000])
    assert large.is_closed()
    small.socket.sendall(request[30_000:])
    assert small.read() == OK


def test_the_limit_of_connections(node, stack, monkeypatch):
    monkeypatch.setattr(rounds, "CONNECTIONS_MAX", 2)
    address = stack.enter_context(serve_redis(node, "127.0.0.1:0")).address
    first, second, third = (stack.enter_context(Wire(address)) for _ in range(3))
    assert refused(third.read(), "max number of clients") and third.is_closed()
    assert second("PING") == PONG
    first.close()
    until(lambda: connections(node) == 1, 60)
    assert stack.enter_context(Wire(address))("PING") == PONG
