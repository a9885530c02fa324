"""Counts the deletions that a system reports for one flow, and asks the gate's policy whether they may pass.

A share of the table needs the table's size, and how far a deletion will go that has only begun to arrive.  So in a
burst the brake counts the hub's records, and the rows that the system has left.

Short-lived rows are no share of their table, and single deletions do not wait behind a bulk that is held.
`routine_deletions.py` defines both.

A deletion by id says only that the system has no such row now.  A shop reports one for each product that may have been
a parent.  So it counts only if the system is known to have had a row with that id.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from typing import NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.alias_scopes import split_scope
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.gate_policy import BRAKE_ROWS_MIN, Harm, judge
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.spec import COPIES, HubConfig
from crdtsync.hub.stages.edits.aliases import PageAliases, keys_under
from crdtsync.hub.stages.edits.filters import columns_of
from crdtsync.hub.stages.inbound.routine_deletions import RoutineDeletions
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.logs import allowances
from crdtsync.hub.store.state import BRAKES, State

WINDOW_SECONDS = 60
RECOUNT_SHARE = 0.1  # of the table.  After so many further deletions, the system's rows are counted again
ALL_ROWS_SHARE = 0.99  # of the table.  A `DELETE` without `WHERE` misses the rows that are being inserted


class Held(NamedTuple):
    events: Sequence[Event]
    reason: str


NOTHING_HELD = Held((), "")


class _Page(NamedTuple):
    time: float
    deletions: int
    net: int  # its deletions less its inserts, without short-lived rows
    has_passed: bool
    single: int = 0  # of its deletions, also without those rows
    bulk: int = 0


class _Count(NamedTuple):
    time: float
    table_rows: int  # before the burst
    lost: int  # of those
    net: int  # all that the brake had seen by then


class Brake:
    def __init__(self, config: HubConfig, store: State, route: Route) -> None:
        flow = self.flow = route.flow
        self._config, self._store, self._route, self._fingerprint = config, store, route, route.fingerprint
        self._mapper, self._link_prefix, self._columns = route.mapper, route.link_prefix, columns_of(flow.where)
        self._partitions = route.share.partitions if route.share else 1
        readers = [each for each in config.flows_about(flow.entity) if each.inbound]
        has_all_records = route.two_way or all(each.movements for each in readers if each.name != flow.name)
        self._rows_are_records = has_all_records and not (flow.where or flow.transform)
        self._key, self._routine = BRAKES + flow.name, RoutineDeletions(store, route)
        self._pages: deque[_Page] = deque()
        self._deletions = self._net = self._net_ever = 0  # the first two are of the window
        self._count: _Count | None = None
        for second, deletions in store.rows.get(self._key, []) if flow.explicit_deletes_max else ():
            self._pages.append(_Page(store.clock.monotonic() - max(store.clock.time() - second, 0), deletions, 0, True))
            self._deletions += deletions

    def release(self, *, was_asked: bool) -> None:
        """Start again after a verification of the table.

        If the brake has held nothing and nobody `was_asked`, recent deletions still count for `explicit_deletes_max`.
        """
        self._net = self._net_ever = 0
        self._count = None
        if not was_asked and all(page.has_passed for page in self._pages):
            self._pages = deque(page._replace(net=0, single=0) for page in self._pages)
            return
        self._pages.clear()
        self._deletions = 0
        if self._store.rows.get(self._key) is not None:
            self._store.rows.delete(self._key)

    @property
    def is_counting(self) -> bool:
        """Whether inserts would make up for recent deletions."""
        return self._net > 0

    def is_concerned_by(self, events: Sequence[Event]) -> bool:
        """Return whether the events have to be weighed."""
        return self.is_counting or bool(self.flow.where) or any(event.deleted for event in events)

    @property
    def is_guessing(self) -> bool:
        """Whether only the share has stopped the deletions, and their transaction may yet bring the rows back."""
        return not self._rows_are_records and not 0 < self.flow.explicit_deletes_max < self._deletions

    @property
    def has_seen_all_rows_go(self) -> bool:
        """Whether the burst has emptied the table, which is then treated as after a TRUNCATE."""
        count = self._count
        if count is None or not self._rows_are_records:
            return False
        return max(count.lost, self._deletions) >= ALL_ROWS_SHARE * count.table_rows

    def _without_unknown_rows(self, events: list[Event]) -> list[Event]:
        """Leave out the deletions by id that would find no record, even with the page's rows stored."""
        if not (by_id := list(filter(self._is_deletion_by_id, events))):
            return events
        work, page = Work(self._store), PageAliases(events)
        unknown = {id(each) for each in by_id if not (page.has_row_under(each) or keys_under(work, self._route, each))}
        return [event for event in events if id(event) not in unknown]

    def _is_deletion_by_id(self, event: Event) -> bool:
        """One that has a key can delete a record even if the hub has yet to read the row."""
        if event.deleted and event.aliases:
            with suppress(Invalid):
                return bool(split_scope(event.aliases[0])[1]) or self._mapper.key(event.data) is None
        return False

    def _is_deletion(self, event: Event) -> bool:
        if event.own or event.erase:
            return False
        return event.deleted or (bool(self.flow.where) and event.type == "update" and self._withdraws(event))

    def _is_insert(self, event: Event) -> bool:
        """In a table without a key, a further copy of a row is an update of its record."""
        return event.type == "insert" or (self.flow.is_keyless and not event.deleted)

    def _withdraws(self, event: Event) -> bool:
        """Whether a row leaves the flow's `where`, so that the targets would delete it."""
        with suppress(Invalid):
            if (
                self.flow.reads_deletes
                and not self._mapper.matches(event.data)
                and (key := self._mapper.key(event.data))
            ):
                work = Work(self._store)
                link = work.link(work.record(self.flow.entity, key), self._link_prefix)
                return bool(link.known.get(EXISTS)) and link.outside is None and self._columns <= event.data.keys()
        return False

    def weigh(self, events: list[Event]) -> Held:
        """Return the deletions among the events that must not pass.  Raises Unavailable."""
        events = self._without_unknown_rows([event for event in events if self.flow.resource in ("", event.resource)])
        single, bulk = self._routine.split(list(filter(self._is_deletion, events)))
        short_lived = self._routine.count_short_lived(single) if self.flow.explicit_deletes_share else 0
        now, deletions = self._store.clock.monotonic(), len(single) + len(bulk)
        net = max(deletions - short_lived - self._replacements(events), -max(self._net, 0))
        while self._pages and self._pages[0].time < now - WINDOW_SECONDS:
            old = self._pages.popleft()
            self._deletions, self._net = self._deletions - old.deletions, self._net - old.net
        page = _Page(now, deletions, net, True, len(single) - short_lived, len(bulk))
        held = self._judge(page, single, bulk) if deletions else NOTHING_HELD
        if deletions or net:
            self._pages.append(page._replace(has_passed=not held.events))
            self._deletions, self._net = self._deletions + deletions, self._net + net
            self._net_ever += net
        if deletions and self.flow.explicit_deletes_max:
            self._remember(deletions)
        return held

    def _replacements(self, events: list[Event]) -> int:
        """Count the inserts that make up for deletions.

        The hub's own make up only for earlier ones, or the echo of a first copy would excuse the table's deletion.
        """
        inserts, missing = 0, max(self._net, 0)
        for event in events:
            if event.deleted:
                missing += not event.own
            elif self._is_insert(event) and (missing > inserts or not event.own):
                inserts += 1
        return inserts

    def _remember(self, deletions: int) -> None:
        """So that a restart or a failover does not let `explicit_deletes_max` further ones pass."""
        second = math.ceil(self._store.clock.time())
        counts = Counter(dict(self._store.rows.get(self._key, []))) + Counter({second: deletions})
        self._store.rows.put(self._key, sorted(each for each in counts.items() if each[0] >= second - WINDOW_SECONDS))

    def _judge(self, page: _Page, single: list[Event], bulk: list[Event]) -> Held:
        flow, reported = self.flow, self._deletions + page.deletions
        weighs_share = flow.explicit_deletes_share and self._net + page.net > BRAKE_ROWS_MIN
        if not (weighs_share or 0 < flow.explicit_deletes_max < reported):
            self._count = None
            return NOTHING_HELD
        allowed = allowances.allowed(self._store, flow, self._fingerprint)
        if "event" in allowed and (allowed["event"].is_from_earlier_release or not self._rows_are_records):
            return NOTHING_HELD
        table_rows, lost = self._loss(page.net) if weighs_share else (0, 0)
        harm, is_emptied = Harm("event", table_rows, lost, reported=reported), 0 < table_rows <= lost
        if not (reason := judge(flow, harm, () if is_emptied else allowed).reason):
            return NOTHING_HELD
        holds_single = single and judge(flow, self._harm_of_single(harm, page)).reason
        return Held(single + bulk if holds_single else bulk, reason)

    def _harm_of_single(self, harm: Harm, page: _Page) -> Harm:
        """Return the harm without the bulk that is held.  A few single deletions are never a share of the table."""
        held = page.bulk + sum(each.bulk for each in self._pages if not each.has_passed)
        are_many = page.single + sum(each.single for each in self._pages) > BRAKE_ROWS_MIN
        lost = max(harm.rows, self._net + page.net)  # once the share is exceeded, the rows are not counted again
        return Harm("event", harm.table_rows - held, lost - held if are_many else 0, reported=harm.reported - held)

    def _loss(self, net: int) -> tuple[int, int]:
        """(the rows that the table had, how many fewer it has now)"""
        count, seen, now = self._count, self._net_ever + net, self._store.clock.monotonic()
        if count is None or now > count.time + WINDOW_SECONDS:
            passed = sum(page.net for page in self._pages if page.has_passed)
            table_rows = passed + self._known_rows()
        else:
            table_rows, further = count.table_rows, seen - count.net
            limit = self.flow.explicit_deletes_share * table_rows
            if count.lost > limit or (further < RECOUNT_SHARE * table_rows and count.lost + further <= limit):
                return table_rows, count.lost
            now = count.time
        lost = self._net + net
        if self._rows_are_records:
            with suppress(NotImplementedError), closing(connect(self._config, self.flow.system, self._store)) as system:
                lost = table_rows - system.count(self.flow, table_rows * self._partitions) // self._partitions
        self._count = _Count(now, table_rows, lost, seen)
        return table_rows, lost

    def _known_rows(self) -> int:
        """How many rows the hub's records stand for."""
        entity = self.flow.entity
        keys: Iterator[str] = (name.removeprefix(f"{entity}:") for name in self._store.bucket.keys(f"{entity}:"))
        members = Members(self._store, self.flow.system)
        if self._route.two_way and (rule := members.rule(entity)) and rule.is_divided:
            keys = members.keys(entity)
        if not self.flow.is_keyless:
            return sum(1 for _ in keys)
        records = (record for some in chunks(keys) for record in load_published(self._store, entity, some))
        return sum(copies if type(copies := each.values.get(COPIES)) is int else 1 for each in records)
