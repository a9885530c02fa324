"""The server's own handling of sockets and TLS, with clients that are slow, silent or abrupt."""

import errno
import logging
import select
import socket
import ssl
import struct

import pytest

import crdtsync
from crdtsync.redis import acceptor, connection, executor, parser, serve_redis
from tests.redis.wire import OK, Status, Wire, encode
from tests.security import support
from tests.system.integration.waiting import until

PONG = Status("PONG")
LARGE = bytes(range(256)) * 2000
REPLIES = 40  # of that size, which is more than the network buffers


def connections(node):
    return node.status()["service"][0]["connections"]


@pytest.fixture(params=["plaintext", "tls", "without epoll"])
def served(request, stack, tmp_path, monkeypatch):
    """A node, and a function that connects to it."""
    settings, context = {}, None
    if request.param == "without epoll":
        monkeypatch.delattr(select, "epoll", raising=False)
    if request.param == "tls":
        paths = support.write(tmp_path / "node", support.node_pair("a"))
        settings, context = support.settings(paths), ssl.create_default_context(cafile=paths.tls_ca)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    node = stack.enter_context(crdtsync.open(None, **settings))
    address = stack.enter_context(serve_redis(node, "127.0.0.1:0")).address
    return node, lambda tls=context: stack.enter_context(Wire(address, tls))


def test_all_replies_arrive_before_the_end(served):
    node, connect = served
    wire = connect()
    wire.socket.sendall(encode(["SET", "k", LARGE]) + encode("GET k") * REPLIES + b"INCR done\r\nQUIT\r\nINCR done\r\n")
    until(lambda: node.get("done"), 60)
    assert [wire.read() for _ in range(REPLIES + 3)] == [OK, *[LARGE] * REPLIES, 1, OK]
    assert wire.is_closed() and node.get("done") == 1


@pytest.mark.parametrize("last", ["PING", "QUIT"])
def test_a_client_that_resets_with_unread_replies_is_forgotten(served, last):
    node, connect = served
    wire = connect()
    wire.socket.sendall(encode(["SET", "k", LARGE]) + encode("GET k") * REPLIES + b"INCR done\r\n" + encode(last))
    until(lambda: node.get("done"), 60)
    wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    wire.close()
    until(lambda: connections(node) == 0, 60)


def test_a_client_that_stays_after_its_last_reply_is_closed(served, monkeypatch):
    monkeypatch.setattr(connection, "LINGER_SECONDS", 0.01)
    monkeypatch.setattr(connection, "STALL_SECONDS", 0.05)
    node, connect = served
    assert connect().pipeline(["SET", "k", LARGE], "QUIT") == [OK, OK]
    connect().socket.sendall(encode("GET k") * REPLIES + b"INCR done\r\nQUIT\r\n")
    until(lambda: node.get("done") and connections(node) == 0, 60)


def test_commands_wait_for_a_slow_reader_and_then_go_on(served, monkeypatch):
    monkeypatch.setattr(connection, "UNREAD_BYTES_MAX", len(LARGE))
    node, connect = served
    slow, other = connect(), connect()
    assert slow("SET", "k", LARGE) == OK
    slow.socket.sendall(b"INCR begun\r\n" + encode("GET k") * REPLIES + b"INCR done\r\n")
    until(lambda: node.get("begun"), 60)
    assert [other("EXISTS done") for _ in range(REPLIES)] == [0] * REPLIES  # each takes a round
    assert [slow.read() for _ in range(REPLIES + 2)] == [1, *[LARGE] * REPLIES, 1]


def test_a_pipeline_that_fills_each_round_takes_turns_with_other_clients(node, connect, monkeypatch):
    monkeypatch.setattr(executor, "REPLY_BYTES_AT_ONCE", 1)
    busy, other = connect(), connect()
    serve, unsent = executor.Executor.serve, [encode("GET n")]

    def serve_and_interrupt(*arguments):
        serve(*arguments)
        if unsent:
            other.socket.sendall(unsent.pop())

    monkeypatch.setattr(executor.Executor, "serve", serve_and_interrupt)
    busy.socket.sendall(encode("INCR n") * 100)
    assert int(other.read()) < 100
    assert [busy.read() for _ in range(100)] == list(range(1, 101))


def test_replies_go_on_after_the_client_has_closed_its_side(served):
    _, connect = served
    wire = connect()
    wire.socket.sendall(encode(["SET", "k", LARGE]) + encode("GET k") * REPLIES)
    socket.socket.shutdown(wire.socket, socket.SHUT_WR)  # that of an SSLSocket would also stop decrypting
    assert [wire.read() for _ in range(REPLIES + 1)] == [OK, *[LARGE] * REPLIES]
    assert wire.is_closed()


@pytest.mark.parametrize("served", ["tls"], indirect=True)
def test_tls_ends_a_silent_handshake_and_a_corrupt_record(served, monkeypatch):
    node, connect = served
    corrupt, polite = connect(), connect()
    assert corrupt("PING") == polite("PING") == PONG
    monkeypatch.setattr(connection, "HANDSHAKE_SECONDS", 0.01)
    assert connect(tls=None).is_closed()
    socket.socket.sendall(corrupt.socket, b"\x17\3\3\0\x20" + bytes(32))
    until(lambda: connections(node) == 1, 60)
    assert polite("PING") == PONG
    polite.socket.unwrap()  # waits for the server's end of TLS
    polite.close()
    until(lambda: connections(node) == 0, 60)


def test_accepting_goes_on_after_a_shortage_of_files(connect, monkeypatch, caplog):
    accept, failures = socket.socket.accept, [OSError(errno.EMFILE, "Too many open files")]

    def accept_or_fail(listening):
        if failures:
            raise failures.pop()
        return accept(listening)

    monkeypatch.setattr(acceptor, "PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(socket.socket, "accept", accept_or_fail)
    assert connect()("PING") == PONG
    assert "Too many open files" in caplog.text


@pytest.mark.parametrize(("owner", "name"), [(parser.Parser, "feed"), (executor.Executor, "serve")])
def test_a_bug_ends_its_connection_and_not_the_server(connect, monkeypatch, caplog, owner, name):
    faulty, other = connect(), connect()
    with monkeypatch.context() as patch:
        patch.setattr(owner, name, lambda *_: 1 / 0)
        faulty.socket.sendall(b"PING\r\n")
        assert faulty.is_closed()
    assert other("PING") == PONG
    assert logging.ERROR in [record.levelno for record in caplog.records]
    caplog.clear()
