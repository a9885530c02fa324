"""The substitutes that Windows and macOS get for Unix sockets, `epoll` and /proc work on Linux too."""

import select
import selectors
import socket
import subprocess
import sys
import threading
from contextlib import closing

import pytest

from crdtsync.hub.connectors.mysql.settings import Address
from crdtsync.hub.connectors.redis.settings import RedisSettings
from crdtsync.support.portable import epoll, local_sockets


@pytest.fixture
def port_file(tmp_path, monkeypatch):
    monkeypatch.setattr(local_sockets, "HAS_UNIX_SOCKETS", False)
    return tmp_path / "calls.sock"


def greet_one_caller(listener):
    def greet():
        with listener.accept()[0] as connection:
            connection.sendall(b"welcome")

    (thread := threading.Thread(target=greet)).start()
    return thread


def test_a_port_file_admits_only_the_callers_that_have_read_it(port_file):
    with local_sockets.listen(port_file, 2) as listener:
        greeting = greet_one_caller(listener)
        with socket.create_connection(listener.getsockname(), 30) as stranger:
            stranger.sendall(bytes(local_sockets.SECRET_BYTES))
            assert stranger.recv(100) == b""
        with local_sockets.dial(port_file, 30) as caller:
            assert caller.recv(100) == b"welcome"
        greeting.join()


def test_a_caller_does_not_trust_another_listener_on_the_port_of_a_killed_one(port_file):
    with local_sockets.listen(port_file, 1) as killed:
        address = killed.getsockname()
    with socket.create_server(address) as other:
        greeting = greet_one_caller(other)
        with pytest.raises(ConnectionRefusedError):
            local_sockets.dial(port_file, 30)
        greeting.join()


def test_a_port_that_is_slow_to_refuse_has_no_listener(port_file, monkeypatch):
    def time_out(*_):
        raise TimeoutError

    local_sockets.listen(port_file, 1).close()
    monkeypatch.setattr(socket.socket, "connect", time_out)
    with pytest.raises(ConnectionRefusedError):
        local_sockets.dial(port_file, 1)


def test_a_deep_directory_has_a_socket_without_proc(tmp_path, monkeypatch):
    monkeypatch.setattr(local_sockets, "OWN_DESCRIPTORS", str(tmp_path / "missing"))
    path = tmp_path / ("deep" * 30) / "calls.sock"
    with pytest.raises(FileNotFoundError):
        local_sockets.dial(path, 30)
    path.parent.mkdir()
    with local_sockets.listen(path, 1) as listener, local_sockets.dial(path, 30) as caller:
        greet_one_caller(listener).join()
        assert caller.recv(100) == b"welcome"
    assert local_sockets.exists(path)


def test_a_command_gets_its_arguments_unexpanded_on_windows():
    program = (
        "import click.core, os, types; click.core.os = types.SimpleNamespace(**vars(os) | {'name': 'nt'});"
        "from crdtsync.cli.main import main; main()"
    )
    assert "'~'" in subprocess.run([sys.executable, "-c", program, "~"], capture_output=True, text=True).stderr


def test_connectors_refuse_a_unix_socket_where_there_are_none(monkeypatch):
    monkeypatch.setattr(local_sockets, "HAS_UNIX_SOCKETS", False)
    with pytest.raises(ValueError, match="do not work on Windows"):
        RedisSettings(url="unix:///run/redis.sock")
    with pytest.raises(ValueError, match="do not work on Windows"):
        Address.parse("mysql://user@localhost/shop?socket=/run/mysqld.sock")


def test_a_wait_with_select_notices_a_socket_that_another_thread_adds(monkeypatch):
    is_waiting, found = threading.Event(), []

    class Selector(selectors.SelectSelector):
        def _select(self, reading, *others):
            reading = list(reading)
            is_waiting.set()
            return select.select(reading, *others)

    def wait():
        while not found:
            found.extend(waiting.poll(-1))

    monkeypatch.setattr(selectors, "DefaultSelector", Selector)
    ours, theirs = socket.socketpair()
    with closing(epoll.SelectorEpoll()) as waiting, ours, theirs:
        (thread := threading.Thread(target=wait, daemon=True)).start()
        is_waiting.wait()
        theirs.send(b"x")
        waiting.register(ours, epoll.READABLE)
        thread.join(60)
        assert found == [(ours.fileno(), epoll.READABLE)]
