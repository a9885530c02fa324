"""The webhooks of the WooCommerce stand-in.  They wait in a queue, and are built only when they are sent."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from crdtsync.testing.webhooks import Message, StandIn

FAILURES_TO_DISABLE = 7


@dataclass(slots=True)
class Webhook:
    id: int
    topic: str
    status: str = "active"
    failures: int = 0


def ping(number: int) -> Message:
    """The unsigned request with which WooCommerce tests a new webhook."""
    return {"Content-Type": "application/x-www-form-urlencoded"}, b"webhook_id=%d" % number


class Hooks:
    """One webhook for each topic, all with one URL and secret.  `read(kind, id)` gives a body."""

    def __init__(self, server: StandIn, read: Callable[[str, int], Any]) -> None:
        self._server, self._read = server, read
        self.by_topic: dict[str, Webhook] = {}
        self.secret = secrets.token_hex(16)
        self.delay = 0.0  # s
        self._queued: set[tuple[str, int]] = set()
        self._held: list[tuple[str, int]] | None = None
        self._holding = threading.Lock()

    def add(self, topic: str) -> Webhook:
        return self.by_topic.setdefault(
            topic, Webhook(max((hook.id for hook in self.by_topic.values()), default=0) + 1, topic)
        )

    def create(self, topic: str, url: str, secret: str) -> Webhook:
        """As through the API."""
        hook = self.add(topic)
        self._server.webhook_url, self.secret = url, secret
        self._server.webhooks.send(partial(ping, hook.id))
        return hook

    def shape(self, hook: Webhook) -> dict[str, Any]:
        resource, event = hook.topic.split(".")
        named = {"id": hook.id, "name": hook.topic, "status": hook.status, "topic": hook.topic}
        return named | {"resource": resource, "event": event, "delivery_url": self._server.webhook_url}

    def notify(self, topic: str, number: int) -> None:
        """Queue a delivery, unless one for this topic and object is waiting."""
        hook = self.by_topic.get(topic)
        if self._server.webhook_url and hook and hook.status == "active" and (topic, number) not in self._queued:
            self._queued.add((topic, number))
            if self._held is None:
                self._send(topic, number)
            else:
                self._held.append((topic, number))

    @contextmanager
    def held(self) -> Iterator[None]:
        with self._holding:
            held = self._held = []
            try:
                yield
            finally:
                with self._server.lock:
                    self._held = None
                for topic, number in held:
                    self._send(topic, number)
                    self._server.webhooks.wait()

    def _send(self, topic: str, number: int) -> None:
        done = partial(self._delivered, self.by_topic[topic])
        self._server.webhooks.send(partial(self._build, topic, number), done=done, delay=self.delay)

    def _build(self, topic: str, number: int) -> Message:
        kind, event = topic.split(".")
        with self._server.lock:
            self._queued.discard((topic, number))
            body = json.dumps({"id": number} if event == "deleted" else self._read(kind, number))
        return self.signed(topic, body.encode())

    def _delivered(self, hook: Webhook, status: int) -> None:
        with self._server.lock:
            hook.failures = 0 if 200 <= status <= 302 else hook.failures + 1
            if hook.failures >= FAILURES_TO_DISABLE:
                hook.status = "disabled"

    def signed(self, topic: str, body: bytes) -> Message:
        hook = self.by_topic[topic]
        resource, event = topic.split(".")
        headers = {
            "User-Agent": "crdtsync WooCommerce stand-in",
            "Content-Type": "application/json",
            "X-WC-Webhook-Source": f"{self._server.url}/",
            "X-WC-Webhook-Topic": topic,
            "X-WC-Webhook-Resource": resource,
            "X-WC-Webhook-Event": event,
            "X-WC-Webhook-Signature": base64.b64encode(hmac.digest(self.secret.encode(), body, "sha256")).decode(),
            "X-WC-Webhook-ID": str(hook.id),
            "X-WC-Webhook-Delivery-ID": hashlib.sha256(f"{hook.id} {int(time.time())}".encode()).hexdigest()[:32],
        }
        return headers, body
