"""The delivery loop of flows that have a `schedule`.

A run lasts until each of the flows has had its first copy, and has delivered what was stored when the run began.  They
end it together, so that a database is left with whole transactions.  Between runs the flows are closed and have no
connection.  Only a request wakes them, such as a backfill or an erasure, and then they take no changes.  For a database
it starts a run instead, since a requested row may refer to one that waits.  A withdrawal of consent starts a run too.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing

from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.outbound.batches import Batches, BeforeWrite, Dues
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.stages.outbound.withdrawals import Withdrawals
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.runs import WANTED, Runs
from crdtsync.hub.tasks.steps import Signal, Steps, Wait

REST_MIN = 0.5  # s between two looks at the requests
REST_MAX = 30.0  # s.  A rest is measured by the monotonic clock, and the time of day may jump


class ScheduledLoop(DeliveryLoop):
    def __init__(
        self, worker: Worker, flows: Sequence[Delivery], batches: Batches, before_write: BeforeWrite | None = None
    ) -> None:
        """The `flows` have the same schedule."""
        super().__init__(worker, flows, batches, before_write)
        self._runs = {each: each.runs for each in flows if each.runs is not None}
        self._in_run: dict[Delivery, Runs] = {}
        found = {each: Withdrawals.of(self._context.store, each.route) for each in self._runs}
        self._withdrawals = {each: withdrawals for each, withdrawals in found.items() if withdrawals}
        self._runs_on_request = all(each.is_ordered and not each.route.two_way for each in flows)

    def run(self, candidates: Callable[[], Sequence[Delivery]]) -> Steps[None]:
        self._in_run = {}
        yield from super().run(lambda: self._awake(candidates()))
        if not (self._worker.stopping or self._worker.is_in_doubt):
            yield from self._rest_between_runs(candidates())

    def _awake(self, flows: Sequence[Delivery]) -> Sequence[Delivery]:
        """Those that have a run to do.  Without any, all of them if one has a request."""
        before, self._in_run = self._in_run, {}
        due = self._due(flows)
        if not due and self._runs_on_request and self._has_requests(flows):
            due = self._unpaused(flows)
        for each in due:
            runs = self._in_run[each] = self._runs[each]
            if each not in before:
                runs.attempt(each.worker.error)
        return list(self._in_run) or (flows if self._has_requests(flows) else [])

    def _due(self, flows: Sequence[Delivery]) -> list[Delivery]:
        return self._unpaused([each for each in flows if self._runs[each].is_due])

    def _has_requests(self, flows: Sequence[Delivery]) -> bool:
        store = self._context.store
        return not all(queues.is_empty(store, queues.outbox(each.flow.name)) for each in self._unpaused(flows))

    def _unpaused(self, flows: Sequence[Delivery]) -> list[Delivery]:
        pauses = self._context.store.rows.packed(state.PAUSED, [each.flow.name for each in flows])
        return [each for each, pause in zip(flows, pauses, strict=True) if pause is None]

    def _rest_between_runs(self, flows: Sequence[Delivery]) -> Steps[None]:
        store, woken = self._context.store, Signal()
        requests = Changes(store, state.QUEUES + queues.outbox(""), woken, store.log_name)
        with closing(requests), closing(Changes(store, state.PAUSED, woken)), self._worker.woken.passed_on_to(woken):
            self._ask_for_run_after_withdrawal(flows)
            if not flows or self._due(flows) or self._has_requests(flows):
                return
            self._worker.disconnect()
            unpaused = self._unpaused(flows)
            for each in unpaused:
                each.worker.succeeded()
            now = self._clock.time()
            seconds = min([REST_MAX, *(self._runs[each].last.due - now for each in unpaused)])
            # Other flows can have many requests, which must not make this one look at each.
            yield min(REST_MIN, seconds)
            yield Wait(woken, seconds - REST_MIN)

    def _ask_for_run_after_withdrawal(self, flows: Sequence[Delivery]) -> None:
        """All flows take part, since their rows may refer to each other."""
        watched = (each for each in flows if each in self._withdrawals)
        if sum(self._withdrawals[each].has_news(self._runs[each].last.covered) for each in watched):
            for each in flows:
                self._context.store.rows.put(WANTED + each.flow.name, self._clock.time())

    def _takes_changes(self) -> bool:
        """The tier `batch` keeps its interval only while a first copy is still being read."""
        is_read = all(each.first_copy.is_read() for each in self._in_run)
        return bool(self._in_run) and (is_read or super()._takes_changes())

    def _commit(self, dues: Dues, asked: float) -> None:
        super()._commit(dues, asked)
        if any(due.is_judging for due in dues.values()):
            return
        if self._in_run and all(_has_delivered(each, runs) for each, runs in self._in_run.items()):
            covered = min(each.delivered_until for each in self._in_run)
            for runs in self._in_run.values():
                runs.finish(covered)
            self._in_run = {}


def _has_delivered(delivery: Delivery, runs: Runs) -> bool:
    return delivery.first_copy.is_done and delivery.delivered_until >= runs.attempted_at
