"""A node sends its last writes when it closes or its process exits, and warns of those that it cannot send."""

import json
import socket
import subprocess
import sys
import time

import pytest

import crdtsync
from tests.node.test_edge import SERVER, site  # noqa: F401
from tests.platforms.marks import needs
from tests.system.integration.waiting import until

OPEN = """
import json, os, sys, crdtsync

def open_node():
    return crdtsync.open(sys.argv[1] or None, **json.loads(sys.argv[2]))

def work():
    open_node().gcounter("n").increment()
"""
CHILD = """
import multiprocessing
if __name__ == "__main__":
    child = multiprocessing.get_context({!r}).Process(target=work)
    child.start()
    child.join()
"""
NODE_FROM_IMPORT = """
if __name__ != "__main__":
    node = open_node()

def work():
    node.gcounter("n").increment()
"""
# Celery's prefork worker ends in this way.
CELERY = """
import types
receivers = []
signal = types.SimpleNamespace(connect=receivers.append)
sys.modules["celery.signals"] = types.SimpleNamespace(worker_process_shutdown=signal)
work()
for receiver in receivers:
    receiver(signal=signal, sender=None, pid=os.getpid(), exitcode=0)
os._exit(0)
"""
FORKS = """
import multiprocessing
work()
child = multiprocessing.get_context("fork").Process()
child.start()
child.join()
"""
KEEPS_WRITING = """
import threading
node = open_node()
node.gcounter("n").increment()
threading.Thread(target=lambda: all(node.gcounter("m").increment() or 1 for _ in iter(int, 1)), daemon=True).start()
"""
EDGE, MEMBER = {"role": "edge"}, {"listen": "127.0.0.1:0"}
HELD_BACK = {"push_delay": 0.2, "close_timeout": 300.0}  # so that only waiting gets a write out


def run(tmp_path, program, settings, directory=""):
    """Run a program, and return its standard error."""
    (script := tmp_path / "program.py").write_text(OPEN + program)
    arguments = [sys.executable, script, directory, json.dumps(settings)]
    return subprocess.run(arguments, capture_output=True, text=True, check=True, timeout=60).stderr


@pytest.fixture
def server():
    with crdtsync.open(None, listen="127.0.0.1:0", close_timeout=0.1) as server:
        yield server


def long(*values, id):
    return pytest.param(*values, id=id, marks=pytest.mark.long)


@pytest.mark.parametrize(
    ("program", "role"),
    [
        pytest.param("work()", EDGE, id="edge"),
        pytest.param(CHILD.format("fork"), MEMBER, id="forked member", marks=needs("fork")),
        long("work()", MEMBER, id="member"),
        long(CHILD.format("spawn"), EDGE, id="spawn"),
        long("import multiprocessing; multiprocessing.set_forkserver_preload([])" + NODE_FROM_IMPORT
             + CHILD.format("forkserver"), EDGE, id="opened by an import"),
        long(CELERY, EDGE, id="celery"),
        long(KEEPS_WRITING, EDGE, id="daemon thread"),
    ],
)  # fmt: skip
def test_a_process_that_ends_without_close_sends_its_write(tmp_path, server, program, role):
    assert run(tmp_path, program, HELD_BACK | role | {"join": server.address}) == ""
    assert server.get("n") == 1


@pytest.mark.long
@pytest.mark.parametrize("role", [EDGE, MEMBER, {}], ids=["edge", "member", "member without a port"])
def test_a_command_with_a_directory_sends_each_write_or_warns_once(tmp_path, server, role):
    settings, directory = role | {"join": server.address, "close_timeout": 300.0}, tmp_path / "node"
    for total in (1, 2):
        assert run(tmp_path, "work()", settings, directory) == ""
        assert server.get("n") == total
    server.close()
    for program in (CHILD.format("spawn"), FORKS):  # the one has two hooks, and the other two processes
        warnings = [line for line in run(tmp_path, program, settings, directory).splitlines() if "stops with" in line]
        assert len(warnings) == 1 and "they stay in its directory" in warnings[0]


@pytest.mark.parametrize("name", ["a", "z"])  # the higher name waits before it dials
def test_close_of_a_member_that_has_just_started_dials_for_its_write(site, name, caplog):  # noqa: F811
    server = site.server()
    for total in (1, 2, 3):
        with site.open(name, listen="127.0.0.1:7402", join=SERVER, close_timeout=300.0) as member:
            member.gcounter("n").increment()
        assert server.get("n") == total
    assert "stops with" not in caplog.text


def test_close_of_a_member_warns_only_of_writes_that_no_peer_has(site, caplog):  # noqa: F811
    server = site.server()
    member = site.open("b", listen="127.0.0.1:7402", join=SERVER, close_timeout=300.0)
    server.gcounter("n").increment()
    server.close()
    until(lambda: not member.online, what="the link is down")
    assert "stops with" not in caplog.text
    member.set_many(["x", "y"], [1, 2])
    member.close()
    assert "b: stops with changes that no other member has confirmed (2); they stay in its directory" in caplog.text


def test_close_does_not_warn_of_a_retirement_that_no_peer_has(site, caplog):  # noqa: F811
    server = site.server()
    member = site.open("b", listen="127.0.0.1:7402", join=SERVER, close_timeout=300.0)
    server.gcounter("n").increment()
    member.wait_for(server.token(), timeout=20)
    server.close()
    store = member._store
    store.retirements.propose("default", store.buckets.clock("default"))
    member.close()
    assert "stops with" not in caplog.text


def test_a_silent_peer_costs_close_timeout(server, caplog):
    settings = {"role": "edge", "join": server.address, "close_timeout": 0.2, "connect_timeout": 60.0}
    edge = crdtsync.open(None, **settings)
    server.close()
    until(lambda: not edge.online, what="the link is down")
    with socket.create_server(("127.0.0.1", int(settings["join"].rpartition(":")[2]))):  # it never answers
        edge.gcounter("n").increment()
        began = time.monotonic()
        edge.close()
    assert 0.2 <= time.monotonic() - began < 20
    assert "no server has confirmed (1); they are lost" in caplog.text


@pytest.mark.long
def test_a_forked_child_exits_without_waiting_for_the_transport_of_its_parent(tmp_path):
    program = "node = open_node()\nif not os.fork():\n    sys.exit()\nos.wait()"
    assert "did not respond" not in run(tmp_path, program, MEMBER)
