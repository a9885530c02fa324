"""Both ends of the outlet at which the main hub reads a partition's records, for one derived entity.

The main hub keeps the position in the change log, so a lost answer costs nothing, and any node that runs the partition
can go on from there.  An outlet answers only once it has all that an earlier run of the partition may have had.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

from crdtsync.hub.config.derived import partitioned_sources, sources_of
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.recovery import waits
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.signals import Progress
from crdtsync.hub.stages.core.worker import WAKE, Worker
from crdtsync.hub.stages.derived.sources import RECORDS_AT_ONCE, LogLost, Position, Records, Source
from crdtsync.hub.stages.derived.waiting import completeness, until, wait_out
from crdtsync.hub.stages.partitions import remote
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Check
from crdtsync.hub.tasks.steps import Steps


class Question(NamedTuple):
    entity: str
    columns: list[str]
    ages: dict[str, float]  # by system; its stream must have brought all changes that are so many seconds old
    position: Position | None  # None: the end of the log
    after: str | None  # it also asks for the page of records that follows this key


class Answer(NamedTuple):
    """All of it is from one moment, between two units of work."""

    changed: Records
    position: Position
    is_behind: bool  # the log has more changes
    is_whole: bool  # no source is in the middle of a transaction
    listed: Records  # in the order of their keys; empty after the last page


def serve(pipeline: Pipeline, exchange: Exchange, derived: str, worker: Worker) -> Steps[None]:
    """The job of a `Worker`, on the node that merges the partition."""
    config, started, outlet = pipeline.config, pipeline.clock.time(), Outlet(pipeline, worker)
    assert config.partition is not None
    sources, progress = sources_of(config, derived), worker.context.progress
    own = [name for name in partitioned_sources(config.whole, derived) if name in config.entities]
    with exchange.serving_outlet(config.partition, derived, outlet):
        for source in own:
            for check in _recovery(pipeline, progress, source, sources[source], started):
                yield from wait_out(check, worker)
        outlet.has_recovered = True
        worker.succeeded()
        while not worker.stopping:
            yield WAKE


def _recovery(
    pipeline: Pipeline, progress: Progress, entity: str, columns: list[str], started: float
) -> Iterator[Check]:
    """The stream comes before the gaps, since its first parcel tells a partition that it has lost changes."""
    for flow in _readers(pipeline, entity):
        yield _stream(progress, flow, started)
        yield partial(waits.reason_to_wait, pipeline.state, "compute", [flow])
    yield from completeness(pipeline, progress, entity, columns)


def _readers(pipeline: Pipeline, entity: str) -> list[Flow]:
    return [flow for flow in pipeline.config.flows_about(entity) if flow.inbound and not flow.dry_run]


def _stream(progress: Progress, flow: Flow, moment: float) -> Check:
    reason = conditions.LATEST_CHANGES.about(flow.system)
    return until(lambda: progress.streams.has_reached(flow.system, moment), reason)


class Outlet:
    def __init__(self, pipeline: Pipeline, worker: Worker) -> None:
        self._pipeline, self._worker = pipeline, worker
        self.has_recovered = False  # until then it answers nothing

    def read(self, question: list[Any]) -> list[Any] | None:
        """An `Answer` to a `Question`, or None if the log does not go on from its position.  Raises Unavailable."""
        pipeline, asked = self._pipeline, Question(*question)
        self._check_ready(asked)
        with pipeline.lock:
            source = Source(pipeline.state, asked.entity, asked.columns, asked.position)
            try:
                changed = source.read(source.changed_keys(RECORDS_AT_ONCE))
            except LogLost:
                return None
            is_whole = not pipeline.boundaries.open_spans([asked.entity])
            listed = {} if asked.after is None else source.page_after(asked.after)
        return list(Answer(changed, source.position, source.is_behind, is_whole, listed))

    def _check_ready(self, asked: Question) -> None:
        if not self.has_recovered:
            waiting = self._worker.waits.current
            raise Unavailable("It is starting." if waiting is None else waiting.reason.sentence)
        if self._worker.stopping:
            raise Unavailable("It has stopped on its node.")
        if asked.entity not in self._pipeline.config.entities:
            raise Unavailable("Its node has another hub file.")
        for flow in _readers(self._pipeline, asked.entity):
            resumed_at = self._pipeline.clock.time() - asked.ages.get(flow.system, math.inf)
            if (reason := _stream(self._worker.context.progress, flow, resumed_at)()) is not None:
                raise Unavailable(reason.sentence)


class PartitionUnavailable(Unavailable):
    """Its message continues "It waits for"."""


class Feed:
    """The main hub's side of an outlet: follows one entity in one partition, wherever that runs.

    It takes its place in the log with its first answer.  A call that fails can be repeated.
    """

    def __init__(self, exchange: Exchange, derived: str, entity: str, partition: int, columns: Iterable[str]) -> None:
        self._exchange, self._derived, self._partition = exchange, derived, partition
        self.entity, self._columns = entity, list(columns)
        self._position: Position | None = None
        self._outlet: remote.Outlet | None = None

    def read(self, after: str | None = None, ages: dict[str, float] | None = None) -> Answer:
        """The next changes; see `Question`.  Raises PartitionUnavailable and LogLost."""
        try:
            found = self._ask(list(Question(self.entity, self._columns, ages or {}, self._position, after)))
        except Unavailable as error:
            raise PartitionUnavailable(f"partition {self._partition} of {self.entity}. {error}") from None
        if found is None:
            raise LogLost
        answer = Answer(*found)
        self._position = answer.position
        return answer

    def _ask(self, question: list[Any]) -> list[Any] | None:
        if self._outlet is not None:
            try:
                return self._outlet.read(question)
            except Unavailable:
                self._outlet = None
                raise
        self._outlet, found = self._exchange.find_outlet(self._partition, self._derived, question)
        return found
