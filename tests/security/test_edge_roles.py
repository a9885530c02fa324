"""Over mutual TLS, an edge node reads and writes only the buckets that its certificate's role allows."""

from __future__ import annotations

from pathlib import Path

import pytest

import crdtsync
from crdtsync.errors import BucketNotHeld, BucketReadOnly, ConfigError, Denied
from crdtsync.security.keypair import Paths
from tests.security.support import QUICK, edge_pair, node_pair, open_node, settings, write

ROLES = {"till": {"read": ["catalog"], "write": ["store-{name}"]}}


def open_edge(folder: Path, paths: Paths, server: str) -> crdtsync.Node:
    return crdtsync.open(folder / "data", role="edge", join=server, **QUICK | settings(paths))  # type: ignore[arg-type]


def test_a_role_limits_the_buckets(tmp_path: Path) -> None:
    files = write(tmp_path / "17", edge_pair("17", "till"))
    with open_node(write(tmp_path / "a", node_pair("a")), edge_roles=ROLES) as server:
        for bucket in ("catalog", "store-17", "store-170", "payroll"):
            server.bucket(bucket).gcounter("n").increment()
        with open_edge(tmp_path, files, server.address) as till:
            assert (till.name, sorted(till.local.store.buckets.names())) == ("17", ["catalog", "store-17"])
            till.bucket("store-17").gcounter("n").increment()
            till.sync_now()
            assert server.bucket("store-17").get("n") == 2
            with pytest.raises(ConfigError, match="not valid for a server"):
                crdtsync.serve(till)
        assert server.status()["edges"]["nodes"]["17"]["role"] == "till"
        assert list(server.members()) == ["a"]
        address = server.address

    with open_edge(tmp_path, files, address) as till:  # it knows its rights while offline
        assert till.bucket("catalog").get("n") == 1
        with pytest.raises(BucketReadOnly):
            till.bucket("catalog").gcounter("n").increment()
        for bucket in ("store-170", "payroll"):
            with pytest.raises(BucketNotHeld):
                till.bucket(bucket).get("n")
            with pytest.raises(BucketNotHeld):
                till.bucket(bucket).gcounter("n").increment()


@pytest.mark.long
def test_the_server_refuses_writes_made_under_a_right_that_it_has_withdrawn(tmp_path: Path) -> None:
    mine, files = settings(write(tmp_path / "a", node_pair("a"))), write(tmp_path / "17", edge_pair("17", "till"))

    def open_server(roles: object) -> crdtsync.Node:
        return crdtsync.open(tmp_path / "server", listen="127.0.0.1:0", edge_roles=roles, **mine)  # type: ignore[arg-type]

    with open_server({"till": {"write": ["catalog"]}}) as server:
        address = server.address
        open_edge(tmp_path, files, address).close()
    with open_edge(tmp_path, files, address) as till:
        till.bucket("catalog").gcounter("n").increment()
    with open_server(ROLES) as server, open_edge(tmp_path, files, server.address) as till:
        result = till.sync_now()
        assert (list(result.blocked), result.pending, server.bucket("catalog").get("n")) == (["catalog"], 1, None)


@pytest.mark.long
def test_an_unknown_role_is_refused(tmp_path: Path) -> None:
    files = write(tmp_path / "17", edge_pair("17", "scale"))
    with open_node(write(tmp_path / "a", node_pair("a")), edge_roles=ROLES) as server:
        with pytest.raises(Denied, match="scale"):
            open_edge(tmp_path, files, server.address)
        assert server.status()["edges"]["leased"] == 0
