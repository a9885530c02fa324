"""Writes the records of several flows in one transaction of the target, once it has its locks; see `locking.py`.

An ordinary batch is one request; see `at_once.py`.  Any other takes these steps:

1. Rows are created and updated, parents first.  If one is refused, the rows that it refers to are added.
   Rows that need each other are written together; see `cycles.py`.  A row waits while another record's row has
   its parent's key; see `moving_parents.py` and `disputed_parents.py`.  For other columns, see `reused_values.py`
   and `carried_references.py`.
2. Rows are deleted, children first, unless their deletions are held; see `held_deletions.py`.
3. What was refused is repeated for as long as that helps.
4. Rows that are still in each other's way take a detour; see `detours.py`.  If the real write of one fails after all,
   the transaction starts again without that detour.
5. The deletions that are still held are written together with what they wait for.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from operator import attrgetter
from typing import Protocol

from crdtsync.hub.connector import BrokenReference, Connector, Result, TransactionRefused, Unavailable
from crdtsync.hub.kit.row_locks import lock_behind
from crdtsync.hub.mapping.pages import Invalid, Item
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.batches import Attempts, Batch, Dues, Part
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.giving_way import forbid_waits, send_or_queue
from crdtsync.hub.stages.outbound.ordered import cycles, detours
from crdtsync.hub.stages.outbound.ordered.at_once import AtOnce
from crdtsync.hub.stages.outbound.ordered.carried_references import CarriedReferences
from crdtsync.hub.stages.outbound.ordered.cascades import Cascades
from crdtsync.hub.stages.outbound.ordered.disputed_parents import DisputedParents
from crdtsync.hub.stages.outbound.ordered.held_deletions import HeldDeletions
from crdtsync.hub.stages.outbound.ordered.late_plans import LatePlans
from crdtsync.hub.stages.outbound.ordered.locking import Locking
from crdtsync.hub.stages.outbound.ordered.moving_parents import MovingParents
from crdtsync.hub.stages.outbound.ordered.reused_values import held_new_rows
from crdtsync.hub.stages.outbound.ordered.tables import Table, Tables
from crdtsync.hub.stages.outbound.ordered.window import RECORDS_MAX
from crdtsync.hub.stages.outbound.subsets import Subset

REPEATS_MAX = 8
RESTARTS_MAX = 4  # then it takes no detours
REFUSALS_MAX = 2  # of the whole transaction; then each batch is committed by itself
EARLY_DETOURS_MIN = 20  # rows; fewer are tried as they are first
PARENTS_SECONDS = 10.0  # for following references through the store

Items = Mapping[str, list[Item]]  # by flow


class DeadEnd(Exception):
    """Undoes the transaction, since a row has only preliminary values or a wrong parent, or needs another attempt."""


class Compounds(Protocol):
    """The entities whose records are parts of another's, such as an order's lines.  They are created together."""

    def parts_of(self, entity: str) -> Set[str]: ...

    def elements(self, entity: str, keys: Sequence[str]) -> Mapping[str, list[str]]:
        """By entity, the keys of the parts that the records with these keys have now."""


class Transaction(Batch):
    def __init__(
        self,
        dues: Dues,
        attempts: Attempts,
        tables: Tables,
        cascades: Cascades,
        parents: MovingParents,
        disputes: DisputedParents,
        compounds: Compounds,
        locking: Locking,
        late_plans: LatePlans,
        pipeline: Pipeline,
        subset: Subset | None = None,
    ) -> None:
        """`dues` has the flows that may be written now, parents first."""
        super().__init__(dues, attempts)
        self._clock, self._tables, self._cascades, self._compounds = pipeline.clock, tables, cascades, compounds
        self._carried = CarriedReferences(pipeline, tables, self.parts)
        self._moving_parents, self._disputes, self._locking, self._subset = parents, disputes, locking, subset
        self._deletions = HeldDeletions(self.parts, tables, cascades)
        self._at_once = AtOnce(self.parts, tables, self._may_wait, locking)
        self._late_plans = late_plans
        self._has_retried = False  # it has started again for a row that needed another attempt
        self._written = 0  # items
        # By flow, the results of the rows that have got preliminary values, and the keys of those that must not.
        self._detoured: dict[str, dict[str, Result]] = defaultdict(dict)
        self._no_detour: dict[str, set[str]] = defaultdict(set)
        self._joined: dict[str, set[str]] = defaultdict(set)  # by flow, the keys that were written with their cycles
        self._committed: dict[str, dict[str, Result]] = defaultdict(dict)  # by flow, what no rollback undoes
        self._deferring: Callable[[], AbstractContextManager[None]] | None = None  # if the connector can
        self._is_deferring = False

    # -- plan

    def planning_late(self, part: Part, keys: list[str], *, force: bool) -> AbstractContextManager[list[str]]:
        return self._late_plans.unchanged(part, keys, force=force)

    @property
    def tables(self) -> Tables:
        return self._tables

    def _complete(self) -> None:
        self._add_elements(self._items())
        children = {flow: items for flow, items in self._items().items() if self._needs_parents(flow)}
        self._add_parents(children, lambda delivery: not delivery.first_copy.is_done)
        self._cascades.insist_on_moves(self.parts)

    def _needs_parents(self, flow: str) -> bool:
        """Without foreign keys, a first copy takes its rows in any order, and each of them once."""
        return self.parts[flow].delivery.first_copy.has_ever_ended or not self._tables[flow].awaits_foreign_keys

    def _add_parents(self, children: Items, is_wanted: Callable[[Delivery], bool] = lambda _: True) -> Items:
        """Plan the rows that these refer to, and theirs in turn.  Returns the new items."""
        added: dict[str, list[Item]] = defaultdict(list)
        room, deadline = RECORDS_MAX, self._clock.monotonic() + PARENTS_SECONDS
        while any(children.values()) and room > 0 and self._clock.monotonic() < deadline:
            parents = {}
            for flow, keys in self._parent_keys(children, is_wanted).items():
                parents[flow] = self._plan_again(self.parts[flow], list(keys))
                added[flow] += parents[flow]
                room -= len(keys)
            children = parents
        for flow, items in self._add_elements(added).items():
            added[flow] += items
        return added

    def _plan_again(self, part: Part, keys: list[str]) -> list[Item]:
        """Plan records that are not due, and return their items."""
        rewinder = part.due.rewinder if part.delivery.first_copy.is_done else None
        rows = rewinder.rows_of_parents if rewinder else None
        part.repeated.update(keys)
        with self.planning_late(part, keys, force=part.delivery.route.two_way) as unchanged:
            return part.plan(unchanged, rows, force=part.delivery.route.two_way)

    def _add_waiting(self, refused: Items) -> None:
        """Plan the dead letters that held deletions wait for.  Raises DeadEnd, so that their rows get locked."""
        added = []
        for flow, keys in self._deletions.awaited_letters(refused).items():
            self.parts[flow].keys.difference_update(keys)  # a plan that is not forced gives a refused write no item
            added += self._plan_again(self.parts[flow], keys)
        if added:
            self._require_replicated()
            raise DeadEnd

    def _add_elements(self, wholes: Items) -> Items:
        """Plan the lines of the orders that these may create.  Returns the new items."""
        added: dict[str, list[Item]] = defaultdict(list)
        for flow, items in wholes.items():
            whole = self.parts[flow].delivery
            if not (entities := self._compounds.parts_of(whole.flow.entity)):
                continue
            parts = {name: part for name, part in self.parts.items() if part.delivery.flow.entity in entities}
            flows = [whole, *(part.delivery for part in parts.values())]
            if all(each.dues.cursor is not None and each.first_copy.is_done for each in flows):
                continue  # a window has them whole
            created = [item.write.key for item in items if item.intent is None or item.intent.creates]
            elements = self._compounds.elements(whole.flow.entity, created)
            for name, part in parts.items():
                rows = part.due.rewinder.rows_of_parents if part.due.rewinder else None
                keys, force = elements.get(part.delivery.flow.entity, []), part.delivery.route.two_way
                if force:  # a line that was refused while its order was missing has got no item so far
                    part.keys -= set(keys).difference(item.write.key for item in part.items)
                added[name] += part.plan(keys, rows, force=force)
        return added

    def _parent_keys(self, children: Items, is_wanted: Callable[[Delivery], bool]) -> dict[str, set[str]]:
        found: dict[str, set[str]] = defaultdict(set)
        for flow, items in children.items():
            for reference in self._tables[flow].references:
                parent = self.parts.get(reference.parent)
                if parent is None or not is_wanted(parent.delivery):
                    continue
                for target in filter(None, (reference.target(item.write) for item in items)):
                    with suppress(Invalid):
                        if (key := parent.delivery.route.mapper.key(target)) and key not in parent.keys:
                            found[reference.parent].add(key)
        return found

    def _items(self) -> Items:
        return {flow: list(part.items) for flow, part in self.parts.items() if part.items}

    def _refused(self) -> Items:
        return {flow: items for flow, part in self.parts.items() if (items := _refused(part))}

    # -- write

    def may_be_one_request(self, connector: Connector) -> bool:
        return self._at_once.may_try(connector)

    def _send_all(self, connector: Callable[[], Connector]) -> None:
        connector()  # a failure to connect is that of all flows
        try:
            self._commit_all(connector)
            self.pause = self._locking.rest()
        except Unavailable as error:
            if not self._is_atomic or (lock := lock_behind(error)) is None:
                raise
            self.pause, self.is_postponed = self._locking.give_way(error, lock, self.parts), True

    def _commit_all(self, connector: Callable[[], Connector]) -> None:
        refusals = restarts = 0
        self._is_atomic = True
        if self._at_once.write(connector(), self.deferred_look):
            return
        self._look_at_triggers()
        self._carried.add_redirections()
        is_single = sum(len(part.items) for part in self.parts.values()) == 1
        if is_single and not (connector().can("lock_rows") or any(map(self._deletions.may_hold, self.parts))):
            for part in self.parts.values():
                part.results = {}
                self._send(part, part.items)
            if not self._refused():
                return
        while True:
            is_atomic = self._is_atomic = refusals < REFUSALS_MAX
            if connector().can("deferring"):
                self._deferring = partial(_deferring, connector(), in_transaction=is_atomic)
            try:
                with connector().transaction() if is_atomic else nullcontext():
                    self._begin(connector())
                    self._write_in_order(takes_detours=is_atomic and restarts < RESTARTS_MAX)
                return
            except DeadEnd:
                restarts += 1
            except TransactionRefused as error:
                if not is_atomic:
                    raise Unavailable(error.reason) from None
                refusals += 1
                if (error.curable and refusals == 1) or (refusals == REFUSALS_MAX and self._holds_creations()):
                    self._add_parents(self._items())
                    self._require_replicated()

    def _holds_creations(self) -> bool:
        """Then a parent can be added only while the transaction can be undone, since it may have to await a standby."""
        return any(part.delivery.replication.holds_creations for part in self.parts.values())

    def _begin(self, connector: Connector) -> None:
        """Start an attempt, and take its locks.  New rows without a key go first, since their tables are scanned."""
        self._written = 0
        self._detoured.clear()
        self._joined.clear()
        for part in self.parts.values():
            part.results = {}
        if not self._is_atomic:
            return
        self._locking.begin(connector)
        if self._locking.locks_first(self.parts):
            for flow, part in self.parts.items():
                is_apart = part.delivery.flow.is_keyless and not self._tables[flow].references
                if is_apart and not any(item.write.deleted for item in part.items):
                    self._send(part, part.items)
            self._locking.lock(connector, self.parts)

    def _write_in_order(self, *, takes_detours: bool) -> None:
        """Raises DeadEnd."""
        if takes_detours:
            self._write_first_rows()
        else:
            self._write_rows(self._items())
        refused = self._refused()
        if (self._is_atomic or not self._holds_creations()) and (parents := self._add_parents(refused)):
            self._require_replicated()
            self._write_rows({flow: [*parents.get(flow, ()), *refused.get(flow, ())] for flow in self.parts})
        self._delete_rows(self._items())
        self._repeat()
        if takes_detours:
            self._add_waiting(self._refused())
            self._take_detours()
        self._delete_together()
        self._check_removals()
        self._check_detours()
        self._check_retries()

    def _check_retries(self) -> None:
        """Start again once if a row has lost a race with the application, as for an id.  Raises DeadEnd."""
        for part in self.parts.values() if self._is_atomic and not self._has_retried else ():
            if part.delivery.writes_present and "retry" in map(attrgetter("status"), part.results.values()):
                self._has_retried = True
                raise DeadEnd

    def _check_removals(self) -> None:
        """An order that has just got another line must not stay behind without its earlier ones.  Raises MustWait."""
        for part in self.parts.values() if self._is_atomic else ():
            is_refused = any(part.results[key].curable for key in part.removals if key not in part.repeated)
            if is_refused and self._subset is not None and part.delivery.first_copy.is_done:
                self._subset.call_off_removals()

    def _write_rows(self, items: Items) -> None:
        """The deletions of a table to which nothing refers go with its other writes."""
        for flow in sorted((flow for flow, some in items.items() if some), key=self._tables.place.__getitem__):
            part, some = self.parts[flow], items[flow]
            if cycle := self._tables[flow].cycle:
                self._write_cycles(cycle)
                some = [item for item in some if item.write.key not in self._joined[flow]]
            if self._tables[flow].referenced:
                some = [item for item in some if not item.write.deleted]
                some = self._tables.parents_first(flow, some) if self._needs_parents(flow) else some
            elif len(some) > part.delivery.size and (deletions := [item for item in some if item.write.deleted]):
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
        """An item that this attempt has written is never sent again."""
        flow = part.delivery.flow.name
        if known := part.results:
            items = [item for item in items if not (item.write.key in known and known[item.write.key].is_written)]
        if held := self._held(flow, items):
            part.results |= held
            items = [item for item in items if item.write.key not in held]
        # The gate does not count a cascade among the rows of one call, and the log would show it as an edit.
        are_apart = any(child == flow for child, _ in self._tables[flow].cascades) and part.removals
        for batch in ([item] for item in items) if are_apart else part.delivery.calls(items):
            results = self._call(part, batch)
            part.results.update(zip([item.write.key for item in batch], results, strict=True))
            self._written += sum([result.is_written for result in results])
            if self._disputes.note(flow, batch, results) and self._is_atomic:
                raise DeadEnd

    def _held(self, flow: str, items: Sequence[Item]) -> dict[str, Result]:
        return self._deletions.held(flow, items) | self._held_for_parents(flow, items)

    def _may_wait(self, flow: str) -> bool:
        return self._deletions.may_hold(flow) or bool(self._held_for_parents(flow, self.parts[flow].items))

    def _held_for_parents(self, flow: str, items: Sequence[Item]) -> dict[str, Result]:
        held = held_new_rows(flow, items, self.parts, self._tables) | self._carried.held(flow, items)
        return held | self._disputes.held(flow, items) | self._moving_parents.held(flow, items)

    def _call(self, part: Part, items: list[Item]) -> list[Result]:
        """Send items, without what an earlier write of this batch has done already, such as adding to a counter."""
        flow = part.delivery.flow.name
        send: Callable[[list[Item]], list[Result]] = part.delivery.send
        if not (self._is_atomic or self._is_deferring):
            send = partial(send_or_queue, part.delivery.worker.connector, send)
        if earlier := self._detoured[flow] | self._committed[flow]:
            pairs = [(item, earlier.get(item.write.key)) for item in items]
            answers = send([detours.sequel(item, first) if first else item for item, first in pairs])
            results = [
                detours.outcome(item, first, last) if first else last
                for (item, first), last in zip(pairs, answers, strict=True)
            ]
        else:
            results = send(items)
        if any(map(attrgetter("is_committed"), results)):
            written = zip(items, results, strict=True)
            self._committed[flow] |= {item.write.key: result for item, result in written if result.is_committed}
        return results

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

    def _write_cycles(self, flows: Sequence[str]) -> None:
        """The rows of a group that fails are then written one by one, which shows what is wrong with each."""
        parts = {flow: self.parts[flow] for flow in flows if flow in self.parts and self._needs_parents(flow)}
        unwritten = {
            flow: [*_refused(part), *(item for item in part.items if item.write.key not in part.results)]
            for flow, part in parts.items()
        }
        live = {flow: [item for item in items if not item.write.deleted] for flow, items in unwritten.items()}
        cycles.write_groups(cycles.groups_of(live, self._tables), self._write_together)

    def _delete_together(self) -> None:
        """The groups are tried one by one, since a deletion can be in two of them."""
        written = self._written
        for group in self._deletions.groups(self._refused()):
            self._write_together(group)
        if self._written > written:
            self._repeat()

    def _write_together(self, group: cycles.Group) -> bool:
        """Writes all of the rows or none.  With local ids, the first round gives some rows only their ids."""
        if self._deferring is None:
            return False
        written, results, rest = self._written, {flow: dict(self.parts[flow].results) for flow in dict(group)}, group
        self._is_deferring = True
        try:
            with self._deferring():
                for _ in range(2):
                    for flow in results:
                        self._send(self.parts[flow], [item for name, item in rest if name == flow])
                    rest = [each for each in rest if not self.parts[each[0]].results[each[1].write.key].is_written]
                if rest:
                    raise BrokenReference
        except BrokenReference:
            self._written = written
            for flow, before in results.items():
                self.parts[flow].results = before
            return False
        finally:
            self._is_deferring = False
        for flow, item in group:
            self._joined[flow].add(item.write.key)
        return True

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
        return sum(map(len, self._detoured.values()))

    def _check_detours(self) -> None:
        is_dead_end = False
        for flow, detoured in self._detoured.items():
            if failed := {key for key in detoured if not self.parts[flow].results[key].is_written}:
                self._no_detour[flow] |= failed
                is_dead_end = True
        if is_dead_end:
            raise DeadEnd

    def _send_detours(self, part: Part, items: list[Item]) -> None:
        flow = part.delivery.flow.name
        table = self._table_for_detours(flow)
        items = [item for item in items if item.write.key not in self._no_detour[flow]]
        # Spare values cannot help against a foreign key, and each attempt is costly.
        in_the_way = [item for item in items if "foreign key" not in part.results[item.write.key].reason.lower()]
        unique_keys = detours.unique_keys_of(table, in_the_way)
        for attempt in range(detours.ATTEMPTS):
            batch = []
            for item in in_the_way if attempt else items:
                columns = detours.without_cyclic_references(item, flow, self._tables)
                columns |= detours.without_unique_values(item, table, unique_keys, attempt, self._clock.random)
                if columns and item.write.key not in self._detoured[flow]:
                    batch.append(detours.detour(item, columns))
            self._send_preliminary(part, batch)

    def _table_for_detours(self, flow: str) -> Table:
        return self._tables[flow]

    def _send_preliminary(self, part: Part, items: list[Item]) -> None:
        for batch in part.delivery.calls(items):
            written = zip(batch, self._call(part, batch), strict=True)
            self._detoured[part.delivery.flow.name] |= {
                item.write.key: each for item, each in written if each.is_written
            }

    def _write_first_rows(self) -> None:
        """`_write_rows` for all items, in which many rows that refer to a later table take their detour at once.

        In the first copy of tables that refer to each other, nearly every row would else be refused, which is slow.
        """
        postponed = {}
        for flow, part in [(flow, part) for flow, part in self.parts.items() if part.items]:
            self._write_cycles(self._tables[flow].cycle)
            early = self._early_detours(part)
            self._write_rows(
                {flow: [each for each in part.items if each.write.key not in early] if early else part.items}
            )
            if early:
                self._send_preliminary(part, self._tables.parents_first(flow, list(early.values())))
                postponed[flow] = [item for item in part.items if item.write.key in early]
        self._write_rows(postponed)

    def _early_detours(self, part: Part) -> dict[str, Item]:
        flow = part.delivery.flow.name
        is_worth_it = not part.delivery.first_copy.is_done and self._needs_parents(flow)
        columns = self._tables.columns_ahead(flow) if is_worth_it else []
        early = {}
        for item in part.items if columns else ():
            blanks = dict.fromkeys(name for name in columns if item.write.changed.get(name) is not None)
            is_written = item.write.key in part.results  # with its cycle
            if blanks and not is_written and item.write.key not in self._no_detour[flow]:
                early[item.write.key] = detours.detour(item, blanks)
        return early if len(early) >= EARLY_DETOURS_MIN else {}


@contextmanager
def _deferring(connector: Connector, *, in_transaction: bool) -> Iterator[None]:
    """Outside a transaction it has one of its own, whose refusal concerns no other rows."""
    try:
        with nullcontext() if in_transaction else connector.transaction(), connector.deferring():
            if not in_transaction:
                forbid_waits(connector)
            yield
    except TransactionRefused as error:
        if in_transaction:
            raise
        raise BrokenReference(error.reason) from None


def _refused(part: Part) -> list[Item]:
    """The items that another write may cure."""
    if not any(map(attrgetter("curable"), part.results.values())):
        return []
    keys = {key for key, result in part.results.items() if result.curable}
    return [item for item in part.items if item.write.key in keys]
