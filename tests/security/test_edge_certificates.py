"""An edge node's certificate carries its role, and works for nothing but replication as an edge node."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

import crdtsync
from crdtsync.access import guard_of
from crdtsync.errors import CertificateError, ConfigError, Denied
from crdtsync.security.identity import EDGE, Identity, parse_uri
from tests.cli.running import call
from tests.security.support import edge_pair, node_pair, open_node, settings, write


def test_the_role_is_part_of_the_uri() -> None:
    identity = Identity(EDGE, "store/17", "till")
    assert identity.uri == "crdtsync://edge/till/store%2F17"
    assert parse_uri(identity.uri) == identity


@pytest.mark.parametrize(
    "rest", ["edge/a", "edge//a", "edge/till/", "edge/Till/a", "edge/till/a/b", "edge/till/a%2A", "node/till/a"]
)
def test_a_malformed_uri_has_no_identity(rest: str) -> None:
    assert parse_uri(f"crdtsync://{rest}") is None


@pytest.mark.parametrize(
    ("name", "role", "text"), [("a", "", "edge role"), ("a", "x/y", "edge role"), ("a*", "r", "name")]
)
def test_an_invalid_name_or_role_is_not_issued(name: str, role: str, text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        edge_pair(name, role)


def test_the_command_issues_and_inspects_it(tmp_path: Path) -> None:
    assert call("tls", "ca", str(tmp_path)).code == 0
    assert call("tls", "edge", "t1", "--role", "till", "--ca", str(tmp_path)).code == 0
    files = [str(tmp_path / name) for name in ("t1.crt", "t1.key", "ca.crt")]
    found = json.loads(call("tls", "inspect", *files, "--output", "json").out)[0]
    assert [found[key] for key in ("kind", "name", "edge_role", "hosts", "problems")] == ["edge", "t1", "till", [], []]
    assert "edge (till)" in call("tls", "inspect", *files).out


def test_a_node_opens_only_with_a_certificate_of_its_role(tmp_path: Path) -> None:
    with pytest.raises(CertificateError, match="is for edge node 't1' with the role 'till', not for a node"):
        open_node(write(tmp_path / "edge", edge_pair("t1", "till")))
    with pytest.raises(CertificateError, match="is for node 'a', not for an edge node"):
        open_node(write(tmp_path / "node", node_pair("a")), role="edge", join="127.0.0.1:1")


@pytest.mark.long
def test_it_is_refused_by_the_data_and_admin_ports(tmp_path: Path) -> None:
    edge = settings(write(tmp_path / "edge", edge_pair("t1", "till")))
    with open_node(write(tmp_path / "a", node_pair("a"))) as node, crdtsync.serve(node, admin="127.0.0.1:0") as server:
        for address in (server.address, server.admin_address):
            with pytest.raises(Denied, match="valid only for replication"), crdtsync.connect(address, **edge) as client:
                client.gcounter("n").increment()
        flags = [part for name, path in edge.items() for part in ("--" + name.replace("_", "-"), path)]
        assert call("status", "--node", server.admin_address, *flags).code == Denied.exit_code
        assert node.gcounter("n").value == 0


def test_it_does_not_log_in_as_the_user_of_its_name() -> None:
    with crdtsync.open(None) as node:
        assert guard_of(node).authenticate(identity=Identity(EDGE, "ada", "till")).name != "ada"
