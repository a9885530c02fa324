"""The strategy for a one-way copy of a database.  It writes a mirror, unless the database has an obstacle."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial

from crdtsync.hub.records.places import Places, drop_places
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.merge.policies import UNDO
from crdtsync.hub.stages.outbound.batches import Attempts, Batch, Dues, Piece
from crdtsync.hub.stages.outbound.checked.grouping import CheckedGrouping
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.dues import Due
from crdtsync.hub.stages.outbound.mirror.moves import Moves
from crdtsync.hub.stages.outbound.mirror.switching import begin_mirror, end_mirror
from crdtsync.hub.stages.outbound.mirror.transaction import Changes, MirrorTransaction
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.ordered.finder import pieces_of
from crdtsync.hub.stages.outbound.ordered.locking import Locking
from crdtsync.hub.stages.outbound.ordered.tables import Tables
from crdtsync.hub.store.logs import cursors
from crdtsync.hub.store.logs.cursors import PageMissing, UnreadPage

log = logging.getLogger("crdtsync.hub")

OBSTACLE_SECONDS = 5.0  # after which a turn asks whether an obstacle has gone


class MirrorGrouping(CheckedGrouping):
    """While the database has an obstacle, it is written like any other."""

    _looked_with: Tables | None = None  # the tables, as of the last look for an obstacle
    _looked_at = 0.0
    _logged_moves: dict[str, Moves] | None = None  # by flow, until the turn's first batch has taken them
    _placed: Sequence[Delivery] = ()  # the flows whose places this turn takes over

    @property
    def _is_mirror(self) -> bool:
        return self.finder.is_for_mirror

    def _shares_transactions(self) -> bool:
        return True

    # -- whether it is a mirror

    def prepare_turn(self) -> None:
        super().prepare_turn()
        may_have_ended = not self._is_mirror and self._clock.monotonic() > self._looked_at + OBSTACLE_SECONDS
        if (tables := self._read_tables()) is not self._looked_with or may_have_ended:
            self._look_for_obstacle()
            self._looked_with = tables

    def close(self) -> None:
        super().close()
        self._looked_with = None

    def _look_for_obstacle(self) -> None:
        connector, flows = self._worker.connector, [each.flow for each in self._system]
        obstacle = connector.mirror_obstacle(flows)
        self._has_obstacle = bool(obstacle and connector.mirror_obstacle(flows, checks_references=True))
        if obstacle and (self._is_mirror or self._looked_with is None):
            log.warning("%s is no mirror, so its foreign keys can refuse a change. %s", self._worker.system, obstacle)
        self.finder.is_for_mirror, self._looked_at = not obstacle, self._clock.monotonic()
        if self._looked_with is None or any(each.failures.obstacle != obstacle for each in self._system):
            self._switch(obstacle)

    def _switch(self, obstacle: str) -> None:
        """It reads the store for each flow, which is too slow to do before every deletion."""
        for each in self._system:
            assert isinstance(each.planner, OneWay)
            each.planner.is_mirror, each.failures.obstacle = not obstacle, obstacle
            if obstacle:
                cursor = cursors.load(self._pipeline.state, each.flow.name, each.route.fingerprint)
                end_mirror(self._pipeline, each.route, each.route.places, cursor)
            else:
                begin_mirror(self._pipeline, each.route)

    def is_outdated(self, batch: Batch) -> bool:
        """End the turn if a new table refers to rows that may go, or if a record's earlier state is unknown."""
        if not isinstance(batch, MirrorTransaction):
            return super().is_outdated(batch)
        parts = batch.parts.values()
        if not self.finder.catches_up and any(part.due.rewinder and part.due.rewinder.is_ahead for part in parts):
            self.finder.catch_up()
            return True
        if batch.may_take_parents:
            self._look_for_obstacle()
        return not self._is_mirror

    # -- a turn

    def _take_changes(self, dues: Dues, *, is_time: bool) -> bool:
        work = Work(self._pipeline.state)
        self._placed = [each for each in dues if self._is_mirror and Places(work, each.route).any]
        if self._placed and not self.finder.catches_up:  # places are about the present
            self.finder.catch_up()
        has_taken = super()._take_changes(dues, is_time=is_time)
        if not (has_taken and self.finder.is_catching_up):
            self._placed = ()
        return has_taken

    def _renaming(self, dues: Dues) -> list[Delivery]:
        if not self._is_mirror:
            return super()._renaming(dues)
        self._logged_moves = self._moves_of(dues, self._placed)
        return []

    def _moves_of(self, dues: Dues, placed: Sequence[Delivery]) -> dict[str, Moves]:
        """A history table keeps its rows under their keys, and gets a deletion and a creation instead."""
        found = {}
        for each, due in dues.items():
            pages = self._renaming_pages(each, due) if each.route.moves_rows else []
            if (pages or each in placed) and (moves := Moves(each, pages, takes_places=each in placed)):
                moves.make_due(due)
                found[each.flow.name] = moves
        return found

    def _renaming_pages(self, delivery: Delivery, due: Due) -> list[UnreadPage]:
        """Return the turn's pages of the log, unless they have no rename.

        A flow without a window writes records as they are now, so it gets all pages since its last turn.
        """
        if due.share is not None:
            return due.share.taken if due.share.has_renames else []
        pages: list[UnreadPage] = []
        log, entity = self._pipeline.change_log, delivery.flow.entity
        if delivery.first_copy.has_ever_ended and self._is_between and log.renames(entity):
            with suppress(PageMissing):
                pages = list(self._places.cursor(delivery).pages(log, log.ends(entity)))
        return pages

    def _plans_at_once(self, delivery: Delivery) -> bool:
        """A record that is read later could have left its key, and its row would be deleted before it is moved."""
        is_sent_again = delivery.dues.cursor is None and delivery.first_copy.has_ever_ended
        return delivery.plans_at_once or (self._is_mirror and is_sent_again)

    def pieces(self, dues: Dues) -> Iterator[Piece]:
        """The first piece has all records of the windows and of the moves, and as many others as fit."""
        if not self._is_mirror:
            return super().pieces(dues)
        whole = {each for each, due in dues.items() if due.share or each.flow.name in (self._logged_moves or ())}
        rest = {each: Due(keys=[] if each in whole else due.keys, forced=due.forced) for each, due in dues.items()}
        pieces = pieces_of(self._rows, rest)
        if keys := {each.flow.name: due.keys for each, due in dues.items() if each in whole and due.keys}:
            pieces = pieces or [Piece()]
            pieces[0].keys |= keys
        return iter(pieces)

    def batch(self, dues: Dues, attempts: Attempts) -> Batch:
        moves, self._logged_moves = self._logged_moves, None
        is_first = moves is not None  # of the turn.  The later ones have only requests and repeats
        further = partial(self._further_parts, dues) if is_first and self.finder.has_further_parts else None
        needs_cascades = is_first and not (moves or further) and _has_own_deletions(dues)
        if needs_cascades or not self._is_mirror:
            return super().batch(dues, attempts)
        tables = self._read_tables()
        locking = Locking(self._pipeline, self._worker, tables)
        return MirrorTransaction(Changes(dues, moves or {}), further, attempts, tables, locking)

    def _further_parts(self, first: Dues) -> Iterator[Changes]:
        return (Changes(dues, self._moves_of(dues, ())) for dues in self.finder.further_parts(first))

    def advance(self, dues: Dues) -> None:
        super().advance(dues)
        self._logged_moves = None
        self.finder.end_turn()
        for each in self._placed:
            with self._pipeline.lock:
                drop_places(self._pipeline.state, each.route.places)


def _has_own_deletions(dues: Dues) -> bool:
    """Return whether the hub itself has deleted a record, as in an erasure.  The source has no cascade for that."""
    pages = (page for due in dues.values() if due.share and due.share.removed for page in due.share.pages)
    return any(each.kind == "erase" or each.system in (STORE, UNDO) for page in pages for each in page.changes())
