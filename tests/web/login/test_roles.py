"""What an end user's claims let them see, and what happens when that is taken away."""

from __future__ import annotations

import time
from types import SimpleNamespace

import pytest

import crdtsync
from crdtsync.access import guard, guard_of
from crdtsync.access.claims import fill
from crdtsync.access.policy import Rule
from crdtsync.access.registry import LOCKED, Registry
from crdtsync.errors import Misuse
from crdtsync.testing import Cluster
from tests.web.login.conftest import CLERK, Shops
from tests.web.serving import error_of, events, ok

WITHDRAWN = (403, "AccessWithdrawn")
STREAMS = {
    "feed": ("changes", {"prefix": "stock:"}),
    "live query": ("sql/live", {"query": "select shop from stock"}),
}


def test_a_clerk_sees_only_their_shop(shops: Shops) -> None:
    anna = shops.clerk()
    assert ok(anna.get("buckets"))["buckets"] == ["default", "shop-1"]
    assert ok(anna.get("keys"))["keys"] == ["product:tea", "stock:1:tea"]
    assert [each["key"] for each in ok(anna.get("objects?prefix=stock:1"))["objects"]] == ["stock:1:tea"]
    assert ok(anna.post("sql", json={"query": "select shop from stock"}))["rows"] == [{"shop": "1"}]
    assert ok(anna.post("sql?bucket=shop-1", json={"query": "select shop from sale"}))["rows"] == [{"shop": "1"}]
    ok(anna.put("keys/sale:2?bucket=shop-1", json={"n": 1}))
    for response in (
        anna.get("keys/stock:10:tea"),
        anna.get("keys/sale:1?bucket=shop-10"),
        anna.put("keys/stock:10:tea", json=1),
        anna.put("keys/product:tea", json=1),
        anna.get("status"),
        anna.get("audit"),
    ):
        assert error_of(response)[:2] == (403, "Denied")
    for response in (
        anna.get("keys?bucket=shop-10"),
        anna.get("changes?bucket=shop-10"),
        anna.post("sql?bucket=shop-10", json={"query": "select * from sale"}),
    ):
        assert error_of(response)[:2] == WITHDRAWN


def test_streams_have_only_their_shop(shops: Shops) -> None:
    anna = shops.clerk()
    with anna.stream("GET", "changes") as feed, anna.stream("GET", "sql/live?query=select shop from stock") as live:
        results = (data["rows"] for name, _, data in events(live) if name == "result")
        assert next(results) == [{"shop": "1"}]
        for shop in ("10", "1"):
            shops.node.map(f"stock:{shop}:jam").update({"shop": shop})
        assert next(data["key"] for name, _, data in events(feed) if name == "change") == "stock:1:jam"
        assert next(results) == [{"shop": "1"}] * 2


def test_lists_numbers_and_the_role_of_everyone(shops: Shops) -> None:
    assert ok(shops.clerk(shop=[1, "10", "*"]).get("buckets"))["buckets"] == ["default", "shop-1", "shop-10"]
    shops.registry.allow("login:*", [Rule("write", "notes", "{sub}/")])
    ben = shops.clerk("auth0|ben", roles=None)
    ok(ben.put("keys/auth0|ben/1?bucket=notes", json=1))
    assert error_of(ben.put("keys/anna/1?bucket=notes", json=1))[:2] == (403, "Denied")


def test_a_value_cannot_widen_a_pattern(shops: Shops) -> None:
    for shop in (None, "", " ", "*", "1*", "1:", "10:tea", "1/", "{shop}", "~", "1\0", True, 1.0, {}, [], [["1"]]):
        assert ok(shops.clerk(shop=shop).get("whoami"))["rules"] == [CLERK[2]._asdict()], shop
    for shop in ("%", "_", "1_", "?", "[0-9]", "1' or '1'='1", "x" * 300):
        response = shops.clerk(shop=shop).post("sql", json={"query": "select shop from stock"})
        assert response.is_client_error or ok(response)["rows"] == [], shop
    claims = {"a": ["x", "x-y"], "b": ["y-z", "z"]}
    assert list(fill("{a}-{b}", "{a}.", claims)) == [("x-y-z", "x."), ("x-z", "x.")]
    assert "more than 1,000 rules" in error_of(shops.clerk(shop=list(range(300))).get("keys"))[2]


