"""Hands a shop's webhooks to the ASGI application of one of the hubs, as a load balancer would."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest import mock

from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub import Hub
from crdtsync.hub.stages.inbound import webhooks
from crdtsync.testing.webhooks import Message


class _LoopWithoutThreads(asyncio.SelectorEventLoop):
    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        future = self.create_future()
        future.set_result(func(*args))
        return future


class Receiver:
    """Each request is answered within one step, so the answer cannot wait until a standby has the events.

    That wait matters only to a sender that repeats what was not acknowledged, and WooCommerce never does.
    """

    def __init__(self, world: World) -> None:
        self._world, self._loop = world, _LoopWithoutThreads()
        self._apps: dict[Hub, webhooks.WebhookApp] = {}

    def post(self, system: str, message: Message) -> int:
        """Returns the status of the response, or 0 if no hub answers."""
        world, (headers, body) = self._world, message
        if not (hubs := world.hubs()):
            world.count("webhook without a hub")
            return 0
        hub, responses = world.random.choice(hubs), []
        if hub not in self._apps:
            self._apps[hub] = hub.webhook_app()

        async def receive() -> dict[str, Any]:
            return {"type": "http.request", "body": body}

        async def send(response: Any) -> None:
            responses.append(response)

        encoded = [(name.lower().encode(), value.encode()) for name, value in headers.items()]
        scope = {"method": "POST", "path": f"/hooks/{system}", "headers": encoded, "query_string": b""}
        with mock.patch.object(webhooks, "await_standby", lambda *_: ()):
            self._loop.run_until_complete(self._apps[hub](scope, receive, send))
        status: int = responses[0]["status"]
        world.trace(f"{hub.node.name} answers {status} to {system}'s {headers['X-WC-Webhook-Topic']} {body[:12]!r}")
        world.count("webhook")
        return status

    def close(self) -> None:
        self._loop.close()
