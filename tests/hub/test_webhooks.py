"""The HTTP side of webhooks.  Signatures are tested with the connectors."""

import asyncio
import dataclasses
import gzip
import json
import socket
from types import SimpleNamespace
from uuid import uuid4

import pytest
import urllib3
import zstandard

import crdtsync
from crdtsync.errors import ListenFailed
from crdtsync.hub import parse
from crdtsync.hub.connectors.standard_webhooks import sign
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.signals import Backpressure
from crdtsync.hub.stages.inbound import inbox, webhooks
from crdtsync.hub.store import state
from tests.hub import fakes
from tests.hub.connectors.messaging import flow as http_flow
from tests.hub.connectors.messaging import hub_file
from tests.hub.helpers import flow, ready, rows, system, until


def text(settings="", listen="127.0.0.1:0"):
    return f'[hub]\nlisten = "{listen}"\n{settings}\n[entities.item]' + system("shop", "Shop") + flow("shop", "in")


def post(running, path="/hooks/shop", **content):
    with urllib3.PoolManager(retries=False) as pool:
        return pool.request("POST", f"http://{running.address}{path}", **content)


def test_a_webhook_is_on_disk_before_its_answer_and_waits_while_the_flow_is_paused(hub, systems, monkeypatch):
    running = ready(hub(text("inbox_max = 3")))
    node, synced = running.node, []
    running.pipeline.state.rows.put(state.PAUSED + "shop.item", {})
    until(lambda: {running.workers()[f"{kind}/shop"]["state"] for kind in ("stream", "scan", "inbox")} == {"paused"})
    sync = type(node).sync
    monkeypatch.setattr(type(node), "sync", lambda self: (sync(self), synced.append(len(queued(running)))))
    for number in range(3):
        assert post(running, json={"data": {"id": "K", "x": number}}).status == 200
        assert synced[-1] == number + 1
    refused = post(running, json={"data": {"id": "K", "x": 3}})
    assert (refused.status, refused.headers["retry-after"]) == (503, "5")
    running.stop()
    running.pipeline.state.rows.delete(state.PAUSED + "shop.item")
    running = hub(text())
    until(lambda: node.get("item:K") == {"x": 2} and not queued(running))


def queued(running):
    return list(running.pipeline.state.logs.bucket.keys(state.QUEUES))


def test_bad_requests_are_refused_with_a_reason(hub, systems):
    running = hub(text("body_bytes_max = 1000"))
    for path, body, status, reason in (
        ("/hooks/other", b"{}", 404, b"/hooks/<system>"),
        ("/", b"{}", 404, b"/hooks/<system>"),
        ("/hooks/shop", b"x" * 1001, 413, b"body_bytes_max"),
        ("/hooks/shop", b"not JSON", 400, b"does not have the form"),
    ):
        response = post(running, path, body=body)
        assert response.status == status and reason in response.data
    assert post(running, json={"data": {"id": "K", "x": 1}}).status == 200


@pytest.fixture
def pipeline(systems):
    with crdtsync.open(None) as node:
        yield Pipeline(node, parse(text()))


async def status_of(app, body, **scope):
    """Send a request to the ASGI application.  Without a body, the client stays silent."""

    async def receive():
        return {"type": "http.request", "body": body} if body else await asyncio.Future()

    async def send(message):
        sent.append(message)

    sent = []
    await app({"path": "/hooks/shop", "method": "POST", "headers": [], "query_string": b""} | scope, receive, send)
    return sent[0]["status"]


def test_each_silent_sender_times_out_and_other_cancellations_pass(pipeline, monkeypatch):
    monkeypatch.setattr(webhooks, "BODY_SECONDS", 0.02)
    app = webhooks.WebhookApp(pipeline, Backpressure())

    async def main():
        first, cancelled = (asyncio.create_task(status_of(app, b"")) for _ in range(2))
        await asyncio.sleep(0)
        cancelled.cancel()
        assert await status_of(app, b'{"data": {"id": "K", "x": 1}}') == 200
        assert await asyncio.gather(first, status_of(app, b"")) == [408, 408]
        assert await status_of(app, b"") == 408
        assert cancelled.cancelled()

    asyncio.run(main())
    app.inbox.close()


