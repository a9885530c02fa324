"""Has a flow deliver the records whose verdict has changed with another record."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from crdtsync.hub.config.routes import Route
from crdtsync.hub.rules.privacy.dependents import Dependents
from crdtsync.hub.rules.privacy.screen import Level, Verdict
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.dues import Due, DueRecords
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.change_log import ends_prefix
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Signal

# In one turn, which may hold the pipeline's lock.  A database deletes so many in one transaction with their person.
RECORDS_MAX = 5000
STEP_RECORDS = 10  # what a step of `Dependents.reconsidered` counts as at least


class Watch:
    """It puts them into the flow's queue before its own position moves, so a kill loses none."""

    def __init__(self, store: State, flow: str, dependents: Dependents, is_due: Callable[[str, Level], bool]) -> None:
        self._store, self._flow, self._dependents, self._is_due = store, flow, dependents, is_due
        self._appends: list[Changes] | None = None
        self._steps: Iterator[dict[str, Verdict]] | None = None

    def open(self, news: Signal, *, sweeps_if_new: bool = False) -> None:
        if self._appends is None:
            self._appends = [Changes(self._store, ends_prefix(name), news) for name in self._dependents.followed]
            self._dependents.begin(resumes=True, sweeps_if_new=sweeps_if_new)

    def advance(self) -> bool:
        """Returns whether it has more to do."""
        for each in self._appends or ():
            each.take()
        if self._steps is None and not self._dependents.is_behind:
            return False
        self._steps = self._steps or self._dependents.reconsidered()
        room = RECORDS_MAX
        while room > 0:
            if (verdicts := next(self._steps, None)) is None:
                self._steps = None
                self._dependents.store_progress()
                return self._dependents.is_behind
            room -= max(len(verdicts), STEP_RECORDS)
            if keys := [key for key, verdict in verdicts.items() if self._is_due(key, verdict.level)]:
                queues.put(self._store, queues.outbox(self._flow), {"keys": keys}, len(keys))
        return True

    def close(self) -> None:
        for each in self._appends or ():
            each.close()
        self._appends = self._steps = None


class ScreenedRecords(DueRecords):
    """For a flow that delivers the state of records.  Its planner notes each `Level` but NOTHING."""

    def __init__(
        self, pipeline: Pipeline, route: Route, dependents: Dependents, *, takes_windows: bool, has_run: bool
    ) -> None:
        super().__init__(pipeline, route, takes_windows=takes_windows, has_run=has_run)
        self._dependents = dependents
        if takes_windows and not route.flow.rate:
            self._requests_max = 2 * RECORDS_MAX
        self._watch = Watch(pipeline.state, route.flow.name, dependents, self._has_changed)

    def _has_changed(self, key: str, level: Level) -> bool:
        return level != (self._dependents.level(key) or Level.NOTHING)

    def open(self, news: Signal) -> None:
        super().open(news)
        self._watch.open(news)

    def take_requests(self, due: Due) -> None:
        due.is_judging = self._watch.advance()
        super().take_requests(due)
        due.has_more |= due.is_judging

    def close(self) -> None:
        self._watch.close()
        super().close()
