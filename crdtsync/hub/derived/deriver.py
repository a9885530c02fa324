"""The thread that keeps one derived entity current."""

from __future__ import annotations

import itertools
import logging
import time
from contextlib import closing, suppress

from crdtsync.errors import QueryError
from crdtsync.hub import state
from crdtsync.hub.config.derived import definition_of
from crdtsync.hub.derived import records
from crdtsync.hub.derived.sources import LogLost, Source
from crdtsync.hub.derived.waiting import wait_for_sources
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.worker import WAKE, Worker
from crdtsync.query.views.definition import Definition
from crdtsync.query.views.view import Step, View

log = logging.getLogger("crdtsync.hub")

BEHIND_SECONDS = 5  # with work left all the time, after which the status says so
PROBLEMS_LOGGED = 100  # the status counts the others
COMPUTING = "{} is being computed, and its records may be out of date."
LINGER = 0.005  # s for which changes gather after the thread has been idle


def derive(pipeline: Pipeline, entity: str, worker: Worker) -> None:
    """The job of a `Worker`.  It returns if it has to start again."""
    definition = definition_of(pipeline.config.entities[entity])
    query = state.digest(definition.text, definition.key)
    is_changed = pipeline.state.rows.get(state.DERIVED + entity) not in (None, query)
    wait_for_sources(pipeline, entity, worker, backfills=is_changed)
    worker.details = {"warnings": [COMPUTING.format(entity)]}
    with (
        closing(Deriver(pipeline, entity, definition, worker)) as deriver,
        pipeline.state.bucket.watch(state.SEGMENTS, values=False) as appends,
        suppress(LogLost),
    ):
        deriver.load()
        if worker.stopping:
            return
        if is_changed and (unknown := deriver.unknown_fields()):
            # A typing mistake in a join would empty the result, and so delete every record in the targets.
            raise QueryError(f"The new query of {entity} is not applied. {unknown[0]}", hint="")
        pipeline.state.rows.put(state.DERIVED + entity, query)
        while not worker.stopping:
            if not deriver.turn() and appends.next(timeout=WAKE) is not None:
                worker.sleep(LINGER)


class Deriver:
    def __init__(self, pipeline: Pipeline, entity: str, definition: Definition, worker: Worker) -> None:
        self._pipeline, self._entity, self._worker = pipeline, entity, worker
        self._sources = [
            Source(pipeline, table, {name.lower() for name in names}) for table, names in definition.columns.items()
        ]
        self._own = Source(pipeline, entity, set())
        self._problems: dict[str, str] = {}  # by partition
        self._current_at = 0.0  # when it last had nothing to do
        self._view = View(definition, self._during_query)

    def close(self) -> None:
        self._view.close()

    def _during_query(self) -> bool:
        """Keep the status true while SQLite takes long.  Returns whether to break off."""
        if self._current_at:
            self._worker.details = {"warnings": self._warnings()}
        return self._worker.stopping

    def load(self) -> None:
        """Copy the sources, and make every record due."""
        for source in (*self._sources, self._own):
            for page in source.listing():
                if self._worker.stopping:
                    return
                if source is self._own:
                    self._view.adopt(page)
                else:
                    self._view.apply(source.entity, page)

    def turn(self) -> bool:
        """Read some changes, and compute some records.  Returns whether there was anything to do."""
        began = time.monotonic()
        with self._pipeline.lock:  # so that it sees no half of a unit of work
            changes = [(source, source.read(source.changed_keys())) for source in self._sources]
        for source, changed in changes:
            if changed:
                self._view.apply(source.entity, changed)
        self._view.adopt(self._own.changed_keys(only_foreign=True))  # by a node that merged during a partition
        if (step := self._view.step()) is not None:
            self._write(step)
        is_behind = any(source.is_behind for source in (*self._sources, self._own))
        if not (is_behind or self._view.has_due()):
            self._current_at = self._pipeline.derived_until[self._entity] = began
        self._worker.details = {"warnings": self._warnings()}
        self._worker.succeeded()
        return is_behind or step is not None

    def _write(self, step: Step) -> None:
        problems = dict(step.problems)
        for key, reason in records.write(self._pipeline, self._entity, step.rows).items():
            problems[self._view.partition_of(key)] = f"{key!r:.200} cannot be stored. {reason}"
        for partition in step.partitions:
            before, problem = self._problems.pop(partition, None), problems.get(partition)
            if problem is not None:
                self._problems[partition] = problem
                if problem != before and len(self._problems) <= PROBLEMS_LOGGED:
                    log.warning("%s is not computed for %.200s. %s", self._entity, partition, problem)

    def _warnings(self) -> list[str]:
        found = [f"{self._entity} may be wrong. {text}" for text in self.unknown_fields()]
        if not self._current_at:
            found.append(COMPUTING.format(self._entity))
        elif (seconds := time.monotonic() - self._current_at) > BEHIND_SECONDS:
            found.append(f"{self._entity} has been behind its sources for {seconds:,.0f} s.")
        for partition, problem in itertools.islice(self._problems.items(), 1):
            count = len(self._problems)
            found.append(
                f"Keys of {self._entity} that are not computed: {count:,}, such as {partition:.200}. {problem}"
            )
        return found

    def unknown_fields(self) -> list[str]:
        """A sentence for each field that the query reads, and that is probably misspelled."""
        entities, columns = self._pipeline.config.entities, self._view.definition.columns
        return [
            f"No record of {table} has the field {name!r}. Correct the name, or put it in double quotes."
            for table, name in sorted(self._view.unseen)
            if self._view.has_rows(table) and name not in entities[table].fields and not columns[table][name].quoted
        ]
