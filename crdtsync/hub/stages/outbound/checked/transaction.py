"""Tries a batch with foreign keys off, before it is written in their order."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from itertools import chain

from crdtsync.hub.connector import BrokenReference, Connector, Result, TransactionRefused
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.unread_moves import UnreadMoves
from crdtsync.hub.stages.outbound.batches import Part
from crdtsync.hub.stages.outbound.checked.moves import Moves
from crdtsync.hub.stages.outbound.checked.referrers import Referrers
from crdtsync.hub.stages.outbound.ordered.tables import Table
from crdtsync.hub.stages.outbound.ordered.transaction import RESTARTS_MAX, DeadEnd, Transaction


class CheckedTransaction(Transaction):
    flows: Sequence[Flow]  # all into the database
    referrers: Referrers
    unread_moves: UnreadMoves
    moves: Mapping[str, Moves]  # by flow
    numbered: Callable[[], AbstractContextManager[None]] = nullcontext  # in it, a commit has the number of the moves
    has_failed = False  # its moves have to be made apart, so it has left nothing and is not tried again
    _is_unchecked = False

    @property
    def resources(self) -> list[str]:
        return list({*super().resources, *(self.parts[flow].delivery.flow.resource for flow in self.moves)})

    @property
    def awaits_moving_row(self) -> bool:
        """Whether it has given way to the lock of a row that it moves."""
        held = self.giving_way.held if self.giving_way else None
        names = held.lock.names if held else ()
        return any(flow in self.moves and key in self.moves[flow].new_keys for flow, key in names)

    def may_be_one_request(self, connector: Connector) -> bool:
        return not self._hands_values_over() and super().may_be_one_request(connector)

    def _hands_values_over(self) -> bool:
        """A foreign key would take rows along with those, which the source may have left or sent elsewhere."""
        return bool(self.moves) or any(self.referrers.givers(part) for part in self.parts.values())

    def _may_lack_an_order(self, flow: str) -> bool:
        """Whether a referenced value other than a key is freed, or rows may swap references that are unique."""
        table, part = self._tables[flow], self.parts[flow]
        if table.referenced not in (set(), set(table.key)) and any(item.write.deleted for item in part.items):
            return True
        columns = (table.referring - table.nullable).intersection(chain(*table.unique_keys))
        is_exact = part.delivery.route.two_way  # a one-way flow writes all columns, so only its retries count
        writes = (item.write for item in part.items if is_exact or item.write.key in part.repeated) if columns else ()
        return sum(not (write.is_new or columns.isdisjoint(write.changed)) for write in writes) > 1

    def _commit_all(self, connector: Callable[[], Connector]) -> None:
        self._is_atomic, hands_over = True, self._hands_values_over()
        if hands_over or any(map(self._may_lack_an_order, self.parts)):
            if not hands_over and self._at_once.write(connector(), self.deferred_look):
                return
            self._look_at_triggers()
            obstacle = connector().mirror_obstacle(self.flows)
            for part in self.parts.values():
                part.delivery.failures.obstacle = obstacle
            obstacle = obstacle and connector().mirror_obstacle(self.flows, checks_references=True)
            if not obstacle and self._commit_unchecked(connector()):
                return
        if self.moves:
            self.has_failed = self.is_postponed = True
        else:
            super()._commit_all(connector)

    def _commit_unchecked(self, connector: Connector) -> bool:
        self._is_unchecked, self._deferring = True, None
        try:
            for _ in range(RESTARTS_MAX):
                with suppress(DeadEnd), connector.without_foreign_keys(checks_references=True):
                    with ExitStack() as until_committed, connector.transaction():
                        # Not earlier: a connector may commit preparations of its own before it begins.
                        until_committed.enter_context(self.numbered())
                        self._write_unchecked(connector)
                    return True
        except (BrokenReference, TransactionRefused):
            pass
        finally:
            self._is_unchecked = False
        self._no_detour.clear()
        return False

    def _write_unchecked(self, connector: Connector) -> None:
        self._begin(connector)
        items = self._items()
        self._delete_rows({flow: self._in_place(flow, some) for flow, some in items.items()})
        for moves in self.moves.values():
            moves.write()
        self._delete_rows(items if self.moves else {})
        self._write_rows(items)
        self._repeat()
        self._take_detours()
        self._check_detours()
        self._check_retries()
        if self._refused() and not self.moves:
            raise BrokenReference("A row needs one that the batch lacks.")
        if self.referrers.has_stranger(self.parts, {flow: moves.new_keys for flow, moves in self.moves.items()}):
            raise BrokenReference("A row would get another parent.")

    def _in_place(self, flow: str, items: list[Item]) -> list[Item]:
        """Return the items whose keys mean the same rows before the moves as after them."""
        arriving = self.moves[flow].arriving if flow in self.moves else ()
        return [item for item in items if item.write.key not in arriving]

    def _call(self, part: Part, items: list[Item]) -> list[Result]:
        if self.moves:
            self.unread_moves.note_progress()
        return super()._call(part, items)

    def _held(self, flow: str, items: Sequence[Item]) -> dict[str, Result]:
        return self._disputes.held(flow, items) if self._is_unchecked else super()._held(flow, items)

    def _table_for_detours(self, flow: str) -> Table:
        """With foreign keys off, any column can take a spare value."""
        table = self._tables[flow]
        return dataclasses.replace(table, referenced=set(), referring=set()) if self._is_unchecked else table
