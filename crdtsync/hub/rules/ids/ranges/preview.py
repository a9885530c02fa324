"""The ranges that a start would set, for `hub plan` and `hub check`.  It changes nothing."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sequences import Busy, HasSequences, Position
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.hub_objects import SEQUENCE
from crdtsync.hub.kit.prospects import Change
from crdtsync.hub.rules.ids.ranges.claims import Claims
from crdtsync.hub.rules.ids.ranges.counters import Counter
from crdtsync.hub.rules.ids.ranges.setter import Setter, ranged_flows, shown, source_of
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.state import State

NAMES_MAX = 8


class Preview:
    """A system that cannot be read is left out, since the caller reports it anyway."""

    def __init__(self, config: HubConfig, store: State | None, catalogue_of: Callable[[str], Catalogue]) -> None:
        self._config, self._claims = config, Claims(store, is_draft=True)
        self._found: dict[str, tuple[Setter, list[tuple[Counter, Position]]]] = {}  # by system
        source = source_of(config)
        for system in sorted(config.systems, key=lambda name: name != source):
            with suppress(Unavailable, Busy):
                if ranged_flows(config, system) and isinstance(catalogue := catalogue_of(system), HasSequences):
                    setter = Setter(config, self._claims, system, catalogue, lambda _: None)
                    found = setter.survey.look(is_thorough=True)
                    found += self._coming(system, source, found)
                    setter.settings(found)
                    self._found[system] = (setter, found)
        # Only now, since a range ends where a later one begins.
        self.notes: dict[str, list[str]] = defaultdict(list)  # by system
        self.warnings: dict[str, list[str]] = defaultdict(list)
        self.changes: dict[str, list[Change]] = defaultdict(list)
        for system in self._found:
            with suppress(Unavailable, Busy):
                self._describe(system)

    def _coming(
        self, system: str, source: str, own: list[tuple[Counter, Position]]
    ) -> Iterator[tuple[Counter, Position]]:
        """The source's sequences of the tables that the hub will create."""
        present = {label for counter, _ in own for label in counter.labels}
        flows = [flow for flow in ranged_flows(self._config, system) if flow.table_like == source]
        entities, is_whole = {flow.entity for flow in flows}, any(flow.schema == "whole" for flow in flows)
        for counter, _ in self._found[source][1] if source in self._found else ():
            sequence = replace(counter.sequence, may_set=True)
            is_copied = (
                any(label.partition(".")[0] in entities for label in counter.labels) if sequence.fills else is_whole
            )
            if is_copied and present.isdisjoint(counter.labels):
                yield replace(counter, sequence=sequence, numbers=()), Position(sequence.start - sequence.step, "")

    def _describe(self, system: str) -> None:
        setter, found = self._found[system]
        names = defaultdict(list)  # by range
        for (counter, _), setting in zip(found, setter.settings(found), strict=True):
            if setting.span is not None:
                names[shown(counter, setting.span)].append(counter.sequence.name)
            if setting.span is not None and setting.last is not None:
                detail = f"gets the range {shown(counter, setting.span)}"
                self.changes[system].append(Change("alter", SEQUENCE, counter.sequence.name, detail))
            if setting.warning:
                self.warnings[system].append(setting.warning)
        for span, some in names.items():
            more = f" and {len(some) - NAMES_MAX} more" if len(some) > NAMES_MAX else ""
            self.notes[system].append(f"The range of ids is {span} for {', '.join(some[:NAMES_MAX])}{more}.")
