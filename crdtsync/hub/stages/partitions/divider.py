"""Divides a page's events between the main hub and the partitions."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass, field

from crdtsync.hub.config.routes import compile_routes
from crdtsync.hub.connector import Event, Page
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.partitions.keys import Splitter
from crdtsync.hub.stages.partitions.layout import partitioned_readers
from crdtsync.hub.store.pii import Cipher


@dataclass(slots=True)
class DividedPage(Page):
    """A page that another process has divided already.  Its `events` are the main hub's."""

    shares: list[list[Event]] = field(default_factory=list)  # by partition


class Divider:
    """Divides the events of one system.  Only one thread at a time may use it."""

    def __init__(self, config: HubConfig, system: str, cipher: Cipher | None) -> None:
        """`config` is the main hub's part of the file."""
        file = config.whole
        routes = compile_routes(file, cipher)
        self._splitters = {
            flow.resource: Splitter(routes[flow.name].mapper, file.entities[flow.entity].partitions)
            for flow in partitioned_readers(config, system)
        }
        self._shared = {flow.resource for flow in config.flows_of(system) if flow.inbound}
        self.partitions = max(splitter.partitions for splitter in self._splitters.values())
        readers = [flow for flow in file.flows_of(system) if flow.inbound]
        # Two processes divide alike if these are equal.
        self.terms = sorted((routes[flow.name].fingerprint, file.entities[flow.entity].partitions) for flow in readers)

    def divide(self, page: Page) -> tuple[list[Event], list[list[Event]]]:
        """(the main hub's events, each partition's), all in their order."""
        if isinstance(page, DividedPage):
            return page.events, page.shares
        events = page.events
        splitters = {each: self._splitter_for(each) for each in {event.resource for event in events}}
        kept = {each for each, splitter in splitters.items() if splitter is None or self._shared & {"", each}}
        # A copy, if a partition's thread gets the event too.
        own = [
            dataclasses.replace(each) if splitters[each.resource] else each for each in events if each.resource in kept
        ]
        passed: list[tuple[Splitter, Event]] = []
        for event in events:
            if (splitter := splitters[event.resource]) is not None and event.previous:
                passed += [(splitter, each) for each in splitter.without_key_changes(event)]
            elif splitter is not None:
                passed.append((splitter, event))
        numbers = {
            splitter: iter(splitter.split([event for taker, event in passed if taker is splitter]))
            for splitter in set(filter(None, splitters.values()))
        }
        shares: list[list[Event]] = [[] for _ in range(self.partitions)]
        for splitter, event in passed:
            shares[next(numbers[splitter])].append(event)
        return own, shares

    def _splitter_for(self, resource: str) -> Splitter | None:
        return self._splitters.get(resource) or self._splitters.get("")
