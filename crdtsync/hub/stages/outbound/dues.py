"""What a flow has to deliver in one turn of the loop, and where that comes from."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Result
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.backlog import Backlog, ChangedRows, cursor_before_records
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import cursors, queues
from crdtsync.hub.store.logs.change_log import ends_prefix
from crdtsync.hub.store.logs.cursors import Cursor
from crdtsync.hub.tasks.steps import Signal, Steps

if TYPE_CHECKING:
    from crdtsync.hub.stages.outbound.carried_rows import CarriedRows
    from crdtsync.hub.stages.outbound.ordered.rewinding import Rewinder
    from crdtsync.hub.stages.outbound.ordered.window import Share

REQUESTS_MAX = 250  # in one turn.  Each can name a thousand records
UNCOMMITTED_MAX = 250  # requests of partial turns.  Further ones wait in their queue
EARLY_CHANGES_MAX = 25_000  # in the log beside a backfill's rows, with which a first copy can begin there
EARLY_SHARE_MAX = 0.25  # of the size that the log may have.  Retention would soon overtake a longer one

Requests = list[tuple[str, dict[str, Any]]]  # entries of a flow's queue, with their keys


@dataclass
class Due:
    began: float = 0  # the time of its turn
    last_closed: str | None = None  # the id of the last conflict that was closed before its turn
    keys: list[str] = field(default_factory=list)
    forced: list[str] = field(default_factory=list)  # that an operator or a verification has asked for
    replayed: dict[str, int] = field(default_factory=dict)  # by key, the attempts that its dead letter had
    attempts: Counter[str] = field(default_factory=Counter)  # by key, those that earlier turns have made
    is_all: bool = False  # nothing else was due
    is_partial: bool = False  # some of what was taken is held back, so the flow's stored position has to stay
    has_more: bool = False  # and it can be taken at once
    may_have_more: bool = False  # the next changes may not wake the loop, so it looks again soon
    is_judging: bool = False  # it has yet to find all records whose consent has changed with another record
    carried: list[CarriedRows] = field(default_factory=list)  # of the flows whose keys change with this one's
    related: RelatedFlows | None = None  # if it moves rows in a database
    pages: WholePages | None = None  # of a first copy; they are written before the keys
    # Of a flow that takes part in a window of the change log:
    share: Share | None = None
    rewinder: Rewinder | None = None
    created: Set[str] = frozenset()  # the keys of new records, for which the target should have no row


class WholePages(Protocol):
    """New records that are written page by page; see `ordered/whole_pages.py`."""

    def write(self, connector: Connector, due: Due) -> int:
        """Return how many are delivered.  The others stay due for a later turn.  Raises Unavailable."""


class RowRecipient(NamedTuple):
    """Names the new record that gets a deleted one's row, since it needs its children and its key or unique value."""

    key: str
    row: dict[str, Any]  # as a scan has it


class RelatedFlows(Protocol):
    """Tells a mover about the flows that foreign keys connect with its own."""

    def delivered_below(self, flow: str) -> float:
        """Return the time until which all flows that its deletions reach have delivered.  It is infinite for none."""

    def keyless_deleted_until(self, flow: str) -> float:
        """Return the time until which the tables without a key that its moves reach have got their deletions."""

    def holds_move(self, flow: str, item: Item) -> bool:
        """Return whether a move has to wait, since it would refer to the wrong parent."""

    def make_way(self, flow: str, batch: Mapping[str, Item]) -> Steps[Mapping[str, RowRecipient | Result]]:
        """Take the rows that are to stay out of the reach of moves and removals, which are by their rows' keys.

        Returns those that must not be sent, each with its refusal or with the record that gets the row.
        """


class DueSource(Protocol):
    """The strategy for what is due in a flow.  Its stored position advances only in `commit`."""

    measures_from: float  # earlier changes have no latency, as in a first copy
    cursor: Cursor | None  # while its changes come from a window, and not from `take_changes`

    def open(self, news: Signal) -> None:
        """Go on from the stored position, unless it is open.  `news` is set when something may have become due."""

    def take_requests(self, due: Due) -> None: ...

    def take_changes(self, due: Due, most: int) -> None:
        """Take one batch, and further ones until there are `most` keys."""

    def commit(self) -> None:
        """All that was taken is delivered or a dead letter."""

    def close(self) -> None:
        """Forget all that was taken and is not committed."""


