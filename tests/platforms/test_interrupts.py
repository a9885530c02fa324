"""Ctrl+C ends the calls that wait for long, although the signal itself wakes no waiting thread, as on Windows."""

import queue
import signal
import socket
import threading

import pytest

import crdtsync
from crdtsync.client.sync.bidi_stream import BidiStream
from crdtsync.node.engine_thread import PendingCall
from crdtsync.sharing.wire import Wire
from crdtsync.support.portable import waits
from crdtsync.support.portable.sockets import receive

HOUR = 3600


@pytest.fixture(autouse=True)
def slices(monkeypatch):
    monkeypatch.setattr(waits, "SIGNALS_END_WAITS", False)
    monkeypatch.setattr(waits, "SLICE_SECONDS", 0.01)


@pytest.fixture
def node():
    with crdtsync.open(None) as opened:
        yield opened


def interrupt(call, *arguments):
    """Raise the signal on another thread, as the console of Windows does.  The call has to end with it."""
    console = threading.Timer(0.2, signal.raise_signal, [signal.SIGINT])
    try:
        with pytest.raises(KeyboardInterrupt):
            console.start()
            call(*arguments)
    finally:
        console.cancel()


@pytest.mark.parametrize("timeout", [None, HOUR])
def test_a_nodes_watcher_is_interrupted_and_goes_on(node, timeout):
    with node.watch() as changes:
        interrupt(changes.next, timeout)
        node.flag("open").enable()
        assert changes.next(timeout).key == "open"


def test_a_clients_watcher_is_interrupted_and_goes_on(node):
    with crdtsync.serve(node) as server, crdtsync.connect(server.address) as client, client.watch() as changes:
        interrupt(next, changes)
        node.flag("open").enable()
        assert next(changes).key == "open"


def test_a_wait_for_a_cluster_is_interrupted():
    with socket.create_server(("127.0.0.1", 0)) as silent, crdtsync.open(None, listen="127.0.0.1:0") as node:
        interrupt(node.join, f"127.0.0.1:{silent.getsockname()[1]}", HOUR)


def test_a_wait_for_the_engine_is_interrupted():
    interrupt(PendingCall(print).wait, None)


def test_a_wait_for_a_streams_answer_is_interrupted():
    echo = BidiStream(lambda requests: requests)
    interrupt(echo.next, HOUR)
    assert echo.exchange(b"request", HOUR) == b"request"
    echo.end()


def test_a_wait_for_a_directorys_node_is_interrupted():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        interrupt(Wire(ours, 100).receive)


@pytest.mark.parametrize("timeout", [0.001, 0.05])
def test_a_wait_in_slices_ends_at_its_timeout(timeout):
    assert not waits.wait_until(threading.Event().wait, timeout)
    with pytest.raises(queue.Empty):
        waits.take(queue.SimpleQueue(), timeout)
    ours, theirs = socket.socketpair()
    with ours, theirs, pytest.raises(TimeoutError):
        ours.settimeout(timeout)
        receive(ours, 1)


def test_a_wait_outlasts_its_first_slice():
    items = queue.SimpleQueue()
    threading.Timer(0.05, items.put, [None]).start()
    assert waits.take(items, HOUR) is None
