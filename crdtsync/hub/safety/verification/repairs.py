"""Takes in the edits that were missed, and has records delivered again.  It writes to no system itself."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.operations.actions import deliver_again
from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.store import state
from crdtsync.hub.store.links import gaps, observation
from crdtsync.hub.store.links.edit import EXISTS, Version

RECORDS_AT_ONCE = 250  # under the pipeline's lock


class Repairs:
    """For one pass."""

    def __init__(self, pipeline: Pipeline, side: Side, source: Source) -> None:
        self._pipeline, self._side, self._source = pipeline, side, source
        self.has_queued = False  # deliveries, whose success only another pass can show

    @cached_property
    def keys_with_dead_letters(self) -> set[str]:
        return self._keys_of_dead_letters("event", "delivery")

    @cached_property
    def keys_with_refused_events(self) -> set[str]:
        return self._keys_of_dead_letters("event")

    @cached_property
    def keys_with_open_ended_letters(self) -> set[str]:
        """Return the keys of the records whose dead letters all end with a later change in the system."""
        letters = [letter for letter in self._letters() if letter["kind"] != "report"]
        lasting = {letter["key"] for letter in letters if not (letter.get("subject") or letter.get("ignored"))}
        return {letter["key"] for letter in letters} - lasting

    def refused_writes(self) -> set[str]:
        """The keys of their records."""
        return self._keys_of_dead_letters("delivery")

    def _keys_of_dead_letters(self, *kinds: str) -> set[str]:
        return {letter["key"] for letter in self._letters() if letter["kind"] in kinds}

    def _letters(self) -> Iterator[dict[str, Any]]:
        letters = (letter for _, letter in self._pipeline.state.rows.items(state.DEAD_LETTERS))
        return (letter for letter in letters if letter["flow"] in self._side.names)

    def take(self, events: list[Event], *, is_baseline: bool = True) -> None:
        """As a baseline, a record that the hub has never seen cannot revive a deleted one, or override real edits."""
        for some in chunks(events, RECORDS_AT_ONCE):
            self._source.take_verified(self._side.flow, some, is_baseline=is_baseline)

    def deliver(self, mismatches: list[Mismatch]) -> None:
        """Write the hub's values again.  A write that the system has answered, but does not show, is given up first."""
        route = self._side.route
        self._rewind([each for each in mismatches if each.link.pending], keeps_unread=route.two_way and route.exact)
        self.queue(each.key for each in mismatches)

    def overrule(self, mismatches: list[Mismatch]) -> None:
        """Note what the system has as no edit, so that the hub's values stay and are written back."""
        pipeline, flow = self._pipeline, self._side.flow
        if self._side.route.two_way and any(each.event is None for each in mismatches):
            pipeline.state.rows.put(state.WENT_BACK + flow.name, pipeline.clock.time())  # see `recovery/reused_ids.py`
        self._rewind(mismatches)
        self.queue(each.key for each in mismatches)

    def queue(self, keys: Iterable[str]) -> None:
        """Have records delivered again, if the hub writes to the system."""
        if (writer := self._side.writer) is not None:
            for some in chunks(keys, min(writer.flow.batch_size, 1000)):
                deliver_again(self._pipeline.state, writer.flow.name, some)
                self.has_queued = True

    def merge_again(self, keys: Iterable[str]) -> None:
        """Merge the records.  A node that does not merge stores their links anew, so that the other one finds them."""
        route = self._side.route
        for some in chunks(keys, RECORDS_AT_ONCE):
            with self._pipeline.work() as work:
                for record in work.records(route.flow.entity, some):
                    if work.link(record, route.link_prefix).unmerged:
                        record.dirty[route.link_prefix] = route.rules
                        record.touch(None)

    def note_absence(self, keys: Iterable[str]) -> None:
        """Mark missing rows.  An update would bring one back before a person's answer, and a deletion hit another."""
        route = self._side.route
        for some in chunks(keys if route.two_way else (), RECORDS_AT_ONCE):
            with self._pipeline.work() as work:
                for record in work.records(route.flow.entity, some):
                    if (link := work.link(record, route.link_prefix)).claims_row and not link.is_absent:
                        gaps.note_absence(link, work.clock.time())
                        record.dirty[route.link_prefix] = route.rules

    def _rewind(self, mismatches: list[Mismatch], *, keeps_unread: bool = False) -> None:
        """With `keeps_unread`, a row's link goes on knowing the columns that the flow leaves out."""
        side, route = self._side, self._side.route
        for some in chunks(mismatches, RECORDS_AT_ONCE):
            with self._pipeline.work() as work:
                records = work.records(side.flow.entity, [each.key for each in some])
                for record, (key, event, _, _, compared) in zip(records, some, strict=True):
                    link = work.link(record, route.link_prefix)
                    if (link.version, link.synced) != (compared.version, compared.synced):
                        continue  # the hub has heard from the system since
                    values = None if event is None else side.values(event)
                    if values is not None:
                        # A value that is new to the hub is left for the next pass, which takes it as an edit.
                        values = {name: value for name, value in values.items() if not link.has_never_seen(name)}
                        values = {**route.mapper.fields.seal(key, values, link.known), EXISTS: True}
                    if values and event and route.exact and event.version is not None:
                        versions: dict[str, Version] = dict.fromkeys(link.known, link.version) | link.versions
                        later = [name for name in link.known if versions[name] > event.version]
                        values |= {name: link.present(name) for name in later}  # the log has shown these since
                    rewind = observation.rewind_shown if values and keeps_unread else observation.rewind
                    rewind(link, route.rules, values or {})
                    record.dirty[route.link_prefix] = route.rules
