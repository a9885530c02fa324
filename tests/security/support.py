"""CAs, certificates and nodes for the TLS tests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from datetime import timedelta
from functools import cache
from pathlib import Path
from typing import Any
from unittest.mock import patch

import crdtsync
from crdtsync.security.identity import CLIENT, EDGE, NODE, OPERATOR, Identity
from crdtsync.security.issue import Pair, issue, make_authority
from crdtsync.security.keypair import Paths
from tests.system.integration.waiting import until

DEADLINE = 20.0  # seconds to wait for a condition
QUICK = {"heartbeat_interval": 0.1, "pull_interval": 0.1, "reconnect_max": 0.2, "close_timeout": 1.0}


@cache
def authority(name: str) -> Pair:
    return make_authority(name, 365)


def node_pair(name: str, ca: str = "test", days: float = 100) -> Pair:
    return issue(authority(ca), Identity(NODE, name), ["127.0.0.1", "localhost"], days)


def issued_ago(days: float) -> AbstractContextManager[object]:
    """Make the certificates that are issued within the block begin so many days ago."""
    return patch("crdtsync.security.issue.BACKDATED", timedelta(days=days))


def edge_pair(name: str, role: str) -> Pair:
    return issue(authority("test"), Identity(EDGE, name, role), [], 100)


def client_pair(name: str, ca: str = "test", days: float = 100) -> Pair:
    return issue(authority(ca), Identity(CLIENT, name), [], days)


def operator_pair(name: str, ca: str = "test", days: float = 100) -> Pair:
    return issue(authority(ca), Identity(OPERATOR, name), [], days)


def write(directory: Path, pair: Pair, *cas: str) -> Paths:
    """Install the CA bundle, certificate and key with one rename each, as an operator would."""
    directory.mkdir(parents=True, exist_ok=True)
    bundle = b"".join(authority(ca).cert for ca in cas or ("test",))
    texts = {"ca.crt": bundle, "cert.crt": pair.cert, "cert.key": pair.key}
    for name, text in texts.items():
        fresh = directory / (name + ".new")
        fresh.touch(mode=0o600)
        fresh.write_bytes(text)
        fresh.replace(directory / name)
    return Paths(*(str(directory / name) for name in texts))


def settings(paths: Paths) -> dict[str, str]:
    return {"tls_ca": paths.tls_ca, "tls_cert": paths.tls_cert, "tls_key": paths.tls_key}


@contextmanager
def closing(nodes: list[crdtsync.Node]) -> Iterator[list[crdtsync.Node]]:
    try:
        yield nodes
    finally:
        for node in nodes:
            node.close()


def reloading_every(seconds: float = 0.05) -> Any:
    """The nodes that are opened in this block check their TLS files that often."""
    return patch("crdtsync.security.files.RELOAD_INTERVAL", seconds)


def open_node(paths: Paths | None, reload_interval: float = 0.05, **more: Any) -> crdtsync.Node:
    tls = {} if paths is None else settings(paths)
    with reloading_every(reload_interval):
        return crdtsync.open(None, listen="127.0.0.1:0", **QUICK | tls | more)


def agree(nodes: list[crdtsync.Node]) -> None:
    until(lambda: len({node.digest() for node in nodes}) == 1, what="all nodes have the same state")