def test_a_value_cannot_reach_reserved_data(shops: Shops) -> None:
    shops.node.lwwregister("~hub/x").set(1)
    shops.registry.allow("login:odd", [Rule("read", "~{a}"), Rule("read", "{b}-access"), Rule("read", "", "~{a}/")])
    eve = shops.clerk(roles="odd", a=["crdtsync-access", "crdtsync-audit", "hub"], b="~crdtsync")
    for bucket in ("~crdtsync-access", "~crdtsync-audit", "~hub"):
        assert error_of(eve.get("keys", params={"bucket": bucket}))[0] == 403
    assert error_of(eve.get("keys/~hub/x"))[0] == 403
    assert ok(eve.get("keys"))["keys"] == []


def test_a_token_cannot_name_the_clusters_own_users_or_roles(shops: Shops) -> None:
    shops.registry.allow("user:root", [Rule("read")])
    shops.registry.grant("root", ["admin", "user:root"])
    for subject in ("root", "(local)", "a"):
        client = shops.clerk(subject, roles=["admin", "reader", "user:root", "login:clerk", "*", "shop clerk"])
        assert error_of(client.get("keys"))[:2] == WITHDRAWN
    for user, role in (("login:anna", "admin"), ("root", "login:clerk")):
        with pytest.raises(Misuse, match="end users"):
            shops.registry.grant(user, [role])


def test_rules_that_would_not_keep_users_apart_are_refused(unserved: Shops) -> None:
    for rule, message in (
        (Rule("read", "", "stock:{shop}"), r"Write 'stock:\{shop\}:'"),
        (Rule("read", "", "stock:{shop}0:"), "no separator"),
        (Rule("read", "s-{a}{b}"), "no separator"),
        (Rule("read", "{shop}"), "any bucket"),
        (Rule("read", "shop-{shop"), "stray brace"),
        (Rule("read", "shop-{}"), "stray brace"),
        (Rule("access.manage"), "only read and write"),
    ):
        with pytest.raises(Misuse, match=message):
            unserved.registry.allow("login:clerk", [rule])


def test_braces_in_other_roles_stay_text(shops: Shops) -> None:
    shops.registry.allow("cache", [Rule("write", "", "{user")])
    ok(shops.client(shops.own_token("cache", "cache")).put("keys/{user1}", json=1))


@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("block", "AccessWithdrawn"),
        ("remove the role", "AccessWithdrawn"),
        ("narrow the role", "AccessWithdrawn"),
        ("expire", "Unauthenticated"),
        ("disable", "Unavailable"),
    ],
)
def test_a_stream_ends_with_its_reason(shops: Shops, monkeypatch, stream: str, change: str, reason: str) -> None:
    extra, (path, query) = Rule("read", "default", "stock:10:"), STREAMS[stream]
    shops.registry.allow("login:clerk", [extra])
    later = SimpleNamespace(time=lambda: time.time() + 7200)
    with shops.clerk().stream("GET", path, params=query) as response:
        received = events(response)
        next(received)
        {
            "block": lambda: shops.registry.block("anna"),
            "remove the role": lambda: shops.registry.remove_role("login:clerk"),
            "narrow the role": lambda: shops.registry.disallow("login:clerk", [extra]),
            "expire": lambda: monkeypatch.setattr(guard, "time", later),
            "disable": lambda: shops.registry.set_enabled(False),
        }[change]()
        name, _, data = next(each for each in received if each[0] != "heartbeat")
    assert (name, data["error"]["name"]) == ("failure", reason)


def test_a_light_client_gets_its_shop_until_its_role_changes(shops: Shops) -> None:
    anna, extra = shops.clerk(), Rule("read", "default", "stock:2:")
    shops.registry.allow("login:clerk", [extra])
    writes = [
        {"seq": seq, "time_ms": 1, "operations": [{"op": "lwwregister.set", "key": f"stock:{seq}:jam", "value": 1}]}
        for seq in (1, 10)
    ]
    upload = {"device": "d", "bucket": "default", "previous": 0, "answered": 0, "writes": writes}
    assert [each["status"] for each in ok(anna.post("sync/upload", json=upload))["outcomes"]] == ["applied", "refused"]
    wanted = [{"id": "stock", "prefix": "stock:"}, {"id": "products", "prefix": "product:"}]
    with anna.stream("POST", "sync/feed", json={"device": "d", "subscriptions": wanted}) as response:
        received, keys = events(response), set()
        for name, _, data in received:
            if name == "page" and data["id"] == "stock":
                keys |= {each["key"] for each in data["objects"]}
                if data["position"]:
                    break
        assert keys == {"stock:1:jam", "stock:1:tea"}
        shops.registry.disallow("login:clerk", [extra])
        ended = next(data for name, _, data in received if name == "ended")
        assert (ended["id"], ended["status"], ended["error"]["name"]) == ("stock", *WITHDRAWN)
        shops.registry.block("anna")
        assert [data["error"]["name"] for name, _, data in received if name == "failure"] == ["AccessWithdrawn"]
    assert error_of(anna.post("sync/upload", json=upload))[:2] == WITHDRAWN


