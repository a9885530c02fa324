"""Keeps the sequences of a PostgreSQL database in its series: it sets their increment, and puts back their position."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress

from crdtsync.hub.config.ids import counts_in_ranges, interleaved_systems, interleaves, is_interleaved
from crdtsync.hub.connectors.sequences import Busy, Position, Sequence
from crdtsync.hub.connectors.series import Series, SteppedSequences
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.kit.hub_objects import INCREMENT, HubObject
from crdtsync.hub.rules.ids.interleaving import stored
from crdtsync.hub.rules.ids.interleaving.stored import Share
from crdtsync.hub.rules.ids.ranges.counters import Counter, table_flows
from crdtsync.hub.rules.ids.ranges.setter import Survey
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.inventory.objects import StoredInventory
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

DANGER = "so two databases can give one id to different rows"


def stepped_flows(config: HubConfig, system: str) -> list[Flow]:
    """Also those of a one-way copy, which gets the increments of its model."""
    flows = table_flows(config, system) if counts_in_ranges(config, system) else []
    return [flow for flow in flows if is_interleaved(config, flow)]


def recorded_names(store: State, system: str) -> set[str]:
    """Return the sequences whose increment was 1 before the hub."""
    return {each.name for each in StoredInventory(store, system).objects() if each.kind == INCREMENT}


def is_in_series(sequence: Sequence, position: Position, series: Series) -> bool:
    return sequence.step == series.step and position.last is not None and series.has(position.last)


def obstacle(system: str, counter: Counter, position: Position, series: Series, *, is_recorded: bool) -> str:
    """Return why the hub cannot put a sequence into the series, with the remedy, or an empty string."""
    sequence = counter.sequence
    name, is_stepped = f"the sequence {sequence.name} in {system}", sequence.step == series.step
    alter = f"ALTER SEQUENCE {sequence.name} INCREMENT {series.step};"
    if position.last is None or not sequence.may_set:
        return f"The hub may not set {name}, {DANGER}. Run: GRANT ALL ON SEQUENCE {sequence.name} TO the hub's role"
    if not (is_stepped or sequence.step == 1 or is_recorded):
        return (
            f"The hub leaves the increment of {name} at {sequence.step}, since the application may use the numbers in "
            f"between, {DANGER}. If it does not, run: {alter}"
        )
    if not (is_stepped or sequence.may_alter):
        return f"The hub does not own {name}, {DANGER}. Have its owner run: {alter}"
    if series.at_or_after(position.last) + series.step > sequence.highest:
        return f"The numbers of {name} end at {sequence.highest:,}. Widen it in every database."
    return ""


class Stepper:
    def __init__(
        self, config: HubConfig, store: State, system: str, catalogue: Catalogue, look_at: Callable[[str], object]
    ) -> None:
        """`look_at` has a MySQL system store its series."""
        self._config, self._store, self._system, self._look_at = config, store, system, look_at
        self._survey = Survey(config, stepped_flows(config, system), catalogue, of_interleaved=True)
        self._inventory = StoredInventory(store, system)
        self._is_inserting = system in interleaved_systems(config)
        self._readings = 0  # of the survey, when the inventory was last compared with it
        self._warnings: dict[str, str] = {}  # by sequence

    def keep(self, *, is_thorough: bool) -> list[str]:
        """Set the sequences that need it.  Returns the warnings.  Raises Unavailable and Busy."""
        if not self._is_inserting:
            self._note_inherited(self._survey.look(is_thorough=True) if is_thorough else [])
            return []
        if (series := self._series()) is None:
            return [f"The servers leave no ids for {self._system}, {DANGER}. `crdtsync hub check` shows what to set."]
        if is_thorough and self._warnings:
            self._survey.forget()
            self._warnings = {}
        due = self._due(series, is_thorough=is_thorough)
        if due and not is_thorough:  # a migration may have changed the increment
            due = self._due(series, is_thorough=True)
        if due:
            self._set(due, series)
        stored.save(self._store, self._system, Share(series, is_set=not self._warnings))
        return list(self._warnings.values())

    def _due(self, series: Series, *, is_thorough: bool) -> list[tuple[Counter, Position]]:
        found = self._survey.look(is_thorough=is_thorough)
        self._note_inherited(found)
        return [
            (counter, position)
            for counter, position in found
            if not (is_in_series(counter.sequence, position, series) or counter.sequence.name in self._warnings)
            if any(interleaves(self._config, flow) for flow in counter.interleaved)
        ]

    def _set(self, due: list[tuple[Counter, Position]], series: Series) -> None:
        """A sequence that a long transaction is using does not hold up the others."""
        recorded, sequences = recorded_names(self._store, self._system), self._survey.sequences
        assert isinstance(sequences, SteppedSequences)
        for counter, position in due:
            name = counter.sequence.name
            if warning := obstacle(self._system, counter, position, series, is_recorded=name in recorded):
                self._warnings[name] = warning
        altered = [each for each, _ in due if each.sequence.step != series.step]
        altered = [each for each in altered if each.sequence.name not in self._warnings]
        self._inventory.note(*map(_increment_of, altered))
        for counter in altered:
            with suppress(Busy):
                sequences.set_step(counter.sequence, series.step)
        left = self._due(series, is_thorough=True) if altered else due
        for counter, position in left:
            sequence = counter.sequence
            if sequence.step == series.step and position.last is not None and sequence.name not in self._warnings:
                last = series.at_or_after(position.last)
                self._survey.sequences.move(sequence, last, sequence.highest)
                log.debug("%s: %s stood at %d, and goes on after %d", self._system, sequence.name, position.last, last)
        if any(counter.sequence.step != series.step for counter, _ in left if counter in altered):
            raise Busy

    def _series(self) -> Series | None:
        """Return the system's own, which may be new.  None if none is free."""
        config, store = self._config, self._store
        if stored.load(store, self._system) is None:
            for name in interleaved_systems(config):
                if not counts_in_ranges(config, name) and stored.load(store, name) is None:
                    self._look_at(name)
        return stored.claim(config, store, self._system)

    def _note_inherited(self, found: list[tuple[Counter, Position]]) -> None:
        """Record the increments that are the hub's although it has not set them: in a copy, or after a rename."""
        if not found or self._readings == self._survey.readings:
            return
        self._readings, own = self._survey.readings, recorded_names(self._store, self._system)
        unknown = [each for each, _ in found if each.sequence.step > 1 and each.sequence.name not in own]
        if not unknown:
            return
        models = {flow.table_like for each in unknown for flow in each.interleaved if flow.table_like}
        copied = {name for model in models for name in recorded_names(self._store, model)}
        share, has_lost_one = stored.load(self._store, self._system), own - {each.sequence.name for each, _ in found}
        renamed_step = share.series.step if share and has_lost_one else None
        inherited = (each for each in unknown if each.sequence.name in copied or each.sequence.step == renamed_step)
        self._inventory.note(*map(_increment_of, inherited))


def _increment_of(counter: Counter) -> HubObject:
    """It stays until its system leaves.  A table may come back, and its new ids must not be those of another site."""
    return HubObject(INCREMENT, counter.sequence.name, former=1)
