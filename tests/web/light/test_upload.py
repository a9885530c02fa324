"""Uploads to one node: outcomes, refusals and the times of edits."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

import crdtsync
from crdtsync import Node
from crdtsync.access import guard_of
from crdtsync.access.policy import Rule
from crdtsync.datatypes import uploads
from crdtsync.kernels import row_dead
from crdtsync.node.light import intake, upkeep
from crdtsync.web import arguments
from tests.system.integration.waiting import until
from tests.web.light.device import Device, now_ms, op
from tests.web.light.servers import PATIENCE, Servers, contents, rows
from tests.web.serving import error_of, ok, served

HOUR = 3_600_000


@pytest.fixture
def api(node: Node) -> Iterator[httpx.Client]:
    with served(node) as client:
        yield client


def live_rows(node: Node, prefix: bytes) -> int:
    return sum(not row_dead(image) for _, image in rows(node, prefix))


def test_every_kind_of_write_is_applied_once_and_leaves_nothing_visible(node: Node, api: httpx.Client) -> None:
    device, watcher = Device(), node.watch(records=True)
    device.write(op("map.update", "p", {"name": "Tea", "size": {"g": 50}, "old": 1}), op("delete", "p", field="old"))
    device.write(op("ledger.count", "p", [10], field="stock"))
    device.write(op("ledger.post", "p", ["sale", -2], field="stock"), op("pncounter.add", "sold", 2))
    device.write(op("orset.add", "tags", "a"), op("orset.add", "tags", "b"), op("orset.discard", "tags", "a"))
    device.write(op("lwwregister.set", "note", "hi"), op("gset.add", "seen", 1))
    device.upload(api, lose=True)
    assert device.upload(api) == ["applied"] * 5
    expected = {
        "p": {"name": "Tea", "size": {"g": 50}, "stock": 8},
        "sold": 2,
        "tags": {"b"},
        "note": "hi",
        "seen": {1},
    }
    assert contents(node) == expected
    assert {change.key for change in iter(lambda: watcher.next(0), None)} == set(expected)
    assert ok(api.get("keys"))["keys"] == sorted(expected)


def test_an_acknowledged_write_is_on_disk(tmp_path: Path) -> None:
    with crdtsync.open(tmp_path / "a") as node, served(node) as api:
        device, buckets = Device(), node.local.store.buckets
        device.write(op("pncounter.add", "n", 1))
        device.upload(api)
        assert buckets.synced_clock("default") == buckets.clock("default") != {}


@pytest.mark.parametrize(
    ("operations", "name"),
    [
        ([op("pncounter.add", "record", 1)], "FieldTypeError"),
        ([op("pncounter.add", "record", 1, field="name")], "FieldTypeError"),
        ([op("map.update", "n", {"a": 1})], "FieldTypeError"),
        ([op("pncounter.add", "n", 100), op("ledger.post", "l", ["id", 1.5])], "InvalidValue"),
        ([op("ledger.post", "l", ["id", 1, 2])], "InvalidValue"),
        ([op("ledger.count", "l", [])], "InvalidValue"),
        ([op("pncounter.add", "n", 2**63 - 1)], "CounterOverflow"),
        ([op("pncounter.add", "", 1)], "InvalidKey"),
        ([op("pncounter.add", "\ud800", 1)], "InvalidKey"),
        ([op("map.update", "record", {"a": "\ud800"})], "InvalidValue"),
        ([op("map.update", "record", {"a": "x" * 2_000_000})], "ValueTooLarge"),
        ([op("map.update", "record", 5)], "InvalidValue"),
        ([op("gcounter.increment", "g", 1)], "BadRequest"),
        ([op("pncounter.add", "n", 1, ttl=1)], "BadRequest"),
        ([op("pncounter.add", "n", 1, **{"\ud800": 1})], "BadRequest"),
        ([{"key": "n"}], "BadRequest"),
        ([], "BadRequest"),
    ],
)
def test_a_bad_write_is_refused_alone(node: Node, api: httpx.Client, operations: list[Any], name: str) -> None:
    node.map("record")["name"] = "Tea"
    device = Device()
    for each in [op("pncounter.add", "n", 1)], operations, [op("pncounter.add", "n", 2)]:
        device.write(*each)
    body = json.dumps({"device": "d1", "writes": device.kept})
    for _ in range(2):
        answer = ok(api.post("sync/upload", content=body, headers={"Content-Type": "application/json"}))
        assert [each["status"] for each in answer["outcomes"]] == ["applied", "refused", "applied"]
        assert answer["outcomes"][1]["error"]["name"] == name
    assert contents(node) == {"n": 3, "record": {"name": "Tea"}}


def test_a_refusal_stands_when_its_cause_is_gone_until_the_device_has_learned_it(node: Node, api: httpx.Client) -> None:
    node.map("n")["a"] = 1
    device = Device()
    device.write(op("pncounter.add", "n", 1))
    device.upload(api, lose=True)
    node.delete("n")
    assert device.upload(api) == ["refused"]
    assert live_rows(node, uploads.REFUSALS) == 1
    device.upload(api)
    assert live_rows(node, uploads.REFUSALS) == 0
    assert contents(node) == {}


def test_a_malformed_request_changes_nothing(node: Node, api: httpx.Client) -> None:
    write = {"seq": 2, "time_ms": 1, "operations": [op("pncounter.add", "n", 1)]}
    for body in {"writes": [write, write]}, {"previous": 2}, {"device": ""}, {"bucket": ""}, {"writes": [{"seq": 1}]}:
        assert error_of(api.post("sync/upload", json={"device": "d", "writes": [write]} | body))[0] == 400
    assert node.buckets() == []


def test_a_passing_failure_refuses_no_write(node: Node, api: httpx.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = Device("d1"), Device("d2")
    for device in first, second:
        device.write(op("pncounter.add", "n", 1))
    with monkeypatch.context() as patch:
        patch.setattr(intake, "DEVICES_MAX", 1)
        first.upload(api)
        assert error_of(second.request(api, 0))[:2] == (503, "ServerBusy")
    assert second.upload(api) == ["applied"]
    assert contents(node) == {"n": 2}


def test_permissions_refuse_single_writes_and_a_device_id_belongs_to_its_user(node: Node, api: httpx.Client) -> None:
    guard = guard_of(node)
    guard.registry.allow("clerk", [Rule("write", "default", "shop:")])
    tokens = {}
    for user in "anna", "ben":
        guard.registry.grant(user, ["clerk"])
        tokens[user] = guard.registry.create_token(user)[0]
    guard.registry.set_enabled(True)
    for token in tokens.values():
        api.headers["Authorization"] = f"Bearer {token}"
        device = Device("same")
        device.write(op("pncounter.add", "other", 1), at=1)
        device.write(op("pncounter.add", "shop:n", 1), at=1)
        assert device.upload(api) == ["refused", "applied"]
        assert device.outcomes[1]["error"]["name"] == "Denied"
    assert contents(node) == {"shop:n": 2}
    stranger = Device(bucket="elsewhere")
    stranger.write(op("pncounter.add", "shop:n", 1))
    assert stranger.upload(api) == ["refused"]
    assert node.buckets() == ["default"]
    del api.headers["Authorization"]
    assert error_of(stranger.request(api, 0))[0] == 401


def test_a_copied_device_is_told_that_its_numbers_are_taken(node: Node, api: httpx.Client) -> None:
    original, copy = Device(), Device()
    original.write(op("pncounter.add", "n", 1), at=1000)
    copy.write(op("pncounter.add", "n", 5), at=2000)
    original.upload(api)
    assert copy.upload(api) == ["refused"]
    assert "new id" in copy.outcomes[1]["error"]["hint"]


def test_an_old_edit_loses_field_by_field_and_the_feed_has_its_time(node: Node, api: httpx.Client) -> None:
    old, older, then = Device("old"), Device("older"), now_ms() - HOUR
    node.map("p")["name"] = "new"
    old.write(op("map.update", "p", {"name": "old", "size": "old"}), op("map.update", "q", {"a": 1}), at=then)
    old.write(op("map.update", "p", {"name": {"en": "old"}}), at=then)
    old.write(op("delete", "p"), at=then)
    older.write(op("map.update", "p", {"size": "older"}), at=then - 1)
    watcher = node.watch("q", records=True)
    assert old.upload(api) + older.upload(api) == ["applied", "superseded", "superseded", "superseded"]
    assert node.map("p").value == {"name": "new", "size": "old"}
    change = watcher.next(0)
    assert change is not None
    assert (change.time_ms, change.time_exact) == (then, True)


def test_a_retry_learns_that_its_write_was_superseded(node: Node, api: httpx.Client) -> None:
    device = Device()
    node.map("p")["name"] = "new"
    device.write(op("map.update", "p", {"name": "old"}), at=now_ms() - HOUR)
    device.upload(api, lose=True)
    assert device.upload(api) == ["superseded"]


def test_a_slow_body_is_awaited_for_as_long_as_it_keeps_coming(
    api: httpx.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(arguments, "BODY_SECONDS", 1)

    def upload(padding: int) -> int:
        def parts() -> Iterator[bytes]:
            for _ in range(12):
                yield b" " * padding
                time.sleep(0.1)
            yield b'{"device": "d", "writes": []}'

        return api.post("sync/upload", content=parts(), headers={"Content-Type": "application/json"}).status_code

    assert [upload(10_000), upload(1)] == [200, 408]


def test_confirming_a_value_beats_an_edit_from_before_that(node: Node, api: httpx.Client) -> None:
    first, second = Device("d1"), Device("d2")
    first.write(op("map.update", "p", {"a": 1}), at=1000)
    first.write(op("map.update", "p", {"a": 1}), at=3000)
    second.write(op("map.update", "p", {"a": 2}), at=2000)
    assert first.upload(api) + second.upload(api) == ["applied", "applied", "superseded"]


def test_a_time_in_the_future_counts_as_now(node: Node, api: httpx.Client) -> None:
    device = Device()
    device.write(op("map.update", "p", {"a": 1}), op("ledger.count", "l", [5]), at=now_ms() + HOUR)
    device.write(op("ledger.post", "l", ["x", -1]), at=now_ms() + HOUR)
    device.upload(api)
    device.refresh(api)
    assert device.values() == {"p": {"a": 1}, "l": 4}
    assert max(device.objects["p"]["time_ms"], device.objects["l"]["parts"][0]["counted_ms"]) <= now_ms()


def test_a_ledger_takes_the_times_of_the_writes(node: Node, api: httpx.Client) -> None:
    seller, counter = Device("seller"), Device("counter")
    seller.write(op("ledger.post", "l", ["before", -1]), at=1000)
    seller.write(op("ledger.post", "l", ["after", -2]), at=3000)
    seller.write(op("ledger.post", "l", ["before", -1]), at=4000)
    counter.write(op("ledger.post", "l", ["same", -4]), at=2000)
    counter.write(op("ledger.count", "l", [100]), at=2000)
    counter.write(op("ledger.post", "l", ["next", -8]), at=2000)
    seller.upload(api)
    counter.upload(api)
    assert node.ledger("l").value == 90


@pytest.mark.parametrize("collected", [False, True])
def test_an_old_edit_does_not_revive_a_newer_deletion(tmp_path: Path, collected: bool) -> None:
    with Servers(tmp_path, 2) as servers:
        node, device, then = servers.nodes[0], Device(), now_ms() - HOUR
        if not collected:
            servers.isolate(0)
        node.map("gone").update({"name": "Tea"})
        node.map("kept").update({"name": "Tea", "note": "x"})
        node.delete("gone")
        del node.map("kept")["note"]
        if collected:
            servers.collect()
        device.write(op("map.update", "gone", {"name": "old", "other": 1}), at=then)
        device.write(op("pncounter.add", "gone", 1, field="sold"), at=then)
        device.write(op("map.update", "kept", {"note": "old"}), at=then)
        device.write(op("map.update", "fresh", {"a": "older"}), at=then)
        assert device.upload(servers.apis[0]) == ["superseded"] * 3 + ["applied"]
        later = Device("later")
        later.write(op("map.update", "fresh", {"a": "old"}), at=then + 1)
        later.write(op("map.update", "gone", {"name": "again"}), at=now_ms() + 1)
        assert later.upload(servers.apis[0]) == ["applied"] * 2
        assert contents(node) == {"kept": {"name": "Tea"}, "fresh": {"a": "old"}, "gone": {"name": "again"}}


def test_edits_from_before_the_deletion_log_keep_their_order_and_revive_no_record(tmp_path: Path) -> None:
    with Servers(tmp_path, 1, feed_retention=0.01) as servers:
        node, device, then = servers.nodes[0], Device(), now_ms() - HOUR
        node.map("gone")["name"] = "Tea"
        node.delete("gone")
        until(lambda: bool(node.local.store.core.deletions.horizon("default")), PATIENCE)
        device.write(op("map.update", "gone", {"name": "old"}, existed=True), at=then)
        for step in range(3):
            device.write(op("map.update", "fresh", {"a": step}), at=then + step)
        assert device.upload(servers.apis[0]) == ["superseded"] + ["applied"] * 3
        assert contents(node) == {"fresh": {"a": 2}}


def test_edits_from_before_the_deletion_log_revive_no_register_or_field(tmp_path: Path) -> None:
    with Servers(tmp_path, 1, feed_retention=0.01) as servers:
        node, device, then = servers.nodes[0], Device(), now_ms() - HOUR
        node.lwwregister("price").set(1)
        node.map("kept").update({"name": "Tea", "note": "x"})
        with node.batch():
            node.lwwregister("price").clear()
            del node.map("kept")["note"]
        until(lambda: bool(node.local.store.core.deletions.horizon("default")), PATIENCE)
        device.write(op("lwwregister.set", "price", 2, existed=True), at=then)
        device.write(op("map.update", "kept", {"note": "old"}, existed=True), at=then)
        device.kept[-1]["edits"] = [["kept", "note"]]
        device.write(op("map.update", "kept", {"size": "new"}, existed=True), at=then)
        assert device.upload(servers.apis[0]) == ["superseded", "superseded", "applied"]
        assert contents(node) == {"kept": {"name": "Tea", "size": "new"}}


@pytest.mark.parametrize("order", [(0, 1, 2), (0, 2, 1), (2, 1, 0)])
def test_the_latest_old_edit_wins_in_whichever_order_the_devices_return(tmp_path: Path, order: tuple[int, ...]) -> None:
    with Servers(tmp_path, 1, feed_retention=0.01) as servers:
        node = servers.nodes[0]
        node.lwwregister("other").set(1)
        node.delete("other")
        until(lambda: bool(node.local.store.core.deletions.horizon("default")), PATIENCE)
        for number in order:
            device = Device(f"device{number}")
            device.write(op("map.update", "p", {"a": number}), at=now_ms() - (3 - number) * HOUR)
            device.upload(servers.apis[0])
        assert contents(node) == {"p": {"a": 2}}


def test_the_bookkeeping_is_removed_when_it_has_served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upkeep, "SWEEP_REST", 0.05)
    monkeypatch.setattr(upkeep, "TRACES_MAX", 3)
    with Servers(tmp_path, 2) as servers:
        device = Device()
        for number in range(5):
            device.write(op("pncounter.add", "n", 1))
            device.write(op("ledger.post", "l", [f"m{number}", 1]))
        device.write(op("pncounter.add", "l", 1))
        device.upload(servers.apis[0])
        servers.converge()
        until(lambda: live_rows(servers.nodes[1], uploads.TRACES) == 1, PATIENCE)
        monkeypatch.setattr(upkeep, "TRACE_MS", 0)
        monkeypatch.setattr(upkeep, "RECEIPT_MS", 0)
        until(lambda: not rows(servers.nodes[0]) and not rows(servers.nodes[1]), PATIENCE)
        assert contents(servers.nodes[1]) == {"n": 5, "l": 5}