def test_end_users_share_no_idempotency_keys_and_make_no_indexes(shops: Shops) -> None:
    for subject, shop, repeated in (("anna", "1", False), ("ben", "10", False), ("ben", "10", True)):
        response = shops.clerk(subject, shop=shop).put(f"keys/stock:{shop}:n", json=1, headers={"Idempotency-Key": "1"})
        assert ok(response)["repeated"] is repeated
    assert error_of(shops.clerk().put("indexes/sale?bucket=shop-1&field=shop"))[:2] == (403, "Denied")


def test_a_stream_outlives_changes_that_do_not_concern_it(shops: Shops) -> None:
    with shops.clerk().stream("GET", "changes?prefix=stock:") as response:
        received = events(response)
        next(received)
        shops.registry.block("ben")
        shops.registry.disallow("login:clerk", [CLERK[0], CLERK[2], CLERK[4]])
        shops.node.lwwregister("stock:1:jam").set(1)
        assert next(name for name, _, _ in received if name != "heartbeat") == "change"


def test_a_block_is_no_refusal_of_one_write(shops: Shops) -> None:
    anna = shops.clerk()
    shops.registry.block("login:anna")
    assert error_of(anna.put("keys/stock:1:tea", json=1))[:2] == WITHDRAWN
    ok(shops.clerk("ben").get("keys"))
    shops.registry.unblock("anna")
    ok(anna.get("keys"))
    with pytest.raises(Misuse, match="This is a token"):
        shops.registry.block(shops.token())


def test_rules_that_have_not_arrived_are_no_withdrawal(shops: Shops, monkeypatch) -> None:
    monkeypatch.setattr(Registry, "policy", LOCKED)
    assert error_of(shops.clerk().get("changes"))[:2] == (503, "Unavailable")


def test_a_block_replicates_and_wins_over_a_concurrent_unblock() -> None:
    with Cluster(2) as cluster:
        first, second = (Registry(node) for node in cluster)
        first.block("anna")
        cluster.wait_converged(60)
        cluster.partition([cluster[0]], [cluster[1]])
        first.unblock("anna")
        second.block("anna")
        cluster.heal()
        cluster.wait_converged(60)
        assert first.policy.blocked == second.policy.blocked == {"anna"}


@pytest.mark.long
def test_the_audit_log_names_the_end_user_and_counts_repeats(shops: Shops) -> None:
    anna = shops.clerk()
    for number in range(30):
        ok(anna.put(f"keys/sale:{number}?bucket=shop-1", json={"n": 1}))
        anna.put(f"keys/sale:{number}?bucket=shop-10", json={"n": 1})
    shops.guard.audit.flush(counts=True)
    entries = shops.guard.audit.tail(user="login:anna")
    assert {(each["via"], each["chain"]) for each in entries} == {("login", "traffic")}
    assert [each["count"] for each in entries if each["outcome"] == "ok"] == [1, 29]
    assert [each["count"] for each in entries if each["outcome"] == "denied"] == [1] * 10 + [20]


def test_a_program_for_an_earlier_release_may_give_its_own_users_such_names() -> None:
    with crdtsync.open(None) as node:
        registry = guard_of(node).registry
        registry.allow("login:service", [Rule("read", "orders")])
        registry.allow("login:monitor", [Rule("read", "logs")])
        registry.allow("login:monitor", [Rule("cluster.view")])
        registry.allow("login:empty", [])
        registry.grant("login:portal", ["login:service", "login:monitor", "login:empty"])
        registry.allow("login:service", [Rule("write", "orders")])
        registry.disallow("login:service", [Rule("read", "orders")])
        expected = {Rule("write", "orders"), Rule("read", "logs"), Rule("cluster.view")}
        assert set(registry.policy.rules("login:portal")) == expected


def test_a_namesake_from_an_earlier_release_does_not_hide_the_rules_of_end_users(shops: Shops) -> None:
    shops.registry._change([("role", "login:clerk"), ("rule", "login:clerk", "read", "logs", "")])  # as 0.2.0 writes
    anna = shops.clerk()
    assert set(shops.registry.policy.all_roles["login:clerk"]) == {*CLERK, Rule("read", "logs")}
    shops.registry.disallow("login:clerk", [Rule("read", "default", "product:")])
    assert anna.get("keys/product:tea").status_code == 403
    shops.registry.allow("login:clerk", [Rule("read", "default", "product:")])
    assert anna.get("keys/product:tea").status_code == 200
