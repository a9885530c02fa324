"""Peers' DNS names and wrong ports, over gRPC. Names resolve through a fake, to loopback addresses."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import JoinError
from crdtsync.transport.resolver import grpc_target
from tests.security.support import node_pair, settings, write
from tests.system.integration.waiting import until

NAME = "peers.test"
HOSTS = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]
SECONDS = 60.0


@pytest.fixture
def records(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The A records of NAME."""
    hosts: list[str] = []
    real = socket.getaddrinfo

    def getaddrinfo(host: str, port: int, *arguments: Any, **options: Any) -> Any:
        if host != NAME:
            return real(host, port, *arguments, **options)
        if not hosts:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (each, port)) for each in hosts]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return hosts


@pytest.fixture
def port() -> Iterator[int]:
    """A port that is reserved on all of HOSTS. Nodes can still listen on it."""
    with ExitStack() as stack:
        number = 0
        for host in HOSTS:
            reserved = stack.enter_context(socket.socket())
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind((host, number))
            number = reserved.getsockname()[1]
        yield number


def opened(number: int, port: int, path: Path | None = None, **more: Any) -> crdtsync.Node:
    return crdtsync.open(path, name=f"n{number}", listen=f"{HOSTS[number]}:{port}", insecure=True, **more)


def tls(directory: Path, name: str) -> dict[str, str]:
    return settings(write(directory / name, node_pair(name)))


def test_a_joiner_that_is_first_in_the_name_finds_the_member(records: list[str], port: int) -> None:
    records[:] = HOSTS  # the joiner, nothing, the member
    with opened(2, port) as member, opened(0, port, join=f"{NAME}:{port}") as joiner:
        assert joiner.status()["cluster"] == member.status()["cluster"]
        assert joiner.join(f"{NAME}:{port}") == "member"


@pytest.mark.long
def test_three_nodes_found_a_cluster_through_one_name(records: list[str], port: int, tmp_path: Path) -> None:
    def start(number: int) -> crdtsync.Node:
        records.append(HOSTS[number])
        return opened(number, port, join=f"{NAME}:{port}", bootstrap_expect=3, **tls(tmp_path, f"n{number}"))

    tls(tmp_path, "n0")  # creates the CA before the threads race for it
    with ThreadPoolExecutor(3) as pool, ExitStack() as stack:
        nodes = [stack.enter_context(node) for node in pool.map(start, range(3))]
        assert len({node.status()["cluster"] for node in nodes}) == 1


def test_a_new_address_is_dialed_while_the_dial_to_the_old_one_hangs(records: list[str], port: int) -> None:
    patient = {"connect_timeout": 10 * SECONDS, "reconnect_max": 10 * SECONDS}  # only a new lookup can help
    records[:] = [HOSTS[1]]
    with socket.create_server((HOSTS[1], port)) as silent, opened(2, port), ThreadPoolExecutor(1) as pool:
        silent.settimeout(SECONDS)
        joining = pool.submit(opened, 0, port, join=f"{NAME}:{port}", join_timeout=SECONDS, **patient)
        with silent.accept()[0]:
            records[:] = [HOSTS[2]]
            with joining.result() as joiner:
                until(lambda: joiner.status()["reachable"] == ["n2"], SECONDS)


def test_addresses_of_both_families_share_one_target() -> None:
    assert grpc_target(("127.0.0.2:7400", "[::1]:7400")) == "ipv6:[::ffff:127.0.0.2]:7400,[::1]:7400"


def test_an_unknown_name_is_reported(records: list[str], port: int) -> None:
    with opened(0, port) as node:
        until(
            lambda: "DNS resolution failed: Name or service not known" in failed_join(node, f"{NAME}:{port}"), SECONDS
        )


def failed_join(node: crdtsync.Node, address: str) -> str:
    with pytest.raises(JoinError) as error:
        node.join(address, timeout=0.2)
    return str(error.value)


@pytest.mark.parametrize("secure", [False, True])
def test_joining_at_a_client_port_names_the_right_one(secure: bool, tmp_path: Path) -> None:
    a, b = (crdtsync.open(None, listen="127.0.0.1:0", **(tls(tmp_path, name) if secure else {})) for name in ("a", "b"))
    with a, b, crdtsync.serve(a) as server:
        expected = f"{server.address} does not accept peers. It is a client port. Use the node's listen address, "
        until(lambda: expected + a.address in failed_join(b, server.address), SECONDS)
