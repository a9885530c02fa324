"""One attempt at a job: decides for each row whether and how it goes back.  A repeat is harmless.

| the hub has    | the system now has               | so the row                                                     |
|----------------|----------------------------------|----------------------------------------------------------------|
| deleted it     | none                             | comes back whole, and the flow writes its record if it has one |
| deleted it     | one that the flow has created    | gets the columns that the flow does not write                  |
| deleted it     | another                          | is left alone                                                  |
| overwritten it | one with the values of the hub   | gets its own back                                              |
| overwritten it | another, or none                 | is left alone                                                  |

The cascade comes back with a deleted row.  Those of its rows that are in a flow's table go by the same rules.  A row
that a one-way flow would destroy again is spared from then on.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Result, Write
from crdtsync.hub.connectors.sql import columns_in, later_names
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.merged import Published
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.rules.privacy.screen import Screen
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.kept import counters, pages
from crdtsync.hub.stages.kept.jobs import Job, Outcome
from crdtsync.hub.stages.kept.pages import Cascaded, Page, Row
from crdtsync.hub.stages.kept.records import has_values, wanted_data, writers_by_table
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import dead_letters, queues
from crdtsync.hub.store.logs.undo_log import Skipped

CALL_BYTES = 16 << 20  # of the contents in one call of `put_back`
CHANGED_SINCE = "its row in {system} has been changed since"


@dataclass
class _Step:
    """A content to put back, and what follows once it is."""

    owner: str  # the key in the job
    content: Any  # None: it is back already
    count: int = 1
    is_cascade: bool = False
    route: Route | None = None  # that writes the row's table
    key: str = ""  # of the row, for that flow
    spared_as_own: bool | None = None  # None: it is not spared
    is_written_again: bool = False
    note: counters.Note | None = None


def _with_present_names(flow: Flow, row: Row) -> Row:
    """The connector sees to its content."""
    later = later_names(flow, row.data)
    key_data, data, written = (
        {later.get(name, name): value for name, value in each.items()} for each in (row.key_data, row.data, row.written)
    )
    return replace(row, key_data=key_data, data=data, written=written)


class Attempt:
    def __init__(
        self, pipeline: Pipeline, connector: Connector, flow: Flow, job: Job, page: Page, *, is_patient: bool
    ) -> None:
        """`is_patient`: it leaves a row that the undo has restored to its flow, and `waits` for that."""
        self._pipeline, self._store, self._connector = pipeline, pipeline.state, connector
        self._flow, self._job, self._page, self._is_patient = flow, job, page, is_patient
        self._routes = writers_by_table(pipeline.routes, page.system)
        self._steps: list[_Step] = []
        self._size = 0
        self._refused: set[str] = set()
        self.outcome = Outcome()
        self.returned: set[str] = set()  # the keys whose rows are back, with nothing refused
        self.waits = False
        self.is_curable = False  # a row was refused for the lack of another

    def run(self, keys: set[str]) -> None:
        """Raises ValueError if the page cannot be read, and NotImplementedError if the table cannot."""
        store, cipher, page = self._store, self._pipeline.cipher, self._page
        rows = [row for row in pages.items_of(store, cipher, page.rows, Row) if row.key in keys]
        deleted, route = {each.key for each in page.entries if each.is_deletion}, self._routes.get(self._job.page.table)
        coming: set[str] = set()
        for row, record, found in self._with_present(self._flow, rows):
            if record.erased or (self._job.page.follows and wanted_data(route, record) is None):
                continue
            if reason := self._why_withheld(route, row.key):
                self.waits |= self._may_enter_subset(route, row.key, record)
                self._skip(row.key, reason)
                continue
            step = _Step(row.key, row.content, route=route, key=row.key)
            if (self._undelete if row.key in deleted else self._unwrite)(step, row, record, found):
                coming.add(row.key)
        cascades = pages.items_of(store, cipher, page.cascades if coming else (), Cascaded)
        for table, group in groupby((each for each in cascades if each.owner in coming), lambda each: each.table_id):
            for some in chunks(group, pages.PAGE_ROWS if table else 1):
                self._add_cascade(self._routes.get(table), some)
        self._flush()
        self.returned = coming - self._refused

    def _why_withheld(self, route: Route | None, key: str) -> str:
        """A kept row has the personal fields too."""
        screen = Screen.of(self._store, route)
        reason = "" if screen is None else screen.present_verdict(key).reason
        return reason and f"it is withheld from {self._page.system}. {reason.rstrip('.')}"

    def _may_enter_subset(self, route: Route | None, key: str, record: Published) -> bool:
        """A restored record becomes a member only with its flow's next turn."""
        if not (self._is_patient and route is not None and route.flow.has_subset):
            return False
        return self._is_on_its_way(route.flow, key, record)

    def _with_present(self, flow: Flow, rows: Sequence[Row]) -> Iterable[tuple[Row, Published, WholeRow | None]]:
        rows = [_with_present_names(flow, row) for row in rows] if flow.renamed else rows
        records = load_published(self._store, flow.entity, [row.key for row in rows])
        found = self._connector.look_up(flow, [Write(row.key, row.key_data, {}, {}) for row in rows]) if rows else []
        return zip(rows, records, found, strict=True)

    def _add_cascade(self, route: Route | None, cascade: list[Cascaded]) -> None:
        if route is None:
            for each in cascade:
                self._add(_Step(each.owner, each.content, each.count, is_cascade=True))
            return
        rows = [Row(each.key, route.mapper.key_data(each.key), each.data, each.content) for each in cascade]
        for each, (row, record, found) in zip(cascade, self._with_present(route.flow, rows), strict=True):
            if not (record.erased or self._why_withheld(route, row.key)):
                self._undelete(_Step(each.owner, row.content, 1, True, route, row.key), row, record, found)

    # -- decisions, which return whether the row comes back

    def _undelete(self, step: _Step, row: Row, record: Published, found: WholeRow | None) -> bool:
        route = step.route
        wanted = wanted_data(route, record)
        if route is None or wanted is None:
            if found is not None and found.data != row.data:
                return self._skip(step.owner, CHANGED_SINCE.format(system=self._page.system))
            step.content = step.content if found is None else None
            step.spared_as_own = bool(record.version) and self._page.cause != "first copy"
        elif found is None:
            if self._is_patient and self._is_on_its_way(route.flow, row.key, record):
                self.waits = True
                return False
            step.is_written_again = True
        elif self._connector.can("part_of"):
            mapped = [path for name, path in route.flow.map.items() if route.mapper.sends(name)]
            names = row.data.keys() - {*wanted, *row.key_data, *columns_in(mapped)}
            step.content = self._connector.part_of(row.content, sorted(names), if_blank=True)
        elif self._job.page.follows:
            step.content = None  # `Keeper.restore` has put it back
        else:
            step.is_written_again = True
        step.note = counters.note_for(route, row) if found is None else None
        self._add(step)
        return True

    def _is_on_its_way(self, flow: Flow, key: str, record: Published) -> bool:
        has_failed = self._store.rows.get(state.DEAD_LETTERS + dead_letters.delivery_id(flow, key)) is not None
        return record.correlation == self._job.undo and flow.creates and not has_failed

    def _unwrite(self, step: _Step, row: Row, record: Published, found: WholeRow | None) -> bool:
        """A one-way flow may have written later values of the record, which nobody loses."""
        if found is None:
            return self._skip(row.key, f"its row in {self._page.system} has been deleted since")
        names, at, now = list(row.written), self._job.page.time, self._store.clock.time()
        later = None if step.route is None or step.route.two_way else wanted_data(step.route, record)
        if all(found.data.get(name) == row.data.get(name) for name in names):
            step.content = None
        elif not (has_values(found.data, row.written, at, now) or (later and has_values(found.data, later, at, now))):
            return self._skip(row.key, CHANGED_SINCE.format(system=self._page.system))
        elif self._connector.can("part_of"):
            step.content = self._connector.part_of(row.content, names, if_blank=False)
        step.spared_as_own = False
        self._add(step)
        return True

    def _skip(self, key: str, reason: str) -> bool:
        self.outcome.skip(Skipped(self._page.entity, key, "", reason))
        return False

    # -- writing

    def _add(self, step: _Step) -> None:
        self._steps.append(step)
        self._size += len(codec.pack(step.content))
        if self._size >= CALL_BYTES:
            self._flush()

    def _flush(self) -> None:
        steps, self._steps, self._size = self._steps, [], 0
        contents = [(step.content, step.note) for step in steps if step.content is not None]
        results = iter(counters.put_back(self._store, self._connector, self._flow, contents))
        back = []
        for step in steps:
            result = Result() if step.content is None else next(results)
            if result.status == "ok":
                back.append(step)
                self.outcome.add(Outcome(cascaded=step.count) if step.is_cascade else Outcome(rows=1))
            else:
                self._report(step, result)
        self._tell_flows(back)

    def _report(self, step: _Step, result: Result) -> None:
        reason = f"in {self._page.system}{', in its cascade' if step.is_cascade else ''}: {result.reason.rstrip('.')}"
        if result.status != "stale":
            self._refused.add(step.owner)
            self.is_curable |= result.curable
            reason += f". Correct that, and run: crdtsync hub undo {self._page.id}"
            reason += " --key KEY" if self._job.page.follows else ""
        self._skip(step.owner, reason)

    def _tell_flows(self, steps: list[_Step]) -> None:
        """A two-way flow reads a row that has come back like anybody's, so it destroys none again."""
        spared: dict[tuple[str, bool], list[str]] = defaultdict(list)
        written: dict[str, list[str]] = defaultdict(list)
        for step in steps:
            if step.route is not None and step.is_written_again:
                written[step.route.flow.name].append(step.key)
            elif step.route is not None and step.spared_as_own is not None and not step.route.two_way:
                spared[step.route.flow.name, step.spared_as_own].append(step.key)
        with self._pipeline.lock:
            for (name, is_own), keys in spared.items():
                Claims(self._store, self._pipeline.routes[name].flow).spare(keys, is_own=is_own)
        for name, keys in written.items():
            for some in chunks(keys):
                queues.put(self._store, queues.outbox(name), {"keys": some}, len(some))
