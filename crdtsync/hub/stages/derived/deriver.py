"""The job that keeps one derived entity current, and says in the status when it is not."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from crdtsync.errors import QueryError
from crdtsync.hub.config.derived import fingerprint
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.derived.derivation import Derivation
from crdtsync.hub.stages.derived.outlet import PartitionUnavailable
from crdtsync.hub.stages.derived.sources import LogLost
from crdtsync.hub.stages.derived.verification import Verification
from crdtsync.hub.stages.derived.waiting import wait_for_sources
from crdtsync.hub.stages.outbound.old_files import mark_of_sources
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.first_copies import COMPUTED, was_computed
from crdtsync.hub.tasks.budget import Budget
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

BEHIND_SECONDS = 5  # with work left all the time, after which the status says so
LINGER = 0.005  # s for which changes gather after the task has been idle
POLL = 0.1  # s between two looks at the partitions


def derive(pipeline: Pipeline, exchange: Exchange | None, entity: str, budget: Budget, worker: Worker) -> Steps[None]:
    """The job of a `Worker`.  It returns if it has to start again.  A file with partitions has an `exchange`."""
    with suppress(LogLost):
        yield from Deriver(pipeline, exchange, entity, budget, worker).run()


class Deriver:
    def __init__(
        self, pipeline: Pipeline, exchange: Exchange | None, entity: str, budget: Budget, worker: Worker
    ) -> None:
        self._pipeline, self._exchange, self._entity, self._worker = pipeline, exchange, entity, worker
        self._verification = Verification(pipeline.state, pipeline.config.entities[entity], budget)
        self._current_at = 0.0  # when it last had nothing to do
        self._is_whole = True  # no source is in the middle of a transaction
        self._doubts: list[str] = []  # about the records, for the status
        self._awaited = ""  # the partition that cannot be followed, and why

    def run(self) -> Steps[None]:
        pipeline, worker, appended = self._pipeline, self._worker, Signal()
        yield from wait_for_sources(pipeline, self._entity, worker)
        with (
            closing(Derivation(pipeline, self._exchange, self._entity, self._report)) as derivation,
            closing(Changes(pipeline.state, state.SEGMENTS, appended)) as appends,
        ):
            self._report()
            self._load(derivation)
            if worker.stopping:
                return
            self._accept_query(derivation)
            while not worker.stopping:
                with self._following():
                    appended.clear()
                    appends.take()
                    if self._turn(derivation):
                        yield 0
                    elif derivation.partitioned is not None:  # their changes wake nobody here
                        yield max(derivation.partitioned.rest_seconds(), POLL)
                    else:
                        yield Wait(appended, WAKE)
                        yield LINGER

    def _load(self, derivation: Derivation) -> None:
        derivation.load()
        while derivation.partitioned is not None and not self._worker.stopping:
            with self._following():
                derivation.partitioned.load(self._report)
                return

    @contextmanager
    def _following(self) -> Iterator[None]:
        """A partition that cannot be followed ends the block.  The copy and the records stay as they are."""
        try:
            yield
        except PartitionUnavailable as error:
            self._awaited = self._worker.message_for(error)
            self._report()
            self._worker.sleep(WAKE)
        else:
            self._awaited = ""

    def _accept_query(self, derivation: Derivation) -> None:
        """Raises QueryError for a new one that is probably misspelled.  It could delete or reorder everything."""
        rows, query = self._pipeline.state.rows, fingerprint(self._pipeline.config.entities[self._entity])
        if rows.get(state.DERIVED + self._entity) == query:
            return
        if unknown := derivation.unknown_fields():
            self._worker.details = {}
            raise QueryError(f"The new query of {self._entity} is not applied. {unknown[0]}", hint="")
        derivation.has_new_query = rows.get(state.DERIVED + self._entity) is not None
        if not derivation.has_new_query:
            self._store_query(derivation)

    def _store_query(self, derivation: Derivation) -> None:
        """From now on, the gates of the targets take a deletion for a source's."""
        query = fingerprint(self._pipeline.config.entities[self._entity])
        self._pipeline.state.rows.put(state.DERIVED + self._entity, query)
        derivation.has_new_query = False

    def _turn(self, derivation: Derivation) -> bool:
        """Take in the changes, and compute or verify some records.  Returns whether to go on at once."""
        is_busy = False
        erasures = mark_of_sources(self._pipeline.state, derivation.view.definition.tables)
        self._is_whole = derivation.catch_up()
        if self._is_whole:
            if (step := derivation.view.step()) is not None:
                derivation.write(step)
            is_busy = derivation.view.has_due()
            if not is_busy:
                if derivation.has_new_query and not derivation.view.held_by:
                    self._store_query(derivation)
                if erasures and not derivation.problems:
                    self._note_recomputed(erasures)
                if not was_computed(self._pipeline.state, self._entity):
                    self._pipeline.state.rows.put(COMPUTED + self._entity, True)
                self._current_at = derivation.read_at
                self._worker.context.progress.derived.advance(self._entity, self._current_at)
                is_busy = self._verification.advance(derivation)
        self._doubts = [f"{self._entity} may be wrong. {text}" for text in derivation.unknown_fields()]
        self._doubts += derivation.uncomputed()
        self._worker.succeeded()
        self._report()
        return is_busy

    def _note_recomputed(self, erasures: list[Any]) -> None:
        rows, name = self._pipeline.state.rows, state.RECOMPUTED + self._entity
        if self._pipeline.merging and not self._worker.stopping and rows.get(name) != erasures:
            rows.put(name, erasures)

    def _report(self) -> bool:
        """Bring the status up to date.  Returns whether to stop."""
        entity, warnings = self._entity, list(self._doubts)
        seconds = self._pipeline.clock.monotonic() - self._current_at
        cause = "" if self._is_whole else " It waits for the end of a transaction in a source."
        if self._awaited:
            warnings.append(f"{entity} is not kept current, since it waits for {self._awaited}")
        elif not self._current_at:
            warnings.append(f"{entity} is being computed, and its records may be out of date.{cause}")
        elif seconds > BEHIND_SECONDS:
            warnings.append(f"{entity} has been behind its sources for {seconds:,.0f} s.{cause}")
        self._worker.details = {"warnings": warnings}
        if self._awaited or not self._is_whole:
            condition = conditions.PARTITION_RECORDS if self._awaited else conditions.TRANSACTION
            self._worker.waits.note_again(condition.about(entity))
        else:
            self._worker.waits.note(None)
        return self._worker.stopping
