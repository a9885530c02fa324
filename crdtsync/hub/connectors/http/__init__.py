"""HTTP: webhooks, CloudEvents and Dapr pub/sub in both directions, and polling of JSON APIs."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

from crdtsync.hub.connector import Connector, Page, Problem, Receipt, Request, Result, Unavailable, Write
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.http.poller import Poller
from crdtsync.hub.connectors.http.receiver import Receiver
from crdtsync.hub.connectors.http.sender import send
from crdtsync.hub.connectors.http.settings import HttpOptions, HttpSettings
from crdtsync.hub.connectors.httpclient import HttpClient, without_secrets
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.spec import Flow


class Http(Connector):
    Settings = HttpSettings
    Options = HttpOptions

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        # The rest of a batch that is throttled half-way uses up an attempt, so a batch is no longer than `attempts`.
        return {"batch_size": 8}

    @cached_property
    def client(self) -> HttpClient:
        ca_file = self.settings.ca_file and str(self.folder / self.settings.ca_file)
        return HttpClient(timeout=self.settings.timeout, ca_file=ca_file)

    @cached_property
    def receiver(self) -> Receiver:
        return Receiver(self.system, self.flows)

    @property
    def polled(self) -> dict[str, Flow]:
        """One flow for each resource that is polled."""
        return {flow.resource: flow for flow in self.flows if flow.inbound and flow.options.path}

    def can(self, method: str) -> bool:
        if method == "receive":
            return self.receiver.gate.configured
        return bool(self.polled) if method in ("poll", "scan", "identity") else super().can(method)

    def validate(self) -> list[Problem]:
        found = messages.broker_problems(self.flows, "topic") if self.settings.dapr_pubsub else []
        first: dict[str, Flow] = {}
        for flow in self.flows:
            if (flow.outbound or flow.options.path) and not self.settings.url:
                found.append(Problem(f"Add `url` to [systems.{self.system.name}].", flow, "system"))
            if flow.options.format == "debezium" and self.settings.dapr_pubsub:
                found.append(Problem("Dapr carries CloudEvents. Remove `format`.", flow, "format"))
            if not flow.inbound:
                continue
            if self.polled and not (flow.options.path and flow.resource):
                message = "In a system that is polled, every inbound flow needs `path` and `resource`."
                found.append(Problem(message, flow, "resource" if flow.options.path else "path"))
            elif not self.polled and not self.can("receive"):
                message = "Webhooks must be authenticated. Set webhook_secret or webhook_token, or poll with `path`."
                found.append(Problem(message, flow, "direction"))
            if first.setdefault(flow.resource, flow).options != flow.options:
                found.append(Problem("Flows that read the same resource need the same HTTP options.", flow, "resource"))
        if first and self.settings.dapr_pubsub and not self.settings.webhook_token:
            found.append(Problem("Set webhook_token to the sidecar's APP_API_TOKEN.", None, "dapr_pubsub"))
        return found

    def check(self) -> list[Problem]:
        found = []
        for flow in self.polled.values():
            poller = Poller(self.client, self.settings, flow)
            try:
                events, _ = next(poller.pages(poller.url))
                found += [Problem(event.error, flow, "path", warning=True) for event in events if event.error][:1]
            except Unavailable as error:
                found.append(Problem(str(error), flow, "path"))
        if not (self.settings.signing_secret or self.settings.token or self.settings.headers):
            message = "The receiver cannot authenticate these requests. Set signing_secret or token."
            found += [Problem(message, flow, "system", warning=True) for flow in self.flows if flow.outbound]
        return found

    def identity(self) -> Identity:
        """An API has no common way to say who it is, so only a change of its address shows."""
        return Identity({}, without_secrets(self.settings.url).rstrip("/"))

    def receive(self, request: Request) -> Receipt:
        return self.receiver.receive(request)

    def poll(self, position: Any) -> Iterator[Page]:
        """The position is {resource: time}.  It advances only after the last page, because pages come in any order."""
        since = dict(position or {})
        for resource, flow in self.polled.items():
            started = time.time()
            latest = since.get(resource, started)
            if resource in since:
                poller = Poller(self.client, self.settings, flow)
                for events, _ in poller.pages(poller.url_since(latest)):
                    latest = max([latest, *(event.time or 0 for event in events if not event.error)])
                    yield Page(events)
            since[resource] = min(latest, started)  # a change during the pass may be on a page that was already read
        yield Page([], since)

    def lists_records(self, flow: Flow) -> bool:
        if not (flow.inbound and flow.options.path):
            return False
        return bool(not flow.options.may_filter if flow.options.complete is None else flow.options.complete)

    def proves_absence(self, flow: Flow) -> bool:
        """An API may list only recent records, or have pages that `paging` does not follow."""
        return bool(flow.options.complete)

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        poller = Poller(self.client, self.settings, flow)
        for events, following in poller.pages(position or poller.url):
            yield Page(events, following or None)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        return send(self.client, self.settings, flow, writes)

    def close(self) -> None:
        self.client.close()
