"""Rules on buckets and key prefixes, through the Python clients."""

from __future__ import annotations

import asyncio
import queue
import time

import grpc
import pytest

import crdtsync
import crdtsync.aio
from crdtsync.access import RESERVED_BUCKETS
from crdtsync.access.policy import Rule
from crdtsync.client.admin import AdminClient
from crdtsync.datatypes import conditions, entries
from crdtsync.datatypes.registry import everything_under
from crdtsync.errors import ConfigError, Denied, InsecureAddress
from crdtsync.service.watch import Visible, WatchSender
from crdtsync.transport.pb import data_pb2 as pb
from tests.access.conftest import Secured
from tests.service.caller import TIMEOUT, add

PRODUCTS = Rule("read", "", "product:")
WAIT = 30


def fill(secured: Secured, *keys: str) -> None:
    for key in keys:
        secured.node.lwwregister(key).set(key)


def test_reads_are_limited_to_the_prefix_and_bucket(secured: Secured) -> None:
    fill(secured, "product:1", "salary:1")
    secured.node.bucket("hr").lwwregister("product:1").set(1)
    client = secured.client("alice", Rule("read", "default", "product:"))
    assert client.lwwregister("product:1").value == "product:1"
    assert client.buckets() == ["default"]
    for denied in (
        lambda: client.lwwregister("salary:1").value,
        lambda: client.lwwregister("product").value,
        lambda: client.read_many(["product:1", "salary:1"], type="lwwregister"),
        lambda: client.bucket("hr").lwwregister("product:1").value,
        lambda: client.lwwregister("product:1").set(2),
        lambda: client.delete("product:1"),
        client.digest,
        client.bucket("default").digest,
    ):
        with pytest.raises(Denied):
            denied()
    client.wait_for(client.token(), WAIT)
    assert ("alice", "read", "default/salary:1", "denied") in secured.log()
    assert secured.client("bob", "reader").digest() != "0" * 32


def test_one_forbidden_operation_rejects_the_whole_batch(secured: Secured) -> None:
    client = secured.client("till", Rule("write", "", "sale:"))
    with pytest.raises(Denied, match="may not write 'stock:1'"), client.batch():
        client.pncounter("sale:1").increment()
        client.pncounter("stock:1").increment()
    with pytest.raises(Denied), client.batch():  # large enough to be decoded on a thread
        for number in range(5000):
            client.pncounter(f"sale:{number}").increment()
        client.pncounter("stock:1").increment()
    assert list(secured.node.keys()) == []


