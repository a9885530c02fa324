"""Mutual TLS from the CLI: a node that requires certificates issued by `crdtsync tls`, and clients it rejects."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import crdtsync
from tests.cli.running import Done, Process, call, started


def tls_flags(folder: Path, authority: str, name: str) -> tuple[str, ...]:
    """Return the TLS flags for one certificate."""
    where = folder / authority
    return ("--tls-ca", f"{where}/ca.crt", "--tls-cert", f"{where}/{name}.crt", "--tls-key", f"{where}/{name}.key")


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create two unrelated CAs, each with node and client certificates."""
    root = tmp_path_factory.mktemp("tls")
    for authority in ("ours", "theirs"):
        where = str(root / authority)
        assert call("tls", "ca", where).code == 0
        for kind, name in (("node", "alpha"), ("node", "beta"), ("client", "app")):
            assert call("tls", kind, name, "--ca", where).code == 0
    return root


@pytest.fixture(scope="module")
def secured(folder: Path) -> Iterator[Process]:
    with started(folder / "a", "--name", "alpha", *tls_flags(folder, "ours", "alpha")) as node:
        yield node
        assert node.end() == 0


def increment(node: Process, *tls_flags: str) -> Done:
    return call("incr", "k", "--node", node.addresses["clients"], "--timeout", "3", *tls_flags)


@pytest.mark.long
def test_client_with_a_trusted_certificate_is_served(folder: Path, secured: Process) -> None:
    app_flags = tls_flags(folder, "ours", "app")
    assert increment(secured, *app_flags) == Done(0, "", "")
    assert call("get", "k", "--type", "pncounter", "--node", secured.addresses["clients"], *app_flags).out == "1\n"
    assert call("status", "--node", str(folder / "a")).out.startswith("Node:      alpha ")  # a Unix socket needs no TLS


@pytest.mark.parametrize("authority", ["", "theirs"])
def test_client_without_a_trusted_certificate_is_denied(folder: Path, secured: Process, authority: str) -> None:
    done = increment(secured, *(tls_flags(folder, authority, "app") if authority else ()))
    assert (done.code, done.out) == (4, ""), done.err
    assert done.err.startswith("crdtsync: ") and "Traceback" not in done.err


@pytest.mark.long
def test_a_node_joins_with_its_certificate(folder: Path, secured: Process) -> None:
    join = ("--join", secured.addresses["peers"])
    with started(folder / "b", "--name", "beta", *join, *tls_flags(folder, "ours", "beta")) as node:
        rows = call("members", "--node", str(folder / "b")).out.splitlines()
        assert [row.split()[:2] for row in rows[1:]] == [["alpha", "member"], ["beta", "member"]]
        assert node.end() == 0


def test_missing_or_incomplete_tls_files_are_a_usage_error(folder: Path, secured: Process) -> None:
    assert increment(secured, "--tls-ca", str(folder / "ours" / "ca.crt")).code == 2
    done = increment(secured, *tls_flags(folder, "ours", "nobody"))
    assert done.code == 2 and "nobody.crt" in done.err


@pytest.mark.long
def test_admin_service_over_tcp_requires_an_operator_or_node_certificate(folder: Path) -> None:
    assert call("tls", "client", "boss", "--operator", "--ca", str(folder / "ours")).code == 0
    files = {"tls_ca": "ca.crt", "tls_cert": "alpha.crt", "tls_key": "alpha.key"}
    own = {setting: str(folder / "ours" / file) for setting, file in files.items()}
    with crdtsync.open(None, **own) as node, crdtsync.serve(node, serve="", admin="127.0.0.1:0") as server:
        target = ("--node", server.admin_address)
        for command in (
            ("status", *target), ("evict", "beta", "--yes", *target), ("stop", *target),
            ("backup", "create", str(folder / "backup"), *target),
        ):  # fmt: skip
            done = call(*command, *tls_flags(folder, "ours", "app"))
            assert (done.code, done.out) == (4, ""), done.err
            assert "is for operators and nodes" in done.err and "--operator" in done.err
        for name in ("boss", "beta"):
            done = call("status", *target, *tls_flags(folder, "ours", name))
            assert done.out.startswith("Node:      alpha "), done.err
        assert call("incr", "k", *target, *tls_flags(folder, "ours", "app")).code == 0