def test_requests_that_arrive_together_share_a_row(pipeline):
    app = webhooks.WebhookApp(pipeline, Backpressure())

    async def main():
        return await asyncio.gather(*(status_of(app, b'{"data": {"id": "K", "x": 1}}') for _ in range(20)))

    assert asyncio.run(main()) == [200] * 20
    assert [key[-3:] for key in pipeline.state.logs.bucket.keys(state.QUEUES)] == ["-20"]
    app.inbox.close()


@pytest.mark.parametrize(("shares", "probes"), [([0.3], 1), ([0.9, 0.2, 0.1], 3), ([0.9] * 9, 5)])
def test_the_inbox_waits_a_bounded_time_while_the_receiver_is_busy(shares, probes):
    slept, backpressure = [], Backpressure()
    worker = SimpleNamespace(stopping=False, clock=SimpleNamespace(monotonic=lambda: sum(slept)))
    for seconds in inbox.yield_to_receiver(backpressure, worker, 4.5 * inbox.BURST_PROBE):
        backpressure.receiving_cpu += seconds * shares[len(slept)]
        slept.append(seconds)
    assert len(slept) == probes


def test_a_port_in_use_is_reported(hub, systems):
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(ListenFailed, match="hub cannot listen"):
        hub(text(listen=f"127.0.0.1:{taken.getsockname()[1]}"))


SIGNED = hub_file("http", 'webhook_secret = "secret"', http_flow("in"))


def post_signed(running, body, signed, **headers):
    return post(running, "/hooks/outside", body=body, headers=sign("secret", uuid4().hex, signed) | headers)


def test_a_compressed_webhook_may_be_signed_before_or_after_compression(hub):
    running, coding = hub(SIGNED.replace("[hub]", "[hub]\nbody_bytes_max = 1000")), {"content-encoding": "gzip"}
    first, second = b'{"id": "a", "n": 1}', gzip.compress(b'{"id": "b", "n": 2}')
    assert post_signed(running, gzip.compress(first), first, **coding).status == 200
    assert post_signed(running, second, second, **coding).status == 200
    assert post_signed(running, second, first, **coding).status == 401
    large = first + b" " * 1000
    assert post_signed(running, gzip.compress(large), large, **coding).status == 413
    until(lambda: [running.node.get(f"product:{key}") for key in "ab"] == [{"n": 1}, {"n": 2}])
    assert not rows(running, state.DEAD_LETTERS)


class Unpacking(fakes.Shop):
    def receive(self, request):
        unpack = {"gzip": gzip.decompress, "zstd": zstandard.decompress}[request.headers["content-encoding"]]
        return super().receive(dataclasses.replace(request, body=unpack(request.body)))


@pytest.mark.parametrize(("coding", "compress"), [("gzip", gzip.compress), ("zstd", zstandard.compress)])
def test_a_connector_that_unpacks_bodies_itself_gets_them_as_they_were_sent(hub, systems, coding, compress):
    text = '[hub]\nlisten = "127.0.0.1:0"\n[entities.item]\n' + flow("shop", "in")
    running = hub(text + f'[systems.shop]\ntype = "{__name__}:Unpacking"\n')
    with urllib3.PoolManager(retries=False) as pool:
        url, headers = f"http://{running.address}/hooks/shop", {"content-encoding": coding}
        assert pool.request("POST", url, body=compress(b'{"data": {"id": "a", "n": 1}}'), headers=headers).status == 200
        assert pool.request("POST", url, body=b"neither", headers=headers).status == (415 if coding == "zstd" else 400)
    until(lambda: running.node.get("item:a") == {"n": 1})


def test_one_webhook_cannot_overfill_the_inbox():
    def status(count):
        body = json.dumps([{"id": number} for number in range(count)]).encode()
        headers = [(name.encode(), value.encode()) for name, value in sign("secret", "a", body).items()]
        return asyncio.run(status_of(app, body, path="/hooks/outside", headers=headers))

    with crdtsync.open(None) as node:
        app = webhooks.WebhookApp(
            Pipeline(node, parse(SIGNED.replace("[hub]", "[hub]\ninbox_max = 5"))), Backpressure()
        )
        assert [status(count) for count in (6, 3, 3, 2, 1)] == [413, 200, 503, 200, 503]
        app.inbox.close()
