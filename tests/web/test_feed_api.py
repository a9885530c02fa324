"""The change feed as server-sent events."""

from __future__ import annotations

from typing import Any

import httpx
import pytest

import crdtsync
from crdtsync import Node
from crdtsync.testing import Cluster
from crdtsync.web import serve_http
from crdtsync.web.api import changes
from tests.system.integration.waiting import until
from tests.web.serving import client_of, error_of, events, ok, served


def write_batch(node: Node, prefix: str, count: int) -> None:
    with node.batch():
        for number in range(count):
            node.flag(f"{prefix}{number}").enable()


def since(api: httpx.Client, token: str, **query: Any) -> list[tuple[str, str, Any]]:
    with api.stream("GET", "changes", params={"follow": False, **query}, headers={"Last-Event-ID": token}) as response:
        return list(events(response))


def test_changes_are_streamed_with_heartbeats_until_the_client_leaves(node: Node) -> None:
    with served(node) as api:
        with api.stream("GET", "changes?prefix=p&heartbeat=0.1") as response:
            assert response.headers["content-type"].startswith("text/event-stream")
            stream = events(response)
            assert [next(stream)[0], next(stream)[0]] == ["heartbeat", "heartbeat"]
            changed = (data for name, _, data in stream if name == "change")
            node.flag("other").enable()
            node.map("p\n\nevent: x")["tags"] = b"\0"
            first = next(changed)
            assert first.pop("time_ms") > 0
            assert first == {
                "key": "p\n\nevent: x", "field": ["tags"], "type": "lwwregister", "value": {"$bytes": "AA=="},
                "deleted": False, "node": "a",
            }  # fmt: skip
            node.delete("p\n\nevent: x")
            assert next(changed)["deleted"] is True
        until(lambda: not node.status()["watchers"], 20)


def test_a_head_request_does_not_hold_its_connection(node: Node) -> None:
    with served(node) as api:
        assert api.head("changes").status_code == 200
        ok(api.get("keys"))


def test_a_feed_resumes_from_the_last_event_id_on_another_node() -> None:
    with Cluster(2) as cluster, served(cluster[0]) as first, served(cluster[1]) as second:
        start = ok(first.get("keys"))["token"]
        ok(first.put("keys/a", json={"x": 1, "y": 2}))
        seen = since(first, start, records=True)
        assert [data["value"] for name, _, data in seen if name == "change"] == [{"x": 1, "y": 2}]
        write_batch(cluster[0], "b", 2500)
        cluster.wait_converged(50)
        later = since(second, seen[-1][1])
        assert {data["key"] for name, _, data in later if name == "change"} == {f"b{n}" for n in range(2500)}
        assert {name for name, _, _ in since(second, later[-1][1])} == {"heartbeat"}
        assert error_of(second.get("changes?after=nonsense"))[:2] == (400, "InvalidToken")


def test_a_client_that_falls_behind_is_told_and_can_resume() -> None:
    with crdtsync.open(None, watch_pending_max=10) as node, served(node) as api:
        with api.stream("GET", "changes") as response:
            stream = events(response)
            _, token, _ = next(stream)
            write_batch(node, "k", 50)
            name, _, data = list(stream)[-1]
        assert (name, data["error"]["name"]) == ("failure", "SlowConsumer")
        assert len({data["key"] for name, _, data in since(api, token) if name == "change"}) == 50


@pytest.mark.parametrize(("closing", "error"), [("server", "Unavailable"), ("node", "Closed")])
def test_streams_are_limited_and_end_with_a_reason(
    node: Node, monkeypatch: pytest.MonkeyPatch, closing: str, error: str
) -> None:
    monkeypatch.setattr(changes, "STREAMS_MAX", 1)
    with serve_http(node, "127.0.0.1:0") as server, client_of(server.url) as api, api.stream("GET", "changes") as feed:
        stream = events(feed)
        next(stream)
        assert error_of(api.get("changes"))[:2] == (503, "ServerBusy")
        (server if closing == "server" else node).close()
        assert list(stream)[-1][2]["error"]["name"] == error
