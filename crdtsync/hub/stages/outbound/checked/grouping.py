"""The strategy for a database that is no mirror.  A transaction has the changes of keys of its flows."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import partial

from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.mirrors import written_apart
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.outbound.batches import Attempts, Batch, Dues, Piece
from crdtsync.hub.stages.outbound.checked.moves import Moves
from crdtsync.hub.stages.outbound.checked.referrers import Referrers
from crdtsync.hub.stages.outbound.checked.transaction import CheckedTransaction
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.numbers import Numbers
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.ordered.grouping import Grouping
from crdtsync.hub.stages.outbound.ordered.moving_parents import parent_keys
from crdtsync.hub.stages.outbound.ordered.reused_values import creation_of
from crdtsync.hub.stages.outbound.two_way import TwoWay

ORDERED_SECONDS, ORDERED_SECONDS_MAX = 5.0, 60.0  # for which rows move apart after a failure, and after many


def may_check_references(config: HubConfig, system: str) -> bool:
    """A partition's tables have no foreign keys, and the main hub has their transaction."""
    return config.partition is None and connector_can(config, system, "without_foreign_keys")


class CheckedGrouping(Grouping):
    transaction_class = CheckedTransaction
    _moves: Mapping[str, Moves] = {}  # by flow, until the turn's first batch has taken them
    _moving: CheckedTransaction | None = None  # the batch that has taken them, until it is written
    _failures = 0  # of transactions with moves, in a row
    _ordered_until = 0.0
    _wants_numbers = False
    _has_obstacle = False  # it is known that foreign keys cannot be turned off

    def prepare_turn(self) -> None:
        super().prepare_turn()
        if self._wants_numbers:
            self._numbers.settle(self._worker)

    def _take_changes(self, dues: Dues, *, is_time: bool) -> bool:
        """The places show the old keys until the echoes are read, so nothing can be planned before."""
        if not self._end_moves():
            self._postpone(dues)
            return False
        return super()._take_changes(dues, is_time=is_time)

    def _end_moves(self) -> bool:
        if not self._numbers.moves.end_if_read():
            return False
        if self._pipeline.unread_moves.is_about(self._worker.system):
            self._pipeline.unread_moves.end()
        return True

    def _postpone(self, dues: Dues) -> None:
        self.finder.stay(dues)
        for each, due in dues.items():
            each.postpone_all(due)

    def _renaming(self, dues: Dues) -> list[Delivery]:
        if self._numbers.moves.are_open:
            return []
        self._pipeline.follow_renames()
        self._moves, work = {}, Work(self._pipeline.state)
        placed = {each: each.mover for each in dues if each.mover and Places(work, each.route).any}
        self._wants_numbers = bool(placed) and not (self._has_obstacle or self._numbers.are_stored)
        is_ordered = self._has_obstacle or self._clock.monotonic() < self._ordered_until
        if not placed or is_ordered or not self._can_move_along(placed, dues):
            return super()._renaming(dues)
        if not self._is_between or self.has_met_open_span:
            return []
        if self._numbers.needs_first_fence:
            return self._leave_to_next_turn(dues)
        found = {each: Moves(self._pipeline, each, mover) for each, mover in placed.items()}
        is_whole = all(due.is_all and not due.pages for due in dues.values())
        if not (is_whole and self._numbers.are_stored and all(moves.find() for moves in found.values())):
            return super()._renaming(dues)
        if handing := [each for each, moves in found.items() if moves.hands_keys_over]:
            if not all(map(self._can_hold_renames, handing)):
                return super()._renaming(dues)
            if self._pipeline.unread_moves.holds_up(self._worker.system):
                return self._leave_to_next_turn(dues)
            self._pipeline.unread_moves.begin(self._worker.system)
        for each, moves in found.items():
            each.take_places(dues[each], moves.keys)
            if moves.was_refused:
                self._add_letters_below(each, moves, dues)
                self._add_letters_above(each, moves, dues)
        self._moves = {each.flow.name: moves for each, moves in found.items() if moves.new_keys}
        return []

    def _leave_to_next_turn(self, dues: Dues) -> list[Delivery]:
        self._postpone(dues)
        self._places.note_postponed()
        self._is_between = False
        return []

    @property
    def _numbers(self) -> Numbers:
        assert self._system[0].numbers is not None
        return self._system[0].numbers

    def _can_move_along(self, placed: Iterable[Delivery], dues: Dues) -> bool:
        """Whether the turn can write these flows as they are now, together with all that foreign keys tie to them."""
        related = self._read_tables().relatives(each.flow.name for each in placed)
        is_apart = written_apart([each.flow for each in self._system if each.flow.name in related])
        return not is_apart and all(map(_can_write_present, dues))

    def _can_hold_renames(self, delivery: Delivery) -> bool:
        """Whether this node makes all renames of a flow's records, and for logs that can wait; see `UnreadMoves`."""
        entity = delivery.flow.entity
        readers = (each for each in self._pipeline.config.flows_about(entity) if each.inbound)
        are_exact = all(self._pipeline.routes[each.name].exact for each in readers)
        return are_exact and self._pipeline.layouts[entity].moves_records

    def _add_letters_below(self, parent: Delivery, moves: Moves, dues: Dues) -> None:
        """A refused move has left the rows that refer to its new key as dead letters.  It needs them now."""
        work, new_keys = Work(self._pipeline.state), set(moves.new_keys.values())
        for child, due in dues.items():
            references = self._read_tables()[child.flow.name].references
            for reference in (each for each in references if each.parent == parent.flow.name):
                for record in work.records(child.flow.entity, child.failures.lettered()):
                    parents = parent_keys(creation_of(child, record.key, record.merged), reference, parent)
                    if not record.merged.exists or any(key in new_keys for _, key in parents):
                        due.forced = list(dict.fromkeys([*due.forced, record.key]))

    def _add_letters_above(self, child: Delivery, moves: Moves, dues: Dues) -> None:
        """A row's new parent may await the deletion of its old one, which awaits the row's move."""
        work, parents = Work(self._pipeline.state), {each.flow.name: each for each in dues}
        rows = work.records(child.flow.entity, list(filter(None, moves.new_keys.values())))
        items = [item for row in rows for item in creation_of(child, row.key, row.merged)]
        for reference in self._read_tables()[child.flow.name].references:
            if (parent := parents.get(reference.parent)) is not None:
                needed, due = {key for _, key in parent_keys(items, reference, parent)}, dues[parent]
                lettered = work.records(parent.flow.entity, parent.failures.lettered())
                keys = [each.key for each in lettered if each.key in needed or not each.merged.exists]
                due.forced = list(dict.fromkeys([*due.forced, *keys]))

    def pieces(self, dues: Dues) -> Iterator[Piece]:
        if not self._moves:
            return super().pieces(dues)
        keys = {each.flow.name: due.keys for each, due in dues.items() if due.keys}
        return iter([Piece(keys, {each.flow.name: due.forced for each, due in dues.items() if due.forced})])

    def _begin(self, dues: Dues, piece: Piece) -> None:
        moves, planners = self._moves, {each.flow.name: each.planner for each in dues}
        moving = {flow: planner for flow in moves if isinstance(planner := planners[flow], OneWay | TwoWay)}
        try:
            for flow, planner in moving.items():
                moves[flow].plan()
                planner.moving_along = moves[flow].arriving
            super()._begin(dues, piece)
        finally:
            for planner in moving.values():
                planner.moving_along = set()

    def _plans_at_once(self, delivery: Delivery) -> bool:
        """A record that is read later could have got another key than its row is about to get."""
        return self._moving is not None or super()._plans_at_once(delivery)

    def batch(self, dues: Dues, attempts: Attempts) -> Batch:
        batch = super().batch(dues, attempts)
        assert isinstance(batch, CheckedTransaction)
        batch.flows = [each.flow for each in self._system]
        batch.referrers = Referrers(self._pipeline, batch.tables, self._system)
        batch.unread_moves = self._pipeline.unread_moves
        batch.moves, self._moves = self._moves, {}
        if batch.moves:
            new_keys = {batch.parts[flow].delivery.route.places: each.new_keys for flow, each in batch.moves.items()}
            batch.numbered = partial(self._numbers.sending_moves, self._worker, self._numbers.begin_moves(new_keys))
            self._pipeline.state.node.sync()  # a node that lacked the moves would take the echoes for the application's
            self._moving = batch
        for flow, moves in batch.moves.items():
            batch.parts[flow].moving = moves.rows
            batch.parts[flow].awaits_standby = not self._pipeline.layouts.standing.alone
        return batch

    def sets_aside(self, batch: Batch) -> bool:
        """Nothing overtakes a row that has yet to move, so the rows move apart if the batch waits for another."""
        if not (isinstance(batch, CheckedTransaction) and batch.moves):
            return super().sets_aside(batch)
        # The moves themselves have then ended the overtaking, which can go on once they are made.
        is_in_way = self._overtaking and batch.giving_way and self._overtaking.has_waited_again(batch.giving_way)
        if not batch.has_failed and (batch.awaits_moving_row or not (is_in_way or super().sets_aside(batch))):
            return False
        self._failures += 1
        self._ordered_until = self._clock.monotonic() + min(self._failures * ORDERED_SECONDS, ORDERED_SECONDS_MAX)
        return True

    def note_written(self, batch: Batch) -> None:
        if isinstance(batch, CheckedTransaction) and batch.moves:
            self._failures, self._moving = 0, None
            self._numbers.moves.note_committed()
            with self._pipeline.lock:
                for moves in batch.moves.values() if self._end_moves() else ():
                    moves.note_ended()
        super().note_written(batch)

    def close(self) -> None:
        """Let the other logs go on if no row has moved.  They would else wait for as long as a row is locked."""
        super().close()
        batch, self._moving = self._moving, None
        if batch is not None:
            self._numbers.moves.give_up()
            with self._pipeline.lock:
                if not self._worker.stopping:  # otherwise a successor may be writing the places
                    self._end_moves()

    def cures(self, dues: Dues) -> Iterator[Piece]:
        return iter(()) if self._numbers.moves.are_open else super().cures(dues)


def _can_write_present(delivery: Delivery) -> bool:
    """A one-way flow does so with a window that reaches the end of the change log."""
    return delivery.writes_present if delivery.route.two_way else delivery.first_copy.is_done