class DueRecords:
    """For a flow that delivers the state of records: those that have changed, and those that were asked for."""

    def __init__(self, pipeline: Pipeline, route: Route, *, takes_windows: bool, has_run: bool) -> None:
        self._pipeline, self._store, self._route, self._flow = pipeline, pipeline.state, route, route.flow
        takes_windows &= not route.flow.has_subset  # whose members follow from the present records
        # A flow with a rate is written in small batches, so it cannot keep transactions whole.
        self._takes_windows = takes_windows and not (route.two_way or route.flow.rate)
        self.measures_from = 0 if has_run else pipeline.clock.time()
        self.is_forced: Callable[[dict[str, Any]], bool] = lambda request: True  # or it only makes its records due
        self.cursor: Cursor | None = None
        self._news = Signal()
        self._backlog: Backlog | None = None
        self._early_rows = None
        if route.two_way and not has_run:
            self._early_rows = ChangedRows.early(pipeline, route, takes_pages=takes_windows and not route.flow.rate)
        self._early_cursor = cursor_before_records(pipeline, route) if self._takes_windows and not has_run else None
        self._appends: Changes | None = None
        self._queue: queues.Reader | None = None
        self._requests: Requests = []
        self._requests_max = min(route.flow.batch_size, REQUESTS_MAX)
        self._is_serving = self._has_batch = False

    def open(self, news: Signal) -> None:
        if self._queue is None:
            self._news, self._queue = news, queues.Reader(self._store, queues.outbox(self._flow.name), news)
            if not self._route.two_way:
                self._appends = Changes(self._store, ends_prefix(self._flow.entity), news)
            self._follow()

    def _follow(self) -> None:
        self._begin_in_log()
        self.cursor = self._window_cursor()
        rows, self._early_rows = self._early_rows, None
        self._backlog = Backlog(self._pipeline, self._route, self._news, rows) if self.cursor is None else None

    def _begin_in_log(self) -> None:
        """A first copy that has only just begun is read from the log, which is cheaper than following the rows.

        A log with many changes has past states, whose parents may be gone.  And it calls every record new, which the
        gate would have to refute for each row that the target has.
        """
        cursor, self._early_cursor = self._early_cursor, None
        if cursor is None or Claims(self._store, self._flow).any or self._window_cursor() is not None:
            return
        if self._has_few_changes(cursor):
            self._store.rows.put(state.CURSORS + self._flow.name, cursor)

    def _has_few_changes(self, cursor: Cursor) -> bool:
        """A backfill's rows are no past states, and many gather while the flow waits for the copies of its parents."""
        config, log, entity = self._pipeline.config, self._pipeline.change_log, self._flow.entity
        backfills = (self._store.rows.get(state.BACKFILLS + flow.name, {}) for flow in config.flows_about(entity))
        scanned: int = max(backfill.get("done", 0) for backfill in backfills)
        ends = log.ends(entity)
        is_kept = sum(end.size for end in ends.values()) <= EARLY_SHARE_MAX * config.hub.retention.changes_bytes_max
        is_kept &= log.start(entity) <= cursor.committed
        return cursor.backlog(ends) <= EARLY_CHANGES_MAX + (scanned if is_kept else 0)

    def _window_cursor(self) -> Cursor | None:
        return cursors.load(self._store, self._flow.name, self._route.fingerprint) if self._takes_windows else None

    @property
    def changed_rows(self) -> ChangedRows | None:
        return None if self._backlog is None else self._backlog.changed_rows

    def leave_windows(self) -> None:
        """A `Backlog` knows what to do when retention has overtaken the flow."""
        self.cursor, self._backlog = None, Backlog(self._pipeline, self._route, self._news)

    def take_requests(self, due: Due) -> None:
        assert self._queue is not None
        if self._appends is not None:
            self._appends.take()
        requests = self._queue.take(self._requests_max) if len(self._requests) < UNCOMMITTED_MAX else []
        self._requests += requests
        if requests and not self._is_serving:  # once for a run of requests, such as a backfill
            counter = state.FORCED + self._flow.name
            self._store.rows.put(counter, self._store.rows.get(counter, 0) + 1)
        self._is_serving = due.has_more = bool(requests)
        for _, request in requests:
            (due.forced if self.is_forced(request) else due.keys).extend(request["keys"])
            if "attempts" in request:
                due.replayed |= dict.fromkeys(request["keys"], request["attempts"])
        due.forced = list(dict.fromkeys(due.forced))

    def take_changes(self, due: Due, most: int) -> None:
        keys = dict.fromkeys(due.keys)
        while self._backlog is not None and not due.is_all:
            batch = self._backlog.take()
            self._has_batch |= batch is not None
            due.is_all = batch is None or not batch.more
            keys |= dict.fromkeys(batch.keys if batch else ())
            if len(keys) >= most or self._flow.rate:
                break
        due.keys = list(keys)
        due.has_more |= not due.is_all
        due.may_have_more = self._has_batch and self._route.two_way  # batches that it ignores

    def commit(self) -> None:
        if self._backlog is not None and self._has_batch:
            self._backlog.commit()
            if self._window_cursor() is not None:  # it has caught up with the records' rows
                self._backlog.close()
                self._follow()
        if self._queue is not None and self._requests:
            self._queue.done(self._requests)
        self._requests, self._has_batch = [], False

    def close(self) -> None:
        for each in self._backlog, self._queue, self._appends:
            if each is not None:
                each.close()
        self.cursor = self._backlog = self._queue = self._appends = None
        self._requests, self._has_batch = [], False
