"""Connects a flow to the compiled routine that finds and merges the edits of a settled record in one step.

The routine, in native/hub_settled_edits.pxi, takes the ordinary cases without expanding the record.  It gives the same
results as `records.py` and the merge stage, which take whatever it leaves.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from crdtsync.hub._native import SettledReader
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import trace_context as context
from crdtsync.hub.mapping.pages import Finding, Invalid
from crdtsync.hub.mapping.validation import Validator
from crdtsync.hub.records.merged import next_version
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.stages.merge.policies import is_plain
from crdtsync.hub.store.links.edit import IGNORED, moved
from crdtsync.hub.store.logs.change_log import PackedChange, PackedCreation


class SettledEdits:
    """What the routine needs to know of a flow."""

    finding_type, change_type, creation_type = Finding, PackedChange, PackedCreation
    moved = staticmethod(moved)

    def __init__(self, route: Route, validator: Validator) -> None:
        flow, fields = route.flow, route.mapper.fields
        self.entity, self.system, self.link = flow.entity, flow.system, flow.link
        self.seal = fields.seal if fields.personal else None
        self.ranked = frozenset(name for name, field in flow.fields.items() if field.merge == "rank")
        unreviewed = {name: field for name, field in flow.fields.items() if field.review_above is None}
        self.counters = frozenset(name for name, field in unreviewed.items() if field.merge == "sum")
        # The fields whose change takes more than noting an edit and publishing its value or the total.
        self.special = frozenset(name for name, field in flow.fields.items() if not is_plain(field)) - self.counters
        self.special |= {name for name, policy in route.rules.policies.items() if policy == IGNORED}
        self._route, self._validator = route, validator
        self.is_two_way = self._has_rivals = route.two_way

    def reader(self, work: Work) -> SettledReader | None:
        """For one page, whose records and maps are loaded.  None if the flow's records are not settled."""
        records = work.entity(self.entity)
        if records.settled is None or self._route.flow.dry_run:
            return None
        if records.layout.own_link and self._validator.needed:  # `Work.exists` would miss the page's new records
            return None
        for key in self._unusual_keys(work, records):
            records.record(key)  # the routine leaves expanded records alone
        self._has_rivals = self._route.two_way or len(records.layout.links) > 1
        is_valid = partial(self._is_valid, work) if self._validator.needed else None
        return SettledReader(
            records.settled, self, records.maps, records.changes, is_valid, next_version(0, work.clock.time())
        )

    def needs_loaded_keys(self, work: Work) -> bool:
        """Return whether the unit must know even the keys of new records, for `_unusual_keys` or for references."""
        return self._validator.needed or Places(work, self._route).any or Spellings(work, self._route).matter

    def _unusual_keys(self, work: Work, records: EntityWork) -> list[str]:
        """The loaded keys that may stand for another record in the system."""
        places, spellings = Places(work, self._route), Spellings(work, self._route)
        if not (places.any or spellings.matter):
            return []
        keys, absent = list(records.rows), [key for key, row in records.rows.items() if row is None]
        return [*places.among(keys), *spellings.among(keys), *spellings.guess(absent)]

    def _is_valid(self, work: Work, values: dict[str, Any]) -> bool:
        """`values` are all that the record has."""
        try:
            self._validator.check(dict(values), values, work.exists)
        except Invalid:
            return False
        return True

    def shows_merge(self, trace: str) -> bool:
        """Whether an event's trace has a span for the merge, which takes an expanded record."""
        return self._has_rivals and context.sampled(trace)

    def extend_traces(self, marks: list[list[Any]], version: int, trace: str) -> list[context.TraceMark]:
        return context.extended([context.TraceMark(*mark) for mark in marks], version, [trace])
