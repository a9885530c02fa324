"""Incoming requests: webhooks, CloudEvents and Dapr subscriptions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote

from crdtsync.hub.connector import Event, Receipt, Request
from crdtsync.hub.connectors import change_messages, cloudevents, messages
from crdtsync.hub.connectors.http.gate import Gate
from crdtsync.hub.connectors.http.records import RecordFields
from crdtsync.hub.connectors.http.rest import hints
from crdtsync.hub.kit import jsontext
from crdtsync.hub.spec import Flow, System

JSON = "application/json"
SUBSCRIBE = "dapr/subscribe"
DAPR = "dapr/topics/"
# A signature covers only the body, so these may not change what a signed request means.
UNSIGNED = frozenset({messages.ID, messages.VERSION, messages.TIME, messages.DELETED, messages.KEY, messages.CHANGE})


class Receiver:
    def __init__(self, system: System, flows: Sequence[Flow]) -> None:
        self.system, self.settings = system, system.settings
        self.gate = Gate(self.settings.webhook_secret, self.settings.webhook_token)
        options = {flow.resource: flow.options for flow in flows if flow.inbound}
        self.resources = set(options)
        self.hinted = {flow.resource: flow for flow in flows if flow.inbound and flow.options.is_rest}
        self.fields = {name: RecordFields(o) for name, o in options.items() if o.updated_field or o.deleted_when}

    def receive(self, request: Request) -> Receipt:
        path, dapr = request.path, self.settings.dapr_pubsub
        if path == SUBSCRIBE and not dapr:
            return Receipt(status=404, body=b"This system has no dapr_pubsub.")
        if refusal := self.gate.refusal(request):
            return refusal
        if path == SUBSCRIBE:
            return Receipt(body=jsontext.dumps(self._subscriptions()), content_type=JSON)
        if request.method not in ("POST", "PUT"):
            return Receipt(status=405, body=b"Send events with POST.")
        if dapr and path.startswith(DAPR):  # never 404, on which Dapr drops the message
            return self._dapr(path.removeprefix(DAPR), request)
        if path and path not in self.resources and "" not in self.resources:
            known = ", ".join(sorted(self.resources))
            return Receipt(status=404, body=f"No flow reads this resource. End the URL with one of: {known}.".encode())
        if path in self.hinted or (self.hinted and self.hinted.keys() == self.resources):
            only = next(iter(self.hinted)) if len(self.hinted) == 1 else ""
            return hints.receipt(self.hinted.get(path or only), request)
        events = self._events(request)
        if any(event.resource in self.hinted for event in events):
            return Receipt([event for event in events if event.resource not in self.hinted], poll=True)
        if events and events[0].error and all(event.error for event in events):
            return Receipt(events, 400, events[0].error.encode())
        return Receipt(events)

    def _events(self, request: Request) -> list[Event]:
        headers, resource = request.headers, request.path
        if not UNSIGNED.isdisjoint(headers) and not self.gate.has_token(request):
            headers = {name: value for name, value in headers.items() if name not in UNSIGNED}
        id = headers.get("webhook-id") or headers.get("idempotency-key", "")
        try:
            value = messages.parse(request.body)
        except ValueError as error:
            return [messages.unreadable(resource, request.body, str(error), id)]
        if _is_payload(value) and "ce-specversion" not in headers:
            events = [_payload_event(resource, value, headers, id)]
        else:
            events = messages.from_value(resource, value, headers, id=id)
        for event in events:
            if not resource:
                self._route(event)
            self._apply_fields(event)
        return events

    def _route(self, event: Event) -> None:
        """Choose the resource of an event that came without a path: the type `shop.order.paid` selects `shop.order`."""
        if event.type:
            event.resource = event.type if event.type in self.resources else event.type.rpartition(".")[0]
        elif len(self.resources) == 1:
            (event.resource,) = self.resources
        elif "" not in self.resources and not event.error:
            event.error = f"The event has no type. End the URL with one of: {', '.join(sorted(self.resources))}."

    def _apply_fields(self, event: Event) -> None:
        if self.fields and (fields := self.fields.get(event.resource) or self.fields.get("")):
            fields.apply(event)

    def _subscriptions(self) -> list[dict[str, Any]]:
        bulk = {"bulkSubscribe": {"enabled": True}} if self.settings.dapr_bulk else {}
        prefix, pubsub = f"/hooks/{self.system.name}/{DAPR}", self.settings.dapr_pubsub
        return [
            {"pubsubname": pubsub, "topic": topic, "route": prefix + quote(topic), **bulk}
            for topic in sorted(self.resources)
        ]

    def _dapr(self, topic: str, request: Request) -> Receipt:
        """An unreadable message is a success too: it is in the quarantine, and a retry would not improve it."""
        answer: dict[str, Any] = {"status": "SUCCESS"}
        try:
            value = messages.parse(request.body)
        except ValueError as error:
            events = [messages.unreadable(topic, request.body, str(error))]
        else:
            values = [value]
            if _is_bulk(value):
                values = [entry.get("event") for entry in value["entries"]]
                answer = {"statuses": [{"entryId": entry["entryId"], **answer} for entry in value["entries"]]}
            events = [event for value in values for event in messages.from_value(topic, value, {})]
        for event in events:
            self._apply_fields(event)
        return Receipt(events, 200, jsontext.dumps(answer), JSON)


def _is_bulk(value: Any) -> bool:
    entries = value.get("entries") if isinstance(value, dict) else None
    return isinstance(entries, list) and all(isinstance(entry, dict) and "entryId" in entry for entry in entries)


def _is_payload(value: Any) -> bool:
    """Whether a body has the structure that Standard Webhooks recommends."""
    return (
        isinstance(value, dict)
        and "timestamp" in value
        and isinstance(value.get("data"), dict)
        and isinstance(value.get("type"), str)
        and "specversion" not in value
    )


def _payload_event(resource: str, payload: dict[str, Any], headers: Mapping[str, str], id: str) -> Event:
    event = Event(resource, payload["data"], id=id, correlation=messages.correlation_of(headers) or id)
    messages.set_type(event, payload["type"])
    try:
        if cloudevents.CHANGE in payload:
            change_messages.unwrap(event)
        event.time = messages.seconds(payload["timestamp"])
        if "crdtsyncversion" in payload:
            event.id, event.version = "", messages.number(payload["crdtsyncversion"])
    except ValueError as error:
        event.error = f"{error}."
    return event
