"""The line that the other tests of this folder measure with."""

import socket
import time

import pytest

from crdtsync.devtools.demo.line import Line
from tests.hub.helpers import until
from tests.transport.test_proxy import assert_reset, call, echo, exchange, receive  # noqa: F401


@pytest.fixture
def server(request):
    return request.getfixturevalue("echo")


@pytest.fixture
def line(server):
    with Line(server.socket.getsockname()[1]) as line:
        yield line


def test_a_measurement_counts_trips_bytes_and_connections(line):
    with call(line.address) as first:
        exchange(first, b"before")
        with line.measure() as traffic, call(line.address) as second:
            exchange(first, b"one")
            exchange(second, b"two")
        exchange(first, b"after")
    assert (traffic.trips, traffic.bytes_up, traffic.bytes_down, traffic.opened, traffic.most_open) == (2, 6, 6, 1, 2)
    assert [request[1:] for request in traffic.requests] == [(1, b"one"), (2, b"two")]
    assert line.total.trips == 4
    until(lambda: line.connections() == 0)


def test_requests_that_await_no_answer_are_one_trip(line, server):
    line.blackhole("from_target")
    with call(line.address) as connection:
        connection.sendall(b"a")
        until(lambda: server.got == b"a")
        connection.sendall(b"b")
        until(lambda: server.got == b"ab")
    assert line.total.trips == 1


def test_delay_and_rate_add_up_and_outlast_a_cut(line):
    line.round_trip, line.bits_per_second = 0.02, 800_000
    line.cut()
    assert_reset(line.address)
    line.heal()
    began = time.monotonic()
    with call(line.address) as connection:
        exchange(connection, bytes(5000))
    assert time.monotonic() - began >= 0.02 + 0.02 + 0.05  # the handshake, the trip and the bytes; no upper bound


def test_silence_loses_answers_and_handshakes_until_it_ends(line, server):
    line.silence_after(b"COMMIT")
    with call(line.address) as connection:
        exchange(connection, b"BEGIN ")
        connection.sendall(b"COMMIT")
        until(lambda: server.got == b"BEGIN COMMIT")
        with pytest.raises(TimeoutError):
            socket.create_connection(("127.0.0.1", line.port), timeout=0.05)
        assert line.is_silent and line.total.bytes_down == len(b"BEGIN ")
        line.heal()
        assert receive(connection, 6) == b"COMMIT"


@pytest.mark.long
@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_two_sites_catch_up_after_a_cut(two_sites, kind):
    sites = two_sites(kind)
    sites.near.run("CREATE TABLE note (id int PRIMARY KEY)", "INSERT INTO note VALUES (1)")
    sites.init()
    sites.start()
    sites.wait_for("note")
    sites.line.cut()
    sites.far.run("INSERT INTO note VALUES (2)")
    with sites.line.measure() as traffic:
        sites.line.heal()
        sites.wait_for("note")
    assert traffic.opened > 0
