"""Writes the records of several flows in one transaction of the target.

1. Rows are created and updated, parents first.  If one is refused, the rows that it refers to are added.
2. Rows are deleted, children first, unless their cascade would reach too far; see `cascades.py`.
3. What was refused is repeated for as long as that helps.
4. Rows that are still in each other's way take a detour; see `detours.py`.  If the real write of one fails after all,
   the transaction starts again without that detour.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass, field

from crdtsync.hub.commerce.orders.together import WholeDocuments
from crdtsync.hub.connector import Connector, Result, TransactionRefused, Unavailable
from crdtsync.hub.core.pages import Invalid, Item
from crdtsync.hub.outbound.one_way import RowSource
from crdtsync.hub.outbound.ordered import detours
from crdtsync.hub.outbound.ordered.cascades import Cascades
from crdtsync.hub.outbound.ordered.member import Member
from crdtsync.hub.outbound.ordered.rewinding import Rewinder
from crdtsync.hub.outbound.ordered.tables import Tables
from crdtsync.hub.outbound.ordered.window import RECORDS_MAX

REPEATS_MAX = 8
RESTARTS_MAX = 4  # then it takes no detours
REFUSALS_MAX = 2  # of the whole transaction; then each batch is committed by itself
EARLY_DETOURS_MIN = 20  # rows; fewer are tried as they are first
PARENTS_SECONDS = 10.0  # for following references through the store

Items = Mapping[str, list[Item]]  # by flow


class _DeadEnd(Exception):
    """Undoes the transaction, since a row has only its preliminary values."""


@dataclass
class Part:
    """One flow's."""

    member: Member
    rewinder: Rewinder | None
    attempts: Counter[str]
    created: Set[str] = frozenset()  # the keys of new records, for which a one-way target should have no row
    keys: set[str] = field(default_factory=set)  # that were planned, with or without an item
    repeated: set[str] = field(default_factory=set)  # of those, the ones that stand for no new change
    items: list[Item] = field(default_factory=list)
    results: dict[str, Result] = field(default_factory=dict)
    detoured: set[str] = field(default_factory=set)  # the keys of the rows that have got preliminary values
    no_detour: set[str] = field(default_factory=set)

    def refused(self) -> list[Item]:
        """The items that another write may cure."""
        keys = {key for key, result in self.results.items() if result.curable}
        return [item for item in self.items if item.write.key in keys] if keys else []

    def send_detours(self, items: list[Item]) -> None:
        for start in range(0, len(items), self.member.size):
            batch = items[start : start + self.member.size]
            results = zip(batch, self.member.send(batch), strict=True)
            self.detoured.update(item.write.key for item, result in results if result.status == "ok")


