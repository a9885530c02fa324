"""The feed of light clients: copies, positions, and which of a device's writes a value includes."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync import Node
from crdtsync.access import guard_of
from crdtsync.access.policy import Rule
from crdtsync.node.light import subscription
from tests.system.integration.waiting import until
from tests.web.light.device import Device, op
from tests.web.light.servers import PATIENCE, Servers, contents
from tests.web.serving import error_of, events, served


def test_an_object_has_what_an_overlay_needs(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscription, "ROWS_MAX", 50)
    product = node.map("p:1")
    product["name"] = "Tea"
    product.ledger("stock").count(1000, at=2)
    for number in range(100):
        product.ledger("stock").post(f"m{number}", -1)
    product.orset("tags").add("new")
    node.orset("p:large").update(range(51))
    node.pncounter("other").add(1)
    device = Device(prefix="p:")
    with served(node) as api:
        device.refresh(api)
    assert device.objects["p:1"].pop("time_ms") > 0
    assert device.objects == {
        "p:1": {
            "key": "p:1",
            "type": "map",
            "value": {"name": "Tea", "stock": 900, "tags": {"$set": ["new"]}},
            "applied": 0,
            "parts": [{"field": ["stock"], "type": "ledger", "counted_ms": 2000}, {"field": ["tags"], "type": "orset"}],
        },
        "p:large": {"key": "p:large", "type": "orset", "value": None, "applied": 0, "omitted": True},
    }


@pytest.mark.long
def test_a_copy_completes_during_writes_and_is_continued(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscription, "OBJECTS_MAX", 7)
    for number in range(100):
        node.map(f"k{number}")["v"] = 0
    device, stop = Device(), threading.Event()

    def churn() -> None:
        for number in range(10**9):
            if stop.is_set():
                return
            node.map(f"k{number * 7 % 120}")["v"] = number
            node.delete(f"k{number * 11 % 120}")

    writer = threading.Thread(target=churn)
    with served(node) as api:
        writer.start()
        try:
            device.refresh(api)
        finally:
            stop.set()
            writer.join()
        device.refresh(api)
    assert device.values() == contents(node)
    assert device.resets == ["new"]


def test_a_sale_is_shown_exactly_once_at_every_event(node: Node) -> None:
    device = Device()
    for _ in range(100):
        device.write(op("pncounter.add", "n", 1))
    with served(node) as api:
        uploader = threading.Thread(target=device.upload, args=(api, True))
        with api.stream("POST", "sync/feed", json={"device": "d1", "subscriptions": [device.subscription()]}) as feed:
            uploader.start()
            for name, _, data in events(feed):
                device.receive(name, data)
                assert device.level("n") == 100
                if device.applied == 100:
                    break
        uploader.join()
        assert device.values() == {"n": 100}
        until(lambda: not node.status()["watchers"], PATIENCE)


def test_subscriptions_share_a_stream_and_end_separately(node: Node) -> None:
    registry = guard_of(node).registry
    registry.allow("a", [Rule("read", "a", "")])
    registry.allow("b", [Rule("read", "b", "x")])
    registry.grant("anna", ["a", "b"])
    token = registry.create_token("anna")[0]
    registry.set_enabled(True)
    node.bucket("b").pncounter("x").add(1)
    node.bucket("b").pncounter("y").add(2)
    wanted = [{"id": name, "bucket": name} for name in ("a", "b", "c", "")]
    with served(node) as api:
        api.headers["Authorization"] = f"Bearer {token}"
        with api.stream("POST", "sync/feed", json={"device": "d", "subscriptions": wanted}) as response:
            stream = events(response)

            def wait_for(kind: str, id: str) -> Any:
                return next(data for name, _, data in stream if name == kind and data["id"] == id)

            def copy_of(id: str) -> list[str]:
                keys, page = [], {"position": None}
                while page["position"] is None:
                    page = wait_for("page", id)
                    keys += [each["key"] for each in page["objects"]]
                return keys

            assert next(stream)[2]["now_ms"] > 0
            assert [wait_for("ended", "")["status"], wait_for("ended", "c")["status"]] == [400, 403]
            wait_for("page", "b")
            registry.allow("b", [Rule("read", "b", "y")])
            assert wait_for("reset", "b")["reason"] == "access"
            assert copy_of("b") == ["x", "y"]
            registry.remove_role("b")
            assert wait_for("ended", "b")["status"] == 403
            node.bucket("a").pncounter("n").add(1)
            assert wait_for("page", "a")["objects"][0]["value"] == 1
        assert error_of(api.post("sync/feed", json={"device": "d", "subscriptions": wanted[:1] * 2}))[0] == 400


def test_a_position_that_is_too_old_or_foreign_starts_a_new_copy(tmp_path: Path, node: Node) -> None:
    device = Device()
    with Servers(tmp_path, 1, feed_retention=0.01) as servers:
        first = servers.nodes[0]
        first.map("a")["v"] = 1
        device.refresh(servers.apis[0])
        first.map("b")["v"] = 1
        first.delete("a")
        until(lambda: bool(first.local.store.core.deletions.horizon("default")), PATIENCE)
        device.refresh(servers.apis[0])
    assert device.values() == {"b": {"v": 1}}
    with served(node) as api:
        device.refresh(api)
        device.position = "nonsense"
        device.refresh(api)
    assert device.resets == ["new", "too_old", "foreign", "foreign"]
    assert device.values() == {}


def test_a_store_without_a_cluster_trusts_no_position_from_before_its_start(tmp_path: Path) -> None:
    device = Device()
    for folder in "lost", "restored":  # the same name and the same dots, as after a rollback
        with crdtsync.open(tmp_path / folder, name="a") as node, served(node) as api:
            node.pncounter(folder).add(1)
            device.refresh(api)
    assert device.values() == {"restored": 1}
