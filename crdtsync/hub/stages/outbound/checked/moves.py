"""Moves all rows of a table that are out of place, in one transaction.

Each move is an update, so that a row keeps its own columns and its unread edits.  `numbered_moves.py` ends the moves.
"""

from __future__ import annotations

from itertools import filterfalse, islice

from crdtsync.hub.connector import BrokenReference, Result, Write
from crdtsync.hub.kit.batching import chunks, within_size
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound import spare_keys
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.moves import KEY_CHARACTERS_AT_ONCE, KEYS_AT_ONCE, Mover
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.ordered.transaction import DeadEnd
from crdtsync.hub.stages.outbound.ordered.window import RECORDS_MAX
from crdtsync.hub.stages.outbound.waves import in_the_way, in_waves


class Moves:
    """Has the moves of one flow in one turn."""

    def __init__(self, pipeline: Pipeline, delivery: Delivery, mover: Mover) -> None:
        self._pipeline, self._delivery, self._mover = pipeline, delivery, mover
        self._work = Work(pipeline.state)  # reads each record and place once, after the earlier moves have ended
        self.keys: list[str] = []  # all that have a place
        self.new_keys: dict[str, str] = {}  # by a row's present key.  Empty if the row is to be removed
        self.arriving: set[str] = set()  # of those with a place, the keys that may be written after the moves
        self._unwritten: set[str] = set()  # the keys under which a one-way flow has never written a row
        self.was_refused = False  # the database has refused one of them before
        self._waves: list[dict[str, Item]] = []  # by the rows' keys before each
        self._parked: set[str] = set()  # the first keys of the rows that wait under spare ones
        self._spare_kind = 0
        self.rows: list[Write] = []  # under their present keys, for their locks

    def find(self) -> bool:
        """Return False if a row has to wait for anything but another row's move.  Hold the pipeline's lock."""
        work, route = Work(self._pipeline.state), self._delivery.route
        keys = list(islice(Places(work, route).all_keys(), RECORDS_MAX + 1))
        if len(keys) > RECORDS_MAX or Spellings(work, route).any or not self._mover.end_moves(keys):
            return False
        self._mover.end_empty_places(keys)
        places = Places(self._work, route)
        for key in filter(lambda key: places.get(key).is_taken, keys):
            if (to := self._mover.destination(self._work, key)) is None:
                return False
            self.new_keys[key] = to
            self.was_refused |= places.get(key).refusal is not None
        records = load_published(self._pipeline.state, route.flow.entity, keys)
        self.arriving = {key for key, record in zip(keys, records, strict=True) if record.exists}
        self.arriving.update(filter(None, self.new_keys.values()))  # a two-way table keeps a withdrawn record
        self.keys = keys
        return True

    @property
    def hands_keys_over(self) -> bool:
        """Whether a key that a row leaves is that of a record, which gets another row there."""
        return bool(in_the_way(self.new_keys)) or not self.arriving.isdisjoint(self.new_keys)

    def plan(self) -> None:
        if isinstance(planner := self._delivery.planner, OneWay):
            self._unwritten = set(filterfalse(planner.may_have, self.new_keys))
            planner.doubt([each for move in self._of_rows().items() for each in move if each])
        self._plan_waves()
        first = {key: item.write for wave in self._waves[::-1] for key, item in wave.items() if not item.error}
        self.rows = [Write(key, write.previous or write.key_data, {}, {}) for key, write in first.items()]
        self._reserve_free_keys()

    def _of_rows(self) -> dict[str, str]:
        return {key: to for key, to in self.new_keys.items() if key not in self._unwritten}

    def _reserve_free_keys(self) -> None:
        """A rename must not give such a key to another row meanwhile.  `UnreadMoves` protects the other keys."""
        holders, new_keys = in_the_way(self.new_keys), self.new_keys
        entangled = {*holders, *holders.values()}
        keys = [key for key, to in new_keys.items() if not to or key not in entangled]
        for some in within_size(keys, lambda key: len(key) + len(new_keys[key]), KEY_CHARACTERS_AT_ONCE, KEYS_AT_ONCE):
            with self._pipeline.work() as work:
                work.atomic, places = True, Places(work, self._delivery.route)
                for key in some:
                    places.start_move(key, new_keys[key])

    def _plan_waves(self) -> None:
        self._waves = [
            {key: self._mover.item(self._work, key, to, present=present) for key, present, to in wave}
            for wave in in_waves(self._of_rows(), self._park)
        ]

    def _park(self, key: str) -> str:
        self._parked.add(key)
        composite, random = len(self._delivery.flow.key_paths) > 1, self._pipeline.clock.random
        return spare_keys.spare_key(key, self.new_keys[key], self._spare_kind, random, composite=composite)

    def write(self) -> None:
        """Raises BrokenReference unless all rows move, or DeadEnd if another attempt is worth a try."""
        for wave in self._waves:
            for keys in chunks(wave, self._delivery.size):
                self._pipeline.unread_moves.note_progress()
                items = [wave[key] for key in keys]
                for key, item, result in zip(keys, items, self._delivery.send(items), strict=True):
                    self._require_moved(key, item, result)

    def _require_moved(self, key: str, item: Item, result: Result) -> None:
        """A one-way flow may never have written the row."""
        if result.status == "ok" and (item.write.deleted or result.event or not self._delivery.route.two_way):
            return
        if result.status == "retry":
            raise DeadEnd
        if key in self._parked and self._spare_kind + 1 < spare_keys.ATTEMPTS:
            self._choose_other_spare_keys()
            raise DeadEnd
        raise BrokenReference(result.reason or f"The row {key!r} is missing.")

    def _choose_other_spare_keys(self) -> None:
        """The column may be too narrow for these."""
        self._spare_kind += 1
        with self._pipeline.lock:
            self._plan_waves()

    def note_ended(self) -> None:
        """The places have the moves of this turn, so a one-way flow need not deliver their records again."""
        if isinstance(planner := self._delivery.planner, OneWay):
            self._mover.note_due(self.keys)
            planner.forget([key for key in self._of_rows() if key not in self.arriving])