class Transaction:
    def __init__(
        self, tables: Tables, parts: Iterable[Part], system: Sequence[Member], documents: WholeDocuments
    ) -> None:
        """There is a part for each flow that may be written now.  `system` has all flows into the database."""
        self._tables, self._cascades, self._documents = tables, Cascades(tables, system), documents
        by_flow = {part.member.flow.name: part for part in parts}
        self.parts = {flow: by_flow[flow] for flow in tables.order if flow in by_flow}
        self._clock = system[0].worker.clock
        self._written = 0  # items

    @property
    def has_written(self) -> bool:
        return self._written > 0

    @property
    def has_refusals(self) -> bool:
        return self._written < sum(len(part.items) for part in self.parts.values())

    # -- plan

    def add(self, flow: str, keys: Sequence[str], *, force: bool = False, is_repeat: bool = False) -> None:
        part = self.parts[flow]
        self._plan(part, keys, part.rewinder.rows if part.rewinder else None, force=force)
        if force or is_repeat:
            part.repeated.update(keys)

    def _plan(self, part: Part, keys: Sequence[str], rows: RowSource | None, *, force: bool) -> list[Item]:
        if part.keys:
            keys = [key for key in keys if key not in part.keys]
        items = part.member.plan_more(keys, rows, part.items, force=force) if keys else []
        if part.created:
            for item in items:
                item.write.only_new = item.write.key in part.created
        part.keys.update(keys)
        part.items += items
        return items

    def _add_parents(self, children: Items, is_wanted: Callable[[Member], bool] = lambda _: True) -> Items:
        """Plan the rows that these refer to, and theirs in turn.  Returns the new items."""
        added: dict[str, list[Item]] = defaultdict(list)
        room, deadline = RECORDS_MAX, self._clock.monotonic() + PARENTS_SECONDS
        while any(children.values()) and room > 0 and self._clock.monotonic() < deadline:
            parents = {}
            for flow, keys in self._parent_keys(children, is_wanted).items():
                part = self.parts[flow]
                rewinder = part.rewinder if part.member.first_copy.is_done else None
                rows = rewinder.rows_of_parents if rewinder else None
                part.repeated.update(keys)
                parents[flow] = self._plan(part, list(keys), rows, force=part.member.route.two_way)
                added[flow] += parents[flow]
                room -= len(keys)
            children = parents
        for flow, items in self._add_elements(added).items():
            added[flow] += items
        return added

    def _add_elements(self, wholes: Items) -> Items:
        """Plan the lines of the orders that these may create.  Returns the new items."""
        added: dict[str, list[Item]] = defaultdict(list)
        for flow, items in wholes.items():
            whole = self.parts[flow].member
            entities = self._documents.parts_of(whole.flow.entity)
            parts = [part for part in self.parts.values() if part.member.flow.entity in entities]
            if all(each.cursor is not None and each.first_copy.is_done for each in (whole, *(p.member for p in parts))):
                continue  # a window has them whole
            created = [item.write.key for item in items if item.intent is None or item.intent.creates] if parts else []
            elements = self._documents.elements(whole.flow.entity, created)
            for part in parts:
                rows = part.rewinder.rows_of_parents if part.rewinder else None
                added[part.member.flow.name] += self._plan(
                    part, elements.get(part.member.flow.entity, []), rows, force=False
                )
        return added

    def _parent_keys(self, children: Items, is_wanted: Callable[[Member], bool]) -> dict[str, set[str]]:
        found: dict[str, set[str]] = defaultdict(set)
        for flow, items in children.items():
            for reference in self._tables[flow].references:
                parent = self.parts.get(reference.parent)
                if parent is None or not is_wanted(parent.member):
                    continue
                for target in filter(None, (reference.target(item.write) for item in items)):
                    with suppress(Invalid):
                        if (key := parent.member.route.mapper.key(target)) and key not in parent.keys:
                            found[reference.parent].add(key)
        return found

    def _items(self) -> Items:
        return {flow: list(part.items) for flow, part in self.parts.items() if part.items}

    def _refused(self) -> Items:
        return {flow: items for flow, part in self.parts.items() if (items := part.refused())}

    # -- write

    def write(self, connector: Callable[[], Connector]) -> None:
        """Give each item its result.  Raises Unavailable."""
        try:
            self._add_elements(self._items())
            self._add_parents(self._items(), lambda member: not member.first_copy.is_done)
            with ExitStack() as spans:
                for part in self.parts.values():
                    if part.keys:
                        is_repeat = len(part.repeated) == len(part.keys)
                        spans.enter_context(
                            part.member.traced(list(part.keys), part.items, part.attempts, force=is_repeat)
                        )
                        part.member.keep_rate(len(part.items))
                if any(part.items for part in self.parts.values()):
                    self._commit(connector())
        except Exception:
            for part in self.parts.values():
                if part.items:
                    part.member.unanswered(part.items)
            raise

    def _commit(self, connector: Connector) -> None:
        refusals = restarts = 0
        if sum(len(part.items) for part in self.parts.values()) == 1:  # one write needs no transaction around it
            for part in self.parts.values():
                self._send(part, part.items)
            if not self._refused():
                return
        while True:
            is_atomic = refusals < REFUSALS_MAX
            try:
                with connector.transaction() if is_atomic else nullcontext():
                    self._write_in_order(takes_detours=is_atomic and restarts < RESTARTS_MAX)
                return
            except _DeadEnd:
                restarts += 1
            except TransactionRefused as error:
                if not is_atomic:
                    raise Unavailable(error.reason) from None
                refusals += 1
                if error.curable and refusals == 1:
                    self._add_parents(self._items())

    def _write_in_order(self, *, takes_detours: bool) -> None:
        """Raises _DeadEnd."""
        self._written = 0
        for part in self.parts.values():
            part.results, part.detoured = {}, set()
        if takes_detours:
            self._write_first_rows()
        else:
            self._write_rows(self._items())
        refused = self._refused()
        if parents := self._add_parents(refused):
            self._write_rows({flow: [*parents.get(flow, ()), *refused.get(flow, ())] for flow in self.parts})
        self._delete_rows(self._items())
        self._repeat()
        if takes_detours:
            self._take_detours()
            self._check_detours()

    def _write_rows(self, items: Items) -> None:
        """The deletions of a table to which nothing refers go with its other writes."""
        for flow, part in self.parts.items():
            if not (some := items.get(flow)):
                continue
            if self._tables[flow].referenced:
                some = self._tables.parents_first(flow, [item for item in some if not item.write.deleted])
            elif len(some) > part.member.size and (deletions := [item for item in some if item.write.deleted]):
                some = deletions + [item for item in some if not item.write.deleted]  # they may free keys and values
            self._send(part, some)

    def _delete_rows(self, items: Items) -> None:
        for flow, part in reversed(self.parts.items()):
            if self._tables[flow].referenced and (some := [each for each in items.get(flow, ()) if each.write.deleted]):
                # The table may take the key of a deleted row for the same as a new one.
                rejected = {key for key, each in part.results.items() if each.status == "rejected" and not each.curable}
                self._send(part, some)
                self._send(part, [item for item in part.items if item.write.key in rejected] if rejected else [])

    def _send(self, part: Part, items: list[Item]) -> None:
        size, so_far = part.member.size, {flow: each.results for flow, each in self.parts.items()}
        if held := self._cascades.held(part.member.flow.name, items, so_far):
            part.results |= held
            items = [item for item in items if item.write.key not in held]
        for start in range(0, len(items), size):
            batch = items[start : start + size]
            if part.detoured:
                batch = [detours.sequel(item) if item.write.key in part.detoured else item for item in batch]
            results = part.member.send(batch)
            part.results.update(zip([item.write.key for item in batch], results, strict=True))
            self._written += [result.status for result in results].count("ok")

    def _repeat(self) -> None:
        """In turns backwards and forwards, so that a chain of rows is done in two rounds."""
        written = 0
        for number in range(REPEATS_MAX):
            if written == self._written or not (refused := self._refused()):
                return
            written = self._written
            items = {flow: some if number % 2 else some[::-1] for flow, some in refused.items()}
            self._write_rows(items)
            self._delete_rows(items)

    def _take_detours(self) -> None:
        refused, taken = self._refused(), self._count_detours()
        if sum(map(len, refused.values())) < 2:
            return
        for flow, items in refused.items():
            self._send_detours(self.parts[flow], items)
        if self._count_detours() > taken:
            self._write_rows(refused)
            self._delete_rows(refused)
            self._repeat()

    def _count_detours(self) -> int:
        return sum(len(part.detoured) for part in self.parts.values())

    def _check_detours(self) -> None:
        is_dead_end = False
        for part in self.parts.values():
            if failed := {key for key in part.detoured if part.results[key].status != "ok"}:
                part.no_detour |= failed
                is_dead_end = True
        if is_dead_end:
            raise _DeadEnd

    def _send_detours(self, part: Part, items: list[Item]) -> None:
        flow = part.member.flow.name
        table, items = self._tables[flow], [item for item in items if item.write.key not in part.no_detour]
        # Spare values cannot help against a foreign key, and each attempt is costly.
        in_the_way = [item for item in items if "foreign key" not in part.results[item.write.key].reason.lower()]
        unique_keys = detours.unique_keys_of(table, in_the_way)
        for attempt in range(detours.ATTEMPTS):
            batch = []
            for item in in_the_way if attempt else items:
                columns = detours.without_cyclic_references(item, flow, self._tables)
                columns |= detours.without_unique_values(item, table, unique_keys, attempt, self._clock.random)
                if columns and item.write.key not in part.detoured:
                    batch.append(detours.detour(item, columns))
            part.send_detours(batch)

    def _write_first_rows(self) -> None:
        """`_write_rows` for all items, in which many rows that refer to a later table take their detour at once.

        In the first copy of tables that refer to each other, nearly every row would else be refused, which is slow.
        """
        postponed = {}
        for flow, part in [(flow, part) for flow, part in self.parts.items() if part.items]:
            early = self._early_detours(part)
            self._write_rows(
                {flow: [each for each in part.items if each.write.key not in early] if early else part.items}
            )
            if early:
                part.send_detours(self._tables.parents_first(flow, list(early.values())))
                postponed[flow] = [item for item in part.items if item.write.key in early]
        self._write_rows(postponed)

    def _early_detours(self, part: Part) -> dict[str, Item]:
        columns = [] if part.member.first_copy.is_done else self._tables.columns_ahead(part.member.flow.name)
        early = {}
        for item in part.items if columns else ():
            blanks = dict.fromkeys(name for name in columns if item.write.changed.get(name) is not None)
            if blanks and item.write.key not in part.no_detour:
                early[item.write.key] = detours.detour(item, blanks)
        return early if len(early) >= EARLY_DETOURS_MIN else {}