def test_a_revocation_applies_to_an_open_write_stream(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.sync.driver.STREAM_IDLE", 600.0)
    client = secured.client("till", "writer")
    for _ in range(20):  # consecutive writes share one stream
        client.pncounter("n").increment()
    assert secured.server.status()["methods"]["Data.Calls"]["running"] == 1
    secured.registry.revoke("till", ["writer"])
    with pytest.raises(Denied):
        client.pncounter("n").increment()
    assert secured.node.pncounter("n").value == 20


def test_a_revocation_applies_to_an_open_apply_stream(secured: Secured) -> None:
    metadata = [("authorization", f"Bearer {secured.token('till', 'writer')}")]
    requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
    with grpc.insecure_channel(secured.server.address) as channel:
        call = channel.stream_stream("/crdtsync.v1.Data/ApplyStream", None, pb.ApplyResponse.FromString)
        responses = call(iter(requests.get, None), timeout=TIMEOUT, metadata=metadata)
        requests.put(request := pb.ApplyRequest(operations=[add("n")]).SerializeToString())
        assert next(responses).error.name == ""
        secured.registry.revoke("till", ["writer"])
        requests.put(request)
        assert next(responses).error.name == "Denied"
        requests.put(None)


@pytest.mark.parametrize("page_items", [1, 1000])
def test_scans_skip_what_the_user_may_not_read(
    secured: Secured, page_items: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("crdtsync.client.core.rpcs.PAGE_ITEMS", page_items)
    fill(secured, "a", "order:1", "order:2", "p", "product:1", "product:2", "z", "~hub/config", "~z")
    client = secured.client("alice", PRODUCTS, Rule("read", "", "order:"), Rule("read", "", "order:2"))
    assert list(client.keys()) == ["order:1", "order:2", "product:1", "product:2"]
    assert [item.value for item in client.items("p")] == ["product:1", "product:2"]
    assert list(client.keys("product:2")) == ["product:2"]
    with pytest.raises(Denied):
        list(client.keys("z"))
    assert list(secured.client("bob", "reader").keys("~")) == ["~z"]
    assert list(secured.client("carol", Rule("hub.view")).keys()) == ["~hub/config"]


@pytest.mark.parametrize("bucket", ["default", None])
def test_a_watch_is_filtered_and_ends_on_revocation(
    secured: Secured, bucket: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("crdtsync.client.core.watch.HEARTBEAT", 600.0)
    client = secured.client("alice", PRODUCTS)
    with client.watch(bucket=bucket) as watcher:
        fill(secured, "salary:1")
        secured.token("someone", "reader")
        fill(secured, "product:1")
        change = watcher.next(WAIT)
        assert change is not None and change.key == "product:1"
        secured.registry.remove_user("alice")
        with pytest.raises(Denied, match="revoked"):
            watcher.next(WAIT)


def test_enabling_ends_an_anonymous_watch_before_its_next_change(secured: Secured) -> None:
    secured.registry.set_enabled(False)
    with crdtsync.connect(secured.server.address) as client, client.watch(bucket=None) as watcher:
        secured.token("someone", "reader")
        fill(secured, "before")
        change = watcher.next(WAIT)
        assert change is not None and change.key == "before"
        secured.registry.set_enabled(True)
        fill(secured, "after")
        with pytest.raises(Denied):
            watcher.next(WAIT)


def test_a_reader_has_consumers_of_their_own_and_cannot_move_others(secured: Secured) -> None:
    fill(secured, "product:1", "salary:1", "~hub/config")
    secured.node.consumer("indexer", "product:").close()
    secured.node.consumer("payroll", "salary:").close()
    client = secured.client("alice", PRODUCTS)
    with client.consumer("alice/search", "product:") as consumer:
        assert [change.key for change in consumer.next(WAIT) or ()] == ["product:1"]
        consumer.commit()
    assert [each.name for each in client.consumers()] == ["alice/search", "indexer"]
    writer = secured.client("bob", "writer")
    for denied in (
        lambda: client.consumer("alice/all"),
        lambda: client.consumer("indexer", "product:"),
        lambda: client.delete_consumer("indexer"),
        lambda: writer.delete_consumer("hub-records:product"),
    ):
        with pytest.raises(Denied):
            denied()
    client.delete_consumer("alice/search")
    with writer.consumer("all") as consumer:
        assert [change.key for change in consumer.next(WAIT) or ()] == ["product:1", "salary:1"]


@pytest.mark.parametrize("enabled", [False, True])
def test_the_reserved_buckets_are_closed_to_everyone(secured: Secured, enabled: bool) -> None:
    secured.registry.set_enabled(enabled)
    client = secured.client("root", "admin")
    assert client.buckets() == []
    for name in RESERVED_BUCKETS:
        bucket = client.bucket(name)
        for denied in (
            bucket.flag("enabled").disable, bucket.digest, bucket.watch, lambda b=bucket: b.orset("facts").value,
            lambda b=bucket: list(b.keys()), lambda b=bucket: b.consumer("c"),
        ):  # fmt: skip
            with pytest.raises(Denied, match="reserved"):
                denied()


def test_the_hubs_keys_need_hub_actions(secured: Secured) -> None:
    writer, viewer = secured.client("bob", "writer"), secured.client("carol", "hub-viewer")
    operator = secured.client("dana", "hub-operator")
    for bucket, key in (("default", "~hub/paused/x"), ("~hub", "queues/merge/1"), ("~hub-0123abcd", "events/1")):
        operator.bucket(bucket).lwwregister(key).set(b"not MessagePack")
        assert viewer.bucket(bucket).lwwregister(key).value
        with pytest.raises(Denied, match=r"hub\.view"):
            _ = writer.bucket(bucket).lwwregister(key).value
        for client in (writer, viewer):
            with pytest.raises(Denied, match=r"hub\.operate"):
                client.bucket(bucket).delete(key)


def test_status_hides_the_values_of_unreadable_keys(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    conflicts = [{"bucket": "default", "key": key} for key in ("product:1", "salary:1")]
    monkeypatch.setattr("crdtsync.node.status._conflicts", lambda resources: conflicts)
    assert AdminClient(secured.client("mon", "monitor", PRODUCTS)).status()["conflicts"] == conflicts[:1]


def test_admin_actions_are_recorded(secured: Secured) -> None:
    admin = AdminClient(secured.client("root", "admin"))
    assert b"".join(admin.backup("", ""))
    with pytest.raises(crdtsync.errors.MembershipMisuse):
        admin.evict("ghost", force=True)
    assert secured.log() == [("root", "backup.create", "", "ok"), ("root", "cluster.evict", "ghost", "failed")]


def test_compaction_needs_cluster_admin_and_is_recorded(secured: Secured) -> None:
    with pytest.raises(Denied, match=r"cluster\.admin"):
        AdminClient(secured.client("mon", "monitor")).compact(60)
    AdminClient(secured.client("op", "cluster-operator")).compact(60)
    assert secured.log()[-1] == ("op", "cluster.compact", secured.node.name, "ok")


def test_a_token_expires(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    secured.registry.grant("alice", ["reader"])
    token, record = secured.registry.create_token("alice", 3600)
    with crdtsync.connect(secured.server.address, token=token) as client:
        assert not client.flag("k").value
        monkeypatch.setattr(time, "time", lambda: record.expires)
        with pytest.raises(Denied, match="expired"):
            _ = client.flag("k").value


def test_the_asyncio_client_sends_its_token(secured: Secured) -> None:
    fill(secured, "product:1", "salary:1")

    async def main() -> list[str]:
        async with await crdtsync.aio.connect(secured.server.address, token=secured.token("al", PRODUCTS)) as client:
            return [item.key async for item in client.items()]

    assert asyncio.run(main()) == ["product:1"]


def test_a_token_is_not_shown_or_sent_in_plaintext() -> None:
    from crdtsync.client.core.nodes import target_of

    config = crdtsync.ConnectConfig(token="secret", insecure=True)
    assert "secret" not in repr(config)
    with pytest.raises(InsecureAddress, match="never sent"):
        target_of("example.invalid:7410", config)  # only checks the text; nothing is dialled
    with pytest.raises(ConfigError) as raised:
        crdtsync.ConnectConfig(token="secret\n").validate()
    assert "secret" not in str(raised.value)


def test_a_write_that_returns_the_value_also_needs_read(secured: Secured) -> None:
    secured.node.pncounter("n").increment(41)
    blind, sighted = secured.client("till", Rule("write")), secured.client("bob", "writer")
    blind.pncounter("n").increment()
    for reading in (blind.pncounter("n").add, lambda: blind.lwwregister("r").compare_and_set(None, 1)):
        with pytest.raises(Denied, match="may not read"):
            reading()
    for verb, argument in ((entries.REQUIRE, b"\xc3"), (entries.INCREMENT, 1)):
        with pytest.raises(Denied, match="may not read"):
            blind.bucket("default").call(verb, everything_under("n"), argument)
    assert sighted.pncounter("n").add() == 43


def test_a_lock_needs_write_and_a_transaction_needs_read(secured: Secured) -> None:
    with pytest.raises(Denied, match="may not write"), secured.client("alice", "reader").map("m").edit(dict):
        pytest.fail("a reader must not hold up the writers")
    till = secured.client("till", Rule("read", "default", "price"), Rule("write", "default", "sale"))
    with till.transaction("price"):
        till.flag("sale").enable()
    with pytest.raises(Denied, match="may not read"):
        till.bucket("default").call(conditions.UNCHANGED, everything_under("sale"), b"\xa1v")
    assert secured.node.get("sale") is True


def test_a_watch_does_not_send_a_change_that_followed_its_revocation(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    gather = WatchSender.gather

    def late(sender: WatchSender, visible: Visible) -> object:
        secured.registry.remove_user("alice")
        fill(secured, "after")
        return gather(sender, visible)

    monkeypatch.setattr(WatchSender, "gather", late)
    with secured.client("alice", "reader").watch() as watcher, pytest.raises(Denied, match="revoked"):
        fill(secured, "before")
        watcher.next(WAIT)
