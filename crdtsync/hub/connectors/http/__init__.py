"""HTTP: REST APIs, webhooks, CloudEvents and Dapr pub/sub in both directions, and polling of JSON APIs.

| module                          | holds                                                               |
|---------------------------------|---------------------------------------------------------------------|
| `settings`, `options`           | the keys of a system and of a flow                                  |
| `api`, `auth/`, `budget`        | sends one request, with the credentials and within the rate allowed |
| `calls`                         | makes requests of the calls that a flow describes                   |
| `poller`, `paging`, `records`   | read a listing page by page                                         |
| `shifts`                        | finds the records that move between pages meanwhile                 |
| `login_proof`                   | proves that the login works, before an answer is believed          |
| `cursors`                       | remember how far the polls have read, as a time or a counter        |
| `rest/`                         | reads and writes the single records of a REST resource              |
| `receiver`, `gate`              | take webhooks                                                       |
| `sender`                        | sends them                                                          |
| `steps`                         | sends the calls of sagas                                            |
| `checks`                        | the read of `crdtsync hub check`                                    |
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

from crdtsync.hub.capabilities import CanFetch, CanIdentify, CanPoll, CanReceive, CanScan, CanTranslateIds, CanWrite
from crdtsync.hub.connector import Connector, Event, Page, Problem, Receipt, Request, Result, Unavailable, Write
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.http import checks
from crdtsync.hub.connectors.http.api import Api
from crdtsync.hub.connectors.http.calls import PLACEHOLDER
from crdtsync.hub.connectors.http.cursors import cursor_of
from crdtsync.hub.connectors.http.login_proof import LoginProof
from crdtsync.hub.connectors.http.options import HttpOptions
from crdtsync.hub.connectors.http.paging import Listed
from crdtsync.hub.connectors.http.poller import Poller
from crdtsync.hub.connectors.http.receiver import Receiver
from crdtsync.hub.connectors.http.rest import hints, shape
from crdtsync.hub.connectors.http.rest.existing import ExistingRecords
from crdtsync.hub.connectors.http.rest.nesting import NestedPoller
from crdtsync.hub.connectors.http.rest.reader import Reader
from crdtsync.hub.connectors.http.rest.resource import Resource
from crdtsync.hub.connectors.http.rest.writer import Writer
from crdtsync.hub.connectors.http.sender import one_by_one, send
from crdtsync.hub.connectors.http.settings import HttpSettings
from crdtsync.hub.connectors.http.steps import StepCaller
from crdtsync.hub.connectors.httpclient import without_secrets
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.spec import Flow, System

PAGE_PAUSE_MIN = 0.25  # seconds


class Http(Connector, CanPoll, CanReceive, CanScan, CanFetch, CanWrite, CanIdentify, CanTranslateIds):
    Settings = HttpSettings
    Options = HttpOptions

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        # By the name of the flow.
        self._pollers: dict[str, Poller] = {}
        self._readers: dict[str, Reader] = {}
        self._writers: dict[str, Writer] = {}
        self._callers: dict[str, StepCaller] = {}
        self._pages_seen: list[tuple[Flow, str]] = []  # by `check`

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        # The rest of a batch that is throttled half-way uses up an attempt, so a batch is no longer than `attempts`.
        defaults: dict[str, Any] = {"batch_size": 8}
        if flow.get("format") == "rest":
            defaults["path"] = flow.get("resource", "")
            defaults["resource"] = str(flow.get("path", "")).partition("?")[0].strip("/").replace("/", ".")
            defaults["resource"] = PLACEHOLDER.sub(r"\1", defaults["resource"])
        return defaults

    @classmethod
    def has_own_ids(cls, flow: Flow) -> bool:
        return shape.has_generated_key(flow)

    @cached_property
    def client(self) -> Api:
        return Api(self)

    @cached_property
    def receiver(self) -> Receiver:
        return Receiver(self.system, self.flows)

    @property
    def polled(self) -> dict[str, Flow]:
        """One flow for each resource that is polled."""
        return {flow.resource: flow for flow in self.flows if flow.inbound and flow.options.path}

    @cached_property
    def _listed(self) -> dict[str, Flow]:
        """Like `polled`, with the REST resources that are only written."""
        return {flow.resource: flow for flow in self.flows if flow.options.is_rest} | self.polled

    @cached_property
    def _login_proof(self) -> LoginProof:
        name, notes = self.system.name, self.stored_notes
        return LoginProof(self.client, name, notes, lambda: map(self._poller, self._listed.values()))

    def can(self, method: str) -> bool:
        if method == "receive":
            return self.receiver.gate.configured
        if method in ("fetch", "complete_webhooks"):
            return any(flow.options.is_rest for flow in self.polled.values())
        return bool(self.polled) if method in ("poll", "scan", "identity") else super().can(method)

    def validate(self) -> list[Problem]:
        found = messages.broker_problems(self.flows, "topic") if self.settings.dapr_pubsub else []
        found += self.client.problems() if self.settings.oauth else []
        first: dict[str, Flow] = {}
        for flow in self.flows:
            if (flow.outbound or flow.options.path) and not self.settings.url:
                found.append(Problem(f"Add `url` to [systems.{self.system.name}].", flow, "system"))
            if flow.options.format == "debezium" and self.settings.dapr_pubsub:
                found.append(Problem("Dapr carries CloudEvents. Remove `format`.", flow, "format"))
            if flow.options.is_rest:
                found += shape.problems(flow, self.flows)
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
        found = checks.login_check(self.client) if self.settings.login_check else []
        for flow in self._listed.values():
            problems, description = checks.first_page(self._poller(flow), flow, self._existing(flow))
            # An API that is only written need not have a listing.
            found += [each if flow.inbound else replace(each, warning=True) for each in problems]
            self._pages_seen += [(flow, description)] * bool(description)
        settings = self.settings
        if not (settings.signing_secret or settings.token or settings.headers or settings.logs_in):
            message = "The receiver cannot authenticate these requests. Set signing_secret or token."
            senders = [flow for flow in self.flows if flow.outbound and not flow.options.is_rest]
            found += [Problem(message, flow, "system", warning=True) for flow in senders]
        return found

    def seen_by_check(self) -> list[tuple[Flow, str]]:
        return self._pages_seen

    def identity(self) -> Identity:
        """An API has no common way to say who it is, so only a change of its address shows."""
        return Identity({}, without_secrets(self.settings.url).rstrip("/"))

    def receive(self, request: Request) -> Receipt:
        return self.receiver.receive(request)

    def complete_webhooks(self, events: list[Event]) -> list[Event]:
        """A resource that waits needs no hints, since its backfill and its polls are still to come."""
        named = {event.resource for event in events}
        flows = [flow for name, flow in self.polled.items() if name in named and flow.options.is_rest]
        readers = {flow.resource: self._reader(flow) for flow in flows if self._wait_of(flow) is None}
        return hints.completed(events, readers)

    def poll(self, position: Any) -> Iterator[Page]:
        """The position has a cursor for each resource.  It advances at the end, because pages come in any order.

        A resource that waits keeps its cursor, so it has no gap.  If all wait, the poll fails and is repeated soon.
        """
        stored, waits = dict(position or {}), dict[str, Unavailable]()
        for flow in self.polled.values():
            cursor = cursor_of(self._poller(flow), flow, stored)
            for page in cursor.pages():
                if wait := self._wait_of(flow):
                    waits[flow.resource] = wait
                    break
                events = self._events(flow, page)
                cursor.note(page, events)
                yield Page(events)
            else:
                stored[cursor.name] = cursor.position()
        if waits and len(waits) == len(self.polled):
            raise next(iter(waits.values()))
        waiting = [flow for flow in self.flows if flow.inbound and flow.resource in waits]
        blocked = {flow.name: str(waits[flow.resource]) for flow in waiting}
        yield Page([], stored, blocked=blocked)

    def page_pause(self) -> float:
        """Verification takes at most half of the budget.  Without one, the API can slow it down with 429."""
        per_minute = self.settings.requests_per_minute
        return max(PAGE_PAUSE_MIN, 2 * 60 / per_minute if per_minute else 0)

    def lists_records(self, flow: Flow) -> bool:
        if not (flow.inbound and flow.options.path):
            return False
        return bool(not flow.options.may_filter if flow.options.complete is None else flow.options.complete)

    def proves_absence(self, flow: Flow) -> bool:
        """An API may list only recent records, or have pages that `paging` does not follow.  A read settles it."""
        return bool(flow.options.complete or (flow.options.is_rest and flow.options.read is not False))

    def doubt_about_login(self, flow: Flow) -> str:
        if self._login_proof.holds(self._poller(flow), self.client.login_number):
            return ""
        if flow.options.is_rest:
            self._reader(flow).is_scan_in_doubt = True
        return self._login_proof.doubt

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        """The first one must skip no record if the polls ask only for changes.  Later ones only verify."""
        poller, is_empty, note = self._poller(flow), position is None, f"scanned/{flow.entity}/{flow.resource}"
        rechecks = bool(flow.options.since_param) and not self.stored_notes.get(note)
        for page, following in poller.pages(position or poller.url, rechecks=rechecks):
            is_empty &= not page.records
            if flow.options.is_rest:
                self._reader(flow).is_scan_in_doubt = is_empty and not following
            following = poller.position_after(page, following) if rechecks else following
            yield Page(self._events(flow, page), following or None)
        if rechecks and self.term is not None:
            self.stored_notes.put(note, True)

    def fetch(self, flow: Flow, refs: Sequence[Any]) -> list[Event]:
        return self._reader(flow).fetch(refs) if flow.options.is_rest else []

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        if flow.is_saga:
            if flow.name not in self._callers:
                self._callers[flow.name] = StepCaller(self, flow)
            return self._callers[flow.name].send(writes)
        if not flow.options.is_rest:
            return send(self.client, self.settings, flow, writes)
        if flow.name not in self._writers:
            notes, timeout = self.stored_notes, self.settings.timeout
            reader = self._reader(flow)
            self._writers[flow.name] = Writer(reader, self.flows, notes, timeout, self.clock, self.may_have_created)
        self._writers[flow.name].begin_batch()
        return one_by_one(self._writers[flow.name].write, writes)

    def close(self) -> None:
        while self._callers:
            self._callers.popitem()[1].close()
        if "client" in vars(self):
            self.client.close()

    def _poller(self, flow: Flow) -> Poller:
        if flow.name not in self._pollers:
            parent = self._parent(flow) if PLACEHOLDER.search(flow.options.list_call.path) else None
            parts = self.client, self.settings, flow, self._login_proof.require_for_page
            self._pollers[flow.name] = NestedPoller(*parts, parent) if parent else Poller(*parts)
        return self._pollers[flow.name]

    def _resource(self, flow: Flow) -> Resource:
        return Resource(self.client, self._login_proof, self._poller(flow), flow, self._parent(flow))

    def _parent(self, flow: Flow) -> Resource | None:
        parent = shape.parent_of(flow, self.flows) if flow.options.parent_field else None
        return None if parent is None else self._resource(parent)

    def _reader(self, flow: Flow) -> Reader:
        """Raises Unavailable until the existing records are paired, since reading would give them new keys."""
        if flow.name not in self._readers:
            for each in shape.with_ancestors(flow, self.flows):
                if self.existing_records and (existing := self._existing(each)):
                    existing.pair(self.existing_records)
            self._readers[flow.name] = self._new_reader(flow)
        return self._readers[flow.name]

    def _wait_of(self, flow: Flow) -> Unavailable | None:
        """Why the flow cannot be read yet, if it cannot."""
        try:
            if flow.options.is_rest:
                self._reader(flow)
        except Unavailable as error:
            return error
        return None

    def _existing(self, flow: Flow) -> ExistingRecords | None:
        if not (flow.has_local_ids and shape.has_generated_key(flow)):
            return None
        others = [self._poller(each) for name, each in self._listed.items() if name != flow.resource]
        return ExistingRecords(self._new_reader(flow), self.flows, self.stored_notes, others)

    def _new_reader(self, flow: Flow) -> Reader:
        return Reader(self._resource(flow), self.flows, self.stored_notes, is_hub=self.term is not None)

    def _events(self, flow: Flow, page: Listed) -> list[Event]:
        return self._reader(flow).events(page) if flow.options.is_rest else self._poller(flow).events(page)
