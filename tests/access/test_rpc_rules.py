"""Every RPC has a rule, and the server enforces it."""

from __future__ import annotations

from typing import Any

import grpc
import pytest

from crdtsync.access import ACTIONS
from crdtsync.access.policy import Rule
from crdtsync.service.gate import RULES
from crdtsync.transport.pb import data_pb2 as pb
from tests.access.conftest import Secured
from tests.service.caller import SERVICES, TIMEOUT, Refused

NAMES = {f"{method.containing_service.name}.{name}": method for name, method in SERVICES.items()}
Code = grpc.StatusCode


def refusal(secured: Secured, name: str, token: str, request: bytes = b"") -> Refused:
    """Call a method and return how it was refused."""
    method = NAMES[name]
    metadata: Any = [("authorization", f"Bearer {token}")] if token else []
    with grpc.insecure_channel(secured.server.admin_address) as channel, pytest.raises(grpc.RpcError) as raised:
        call = channel.stream_stream(f"/{method.containing_service.full_name}/{method.name}")
        list(call(iter([request]), timeout=TIMEOUT, metadata=metadata))
    return Refused(raised.value)


def test_every_rpc_has_a_rule(secured: Secured) -> None:
    assert set(RULES) - {"Local.Cache"} == set(NAMES) == set(secured.server._calls.stats_by_method)
    assert all(needs for name, needs in RULES.items() if name.startswith("Admin."))


@pytest.mark.long
def test_every_rpc_is_denied_without_a_valid_token_or_a_role(secured: Secured) -> None:
    secured.registry.grant("nobody", [])
    token, _ = secured.registry.create_token("nobody")
    wrong = token[:-1] + ("1" if token.endswith("0") else "0")
    for name in NAMES:
        for given, code in (("", Code.UNAUTHENTICATED), (wrong, Code.UNAUTHENTICATED), (token, Code.PERMISSION_DENIED)):
            refused = refusal(secured, name, given)
            assert (refused.code, refused.name) == (code, "Denied"), name
            assert token[-20:-1] not in refused.details


def test_every_action_of_a_rule_is_needed(secured: Secured) -> None:
    for missing in ACTIONS:
        token = secured.token(f"without {missing}", *(Rule(action) for action in ACTIONS if action != missing))
        for name in (name for name in NAMES if missing in RULES[name]):
            assert f"lacks the permission {missing}" in refusal(secured, name, token).details, name


def test_rpcs_without_a_fixed_action_check_their_keys(secured: Secured) -> None:
    token, place = secured.token("eve", "auditor"), pb.Place(key="k", type="flag")
    requests = {
        "Data.Apply": pb.ApplyRequest(operations=[pb.Operation(place=place, verb="flag.enable")]),
        "Data.Read": pb.ReadRequest(queries=[pb.Query(place=place, value=True)]),
        "Data.SyncState": pb.SyncStateRequest(unsent_after=""),
        "Data.Scan": pb.ScanRequest(),
        "Data.Sql": pb.SqlRequest(query="select 1"),
        "Data.Index": pb.IndexRequest(table="t", fields=["a"]),
        "Data.Watch": pb.WatchRequest(all_buckets=True),
        "Data.Consume": pb.ConsumeRequest(name="eve/c"),
    }
    for name, request in requests.items():
        assert refusal(secured, name, token, request.SerializeToString()).code == Code.PERMISSION_DENIED, name
    with grpc.insecure_channel(secured.server.address) as channel:
        stream = channel.stream_stream("/crdtsync.v1.Data/Calls", pb.SingleCall.SerializeToString)
        methods = "Apply", "Read", "Scan", "Sql"
        calls = [pb.SingleCall(method=name, request=requests[f"Data.{name}"].SerializeToString()) for name in methods]
        replies = stream(iter(calls), timeout=TIMEOUT, metadata=[("authorization", f"Bearer {token}")])
        assert [pb.SingleReply.FromString(reply).error.name for reply in replies] == ["Denied"] * 4
    # test_data.py covers ApplyStream, Consumers and Position, which do not fail as a whole.
    others = {"Data.ApplyStream", "Data.Consumers", "Data.Position", "Data.Describe", "Data.WaitFor", "Data.SyncNow"}
    assert {name for name, needs in RULES.items() if not needs} == {*requests, *others, "Data.Calls"}


def test_an_rpc_without_a_rule_is_denied(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(RULES, "Admin.Members")
    assert refusal(secured, "Admin.Members", secured.token("root", "admin")).code == Code.PERMISSION_DENIED
