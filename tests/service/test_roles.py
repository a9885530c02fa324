"""Authorization over TLS: Admin is for operators and nodes, and Data is for any certificate from the CA."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import pytest

import crdtsync
from crdtsync.security.issue import Pair
from crdtsync.transport.pb import admin_pb2 as admin
from crdtsync.transport.pb import data_pb2 as pb
from tests.security.support import client_pair, node_pair, operator_pair, settings, write
from tests.service.caller import Caller, Refused
from tests.service.test_listeners import secure

METHODS = sorted(admin.DESCRIPTOR.services_by_name["Admin"].methods_by_name)
ALL_ROLES: list[Callable[[str], Pair]] = [client_pair, operator_pair, node_pair]


class Secured(NamedTuple):
    """A node with TLS, whose Admin service is on TCP."""

    node: crdtsync.Node
    server: crdtsync.Server
    stop_requested: threading.Event

    def caller(self, pair: Pair) -> Caller:
        """Return a caller for the Admin listener that presents `pair`."""
        caller = Caller(self.server.admin_address)
        caller.channel.close()
        caller.channel = secure(self.server.admin_address, pair)
        return caller


@pytest.fixture
def secured(tmp_path: Path) -> Iterator[Secured]:
    stop_requested = threading.Event()
    tls = settings(write(tmp_path / "tls", node_pair("a")))
    with (
        crdtsync.open(None, **tls) as node,
        crdtsync.serve(node, admin="127.0.0.1:0", on_stop=stop_requested.set) as server,
    ):
        yield Secured(node, server, stop_requested)


def request(method: str) -> Any:
    described = admin.DESCRIPTOR.services_by_name["Admin"].methods_by_name[method]
    made = getattr(admin, described.input_type.name)()
    return iter([made]) if described.client_streaming else made


@pytest.mark.parametrize("method", METHODS)
def test_no_admin_call_is_open_to_a_client(secured: Secured, method: str, caplog: pytest.LogCaptureFixture) -> None:
    with (
        secured.caller(client_pair("shop")) as caller,
        caplog.at_level(logging.INFO, "crdtsync.node"),
        pytest.raises(Refused, match=f"Admin.{method} is for operators and nodes") as refused,
    ):
        caller.call(method, request(method))
    assert (refused.value.name, refused.value.code) == ("RefusedRole", grpc.StatusCode.PERMISSION_DENIED)
    assert "that of client 'shop'" in caplog.text
    assert secured.node.status()["counters"]["refused_role"] == 1
    assert not secured.stop_requested.is_set() and secured.node.state == "member"


@pytest.mark.parametrize("pair", [operator_pair, node_pair])
def test_operators_and_nodes_may_call_admin(secured: Secured, pair: Callable[[str], Pair]) -> None:
    with secured.caller(pair("b")) as caller:
        assert caller.call("Status", admin.StatusRequest()).json
        assert caller.call("Backup", admin.BackupRequest())
        caller.call("Stop", admin.StopRequest())
    assert secured.stop_requested.wait(20)
    assert "refused_role" not in secured.node.status()["counters"]


@pytest.mark.parametrize("pair", ALL_ROLES)
def test_every_role_may_call_data_on_either_listener(secured: Secured, pair: Callable[[str], Pair]) -> None:
    for address in (secured.server.address, secured.server.admin_address):
        with secure(address, pair("b")) as channel:
            answer = channel.unary_unary("/crdtsync.v1.Data/Describe")(b"", timeout=20)
            assert pb.DescribeResponse.FromString(answer).node == "a"


@pytest.mark.parametrize("pair", [None, operator_pair("b", ca="other"), operator_pair("b", days=-1)])
def test_admin_rejects_missing_untrusted_and_expired_certificates(secured: Secured, pair: Pair | None) -> None:
    with secure(secured.server.admin_address, pair) as channel, pytest.raises(grpc.RpcError) as refused:
        channel.unary_unary("/crdtsync.v1.Admin/Members")(b"", timeout=20)
    assert refused.value.code() == grpc.StatusCode.UNAVAILABLE
