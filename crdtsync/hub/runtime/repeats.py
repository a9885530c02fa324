"""The task that compares the counter logs of all systems, and asks about the moves that may have counted twice.

It holds the logs in memory, and reads them again when it starts.  See `store/logs/counter_log.py`.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from contextlib import closing
from typing import NamedTuple

from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.inbound.log_waits import has_read_all_until
from crdtsync.hub.stages.merge.repeats import BOTH, KIND, Repeats, Row, column_of, contested_counters
from crdtsync.hub.stages.merge.twins import Entry, Pair, Twins
from crdtsync.hub.store import state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.logs import counter_log
from crdtsync.hub.tasks.steps import Signal, Steps

log = logging.getLogger("crdtsync.hub")

STEPS_MAX = 200_000  # in memory
AT_ONCE = 200  # pages that are read, or conflicts that are opened, in one step of the task
LINGER = 0.25  # s for which pages gather
ROUND_SECONDS = 60.0
LOOK_SECONDS = 5.0  # at least, between two looks at whether a round can end
ROUNDS = 3  # in which every database has to be read to its end before a page is removed


class _Page(NamedTuple):
    key: str
    entries: list[Entry]
    round: int  # in which it was read


class RepeatFinder:
    """Runs on the node that merges.  After a failure it starts from the stored state again."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline, self._store, self._clock = pipeline, pipeline.state, pipeline.clock
        self._counters = contested_counters(pipeline.config)
        self._flows = [flow for flow in pipeline.config.flows if flow.entity in self._counters]
        self._systems = sorted(
            {flow.system for flow in self._flows if flow.inbound and pipeline.routes[flow.name].exact}
        )
        self._twins, self._pages, self._size = Twins(), deque[_Page](), 0
        self._read: dict[str, str] = {}  # by system, the key of its last page
        self._round, self._round_began, self._has_warned = 0, self._clock.time(), False
        self._look_at = 0.0

    def run(self, worker: Worker) -> Steps[None]:
        compared, news = self._store.rows.get(counter_log.COMPARED, {}), Signal()
        with closing(Changes(self._store, counter_log.PAGES, news)) as changes:
            yield from self._pair((yield from self._read_pages(until=compared)), asks=False)
            while not worker.stopping:
                news.clear()
                changes.take()
                yield from self._pair((yield from self._read_pages()), asks=True)
                self._end_round(worker)
                self._remove_old_pages()
                worker.succeeded()
                yield LINGER
                yield from worker.rest(news, seconds=ROUND_SECONDS)

    def _read_pages(self, until: dict[str, str] | None = None) -> Steps[list[Entry]]:
        """Index all new pages before any is compared, so that a step which was taken back has no twin."""
        entries: list[Entry] = []
        for system in self._systems:
            keys = counter_log.page_keys(self._store, system, self._read.get(system, ""))
            for some in chunks((key for key in keys if until is None or key <= until.get(system, "")), AT_ONCE):
                for key, row in zip(some, self._store.rows.packed("", some), strict=True):
                    entries += self._add_page(system, key, row) if row is not None else ()
                self._read[system] = some[-1]
                yield 0
        return entries

    def _add_page(self, system: str, key: str, row: bytes) -> list[Entry]:
        entries = [Entry.of(system, transaction) for transaction in counter_log.decode_page(row)]
        for entry in entries:
            self._twins.add(entry)
            self._size += entry.size
        self._pages.append(_Page(key, entries, self._round))
        return entries

    def _pair(self, entries: list[Entry], *, asks: bool) -> Steps[None]:
        """Without `asks` it only restores which moves have found their twins."""
        pairs: list[Pair] = []
        for some in chunks(entries, AT_ONCE):
            pairs += (pair for entry in some for pair in self._twins.pair(entry) if asks)
            yield 0
        for start in range(0, len(pairs), AT_ONCE):
            with self._pipeline.work() as work:
                for pair in pairs[start : start + AT_ONCE]:
                    if pair.first.move.field in self._counters.get(entity := pair.first.move.entity, ()):
                        repeats_of(self._pipeline, entity).ask(work, pair)
                if start + AT_ONCE >= len(pairs):
                    work.late[counter_log.COMPARED] = dict(self._read)
            yield 0

    def _end_round(self, worker: Worker) -> None:
        """A database that stays in reach for some rounds has received the earlier changes, and has shown its own."""
        if not self._pages:
            self._round_began, self._has_warned = self._clock.time(), False
        elif self._clock.time() >= self._round_began + ROUND_SECONDS and self._clock.monotonic() >= self._look_at:
            self._look_at = self._clock.monotonic() + LOOK_SECONDS
            are_read = has_read_all_until(worker.context, self._systems, self._round_began)
            if are_read and not any(self._store.is_paused(flow.name) for flow in self._flows):
                self._round, self._round_began, self._has_warned = self._round + 1, self._clock.time(), False

    def _remove_old_pages(self) -> None:
        keys = []
        while self._pages and ((is_old := self._pages[0].round < self._round - ROUNDS) or self._size > STEPS_MAX):
            if not (is_old or self._has_warned) and self._clock.time() > self._round_began + ROUNDS * ROUND_SECONDS:
                self._has_warned = True
                log.warning(
                    "A database has been out of reach for more than %s changes of counters. The hub will not notice "
                    "if it has repeated one of the earliest. Check those counters once it is back.",
                    f"{STEPS_MAX:,}",
                )
            page = self._pages.popleft()
            keys.append(page.key)
            for entry in page.entries:
                self._twins.remove(entry)
                self._size -= entry.size
        self._store.rows.delete_all(keys)


def repeats_of(pipeline: Pipeline, entity: str) -> Repeats:
    return Repeats(pipeline.config.entities[entity].fields, pipeline.mergers[entity].conflicts)


def choose_side(pipeline: Pipeline, work: Work, row: Row, side: str, by: str, reason: str) -> None:
    """Carry out the answer to an open conflict.  That two bare updates were two sales holds for later ones too."""
    if side == BOTH and row.get("units"):
        earlier = work.get(key := counter_log.ACCEPTED + column_of(row)) or {"units": 0}
        if row["units"] > earlier.get("units", math.inf):
            work.late[key] = _answer(work, row, by, reason) | {"units": row["units"]}
    repeats_of(pipeline, row["entity"]).choose(work, work.record(row["entity"], row["key"]), row, side, by, reason)


def accept_always(pipeline: Pipeline, work: Work, row: Row, by: str, reason: str) -> None:
    """Count both moves in all conflicts about a column that rest on the counter alone, and open no further ones."""
    work.late[counter_log.ACCEPTED + column_of(row)] = _answer(work, row, by, reason)
    work.late[counter_log.NOTED + column_of(row)] = None
    for _, each in pipeline.state.rows.items(state.OPEN_CONFLICTS):
        if each["kind"] == KIND and each["always"] and column_of(each) == column_of(row):
            choose_side(pipeline, work, each | {"is_always": True}, BOTH, by, reason)


def _answer(work: Work, row: Row, by: str, reason: str) -> Row:
    return {"conflict": row["id"], "by": by, "reason": reason, "time": work.clock.time()}


def find_repeats(pipeline: Pipeline, worker: Worker) -> Steps[None]:
    yield from RepeatFinder(pipeline).run(worker)
