"""An edge node that is opened again catches up with a server that is in reach, and opens promptly without one."""

import socket
import time

import pytest

import crdtsync
from crdtsync.node import network
from tests.node.test_edge import NOBODY, SERVER, site  # noqa: F401


@pytest.fixture
def patient(monkeypatch):
    """Make the limits so long that a test would notice one that ends its wait."""
    monkeypatch.setattr(network, "DIAL_WAIT", 600.0)
    monkeypatch.setattr(network, "CATCH_UP_WAIT", 600.0)


@pytest.mark.parametrize("join", [[SERVER], [NOBODY, SERVER]])
def test_the_first_reads_see_what_the_server_has(site, patient, join):  # noqa: F811
    server = site.server()
    for version in range(4):
        server.lwwregister("price").set(version)
        server.bucket(f"new-{version}").flag("open").enable()
        with site.edge(join=join) as edge:
            assert (edge.get("price"), edge.bucket(f"new-{version}").get("open")) == (version, True)


def test_it_catches_up_with_each_of_its_servers_that_runs(site, patient):  # noqa: F811
    first = site.server(buckets=["a"])
    second = site.open("second", listen=NOBODY, join=SERVER, buckets=["b"])
    for version in range(3):
        first.bucket("a").lwwregister("k").set(version)
        second.bucket("b").lwwregister("k").set(version)
        with site.edge(buckets=["a", "b"]) as edge:
            assert [edge.bucket(name).get("k") for name in "ab"] == [version, version]
    second.close()
    first.bucket("a").lwwregister("k").set(9)
    edge = site.edge(buckets=["a", "b"])
    assert [edge.bucket(name).get("k") for name in "ab"] == [9, 2]


def test_a_refused_connection_ends_the_wait(site, patient, caplog):  # noqa: F811
    with site.server():
        site.edge().close()
    assert not site.edge().online and "may be stale" not in caplog.text


def test_a_server_that_does_not_finish_ends_it_with_a_warning(site, monkeypatch, caplog):  # noqa: F811
    monkeypatch.setattr(network, "CATCH_UP_WAIT", 0.2)
    server = site.server()
    site.edge().close()
    server.flag("new").enable()
    with server.hold_replication():
        edge = site.edge()
        assert "new" not in edge and "reads may be stale" in caplog.text
    edge.sync_now(30)
    assert "new" in edge


def test_a_silent_address_ends_it_sooner(tmp_path, patient, monkeypatch):
    monkeypatch.setattr(network, "DIAL_WAIT", 0.2)
    with crdtsync.open(None, listen="127.0.0.1:0") as server:
        settings = {"role": "edge", "join": server.address, "connect_timeout": 60.0}
        crdtsync.open(tmp_path, **settings).close()
    with socket.create_server(("127.0.0.1", int(settings["join"].rpartition(":")[2]))):  # it never answers
        began = time.monotonic()
        with crdtsync.open(tmp_path, **settings) as edge:
            assert 0.2 <= time.monotonic() - began < 20 and not edge.online
