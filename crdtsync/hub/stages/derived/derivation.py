"""Keeps the records of one derived entity equal to its query, a step at a time."""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable

from crdtsync.hub.config.derived import definition_of
from crdtsync.hub.kit.gate_policy import CHANGED_QUERY
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.derived import records
from crdtsync.hub.stages.derived.consent import source_for
from crdtsync.hub.stages.derived.partitioned import PartitionedSources
from crdtsync.hub.stages.derived.sources import RECORDS_AT_ONCE, Records, Source
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.query.views.computation import Step
from crdtsync.query.views.view import View

log = logging.getLogger("crdtsync.hub")

PROBLEMS_LOGGED = 100  # the status counts the others


class Derivation:
    """For one task.  `is_stopping` is also asked while SQLite takes long.

    The methods raise LogLost, and PartitionUnavailable, after which it can go on.
    """

    def __init__(
        self, pipeline: Pipeline, exchange: Exchange | None, entity: str, is_stopping: Callable[[], bool]
    ) -> None:
        definition = definition_of(pipeline.config, entity)
        self.pipeline, self.entity, self._is_stopping = pipeline, entity, is_stopping
        whole = {table: names for table, names in definition.columns.items() if table in pipeline.config.entities}
        self.sources = [source_for(pipeline.config, pipeline.state, entity, *each) for each in whole.items()]
        self.partitioned: PartitionedSources | None = None
        if exchange is not None and len(whole) < len(definition.columns):
            file = pipeline.config.file
            assert file is not None
            self.partitioned = PartitionedSources(
                file, pipeline.state, pipeline.layouts, exchange, entity, definition, self._apply
            )
        self._is_at_cut = False  # the copy is as it was when all partitions had the same whole transactions
        self.read_at = 0.0  # the monotonic time up to which `catch_up` has taken the changes
        self.own = Source(pipeline.state, entity)
        self.problems: dict[str, str] = {}  # by partition, why it is not computed
        self.has_new_query = False  # some records may still be those of an earlier one
        self.view = View(definition, is_stopping)

    def close(self) -> None:
        self.view.close()

    def load(self) -> None:
        """Copy the sources without partitions, and make every record due."""
        for source in (*self.sources, self.own):
            for page in source.listing():
                if self._is_stopping():
                    return
                if source is self.own:
                    self.view.adopt(page)
                else:
                    self._apply(source.entity, page)

    def catch_up(self) -> bool:
        """Take in all changes so far.  Returns whether they end with whole transactions, so that it may compute."""
        partitioned = self.partitioned
        if partitioned is not None and partitioned.rest_seconds() and self._is_at_cut and self.view.has_due():
            return True  # it goes on from the last cut
        self.read_at = self.pipeline.clock.monotonic()
        while not self._is_stopping():
            for source in self.sources:
                if keys := source.changed_keys(RECORDS_AT_ONCE):
                    self._apply(source.entity, source.read(keys))
            is_behind = partitioned is not None and partitioned.take_some()
            if not (is_behind or any(source.is_behind for source in self.sources)):
                is_whole = self._take_last_changes() if partitioned is None else self._reach_cut(partitioned)
                self.view.adopt(self.own.changed_keys(only_foreign=True))  # by a node that merged in a network split
                return is_whole
        return False

    def _reach_cut(self, partitioned: PartitionedSources) -> bool:
        """The streams are held only if the copy has changed since the last cut."""
        if not self._is_at_cut:
            self._is_at_cut = partitioned.take_to_cut(self._take_last_changes, self._is_stopping)
        return self._is_at_cut

    def _take_last_changes(self) -> bool:
        """Apply the last changes of the unpartitioned sources.  Return whether they end with whole transactions."""
        with self.pipeline.lock:  # so that it sees no half of a unit of work
            changes = {source.entity: source.read(source.changed_keys()) for source in self.sources}
            is_whole = not self.pipeline.boundaries.open_spans(changes)
        for entity, changed in changes.items():
            self._apply(entity, changed)
        return is_whole

    def _apply(self, entity: str, changed: Records) -> int:
        differing = self.view.apply(entity, changed) if changed else 0
        self._is_at_cut &= not differing
        return differing

    def read_again(self, source: Source, keys: list[str]) -> int:
        """Returns in how many of these records the copy had missed a change."""
        with self.pipeline.lock:
            self._take_last_changes()
            return self._apply(source.entity, source.read(keys))

    def write(self, step: Step, *, check_maps: bool = False) -> int:
        """Returns how many records differed."""
        correlation = CHANGED_QUERY if self.has_new_query else ""
        written = records.write(self.pipeline, self.entity, step.rows, check_maps=check_maps, correlation=correlation)
        problems = dict(step.problems)
        for key, reason in written.refused.items():
            problems[self.view.partition_of(key)] = f"{key!r:.200} cannot be stored. {reason}"
        for partition in step.partitions if problems or self.problems else ():
            before, problem = self.problems.pop(partition, None), problems.get(partition)
            if problem is not None:
                self.problems[partition] = problem
                if problem != before and len(self.problems) <= PROBLEMS_LOGGED:
                    log.warning("%s is not computed for %.200s. %s", self.entity, partition, problem)
        return written.different

    def uncomputed(self) -> list[str]:
        """A sentence about the `problems`, if there are any."""
        return [
            f"Keys of {self.entity} that are not computed: {len(self.problems):,}, such as {partition:.200}. {problem}"
            for partition, problem in itertools.islice(self.problems.items(), 1)
        ]

    def unknown_fields(self) -> list[str]:
        """A sentence for each field that the query reads, and that is probably misspelled."""
        entities, columns = self.pipeline.config.whole.entities, self.view.definition.columns
        return [
            f"No record of {table} has the field {name!r}. Correct the name, or put it in double quotes."
            for table, name in sorted(self.view.unseen)
            if self.view.has_rows(table) and name not in entities[table].fields and not columns[table][name].quoted
        ]
