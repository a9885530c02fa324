"""Gives a mirror's rows their new keys, all at once, before they get their values.

The records' writes alone would make the synced columns right.  A move is for the columns that only the copy has, and
keeps a change of key from counting as a deletion.

A swap that is repeated would be undone.  So the copy stores up to which place in the change log it has moved its rows,
in the same transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import filterfalse

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.mapping.pages import Invalid, Item
from crdtsync.hub.records.claims import FOREIGN, Claims
from crdtsync.hub.records.merged import Published
from crdtsync.hub.records.row_moves import RowMoves, logged_rows, row_moves
from crdtsync.hub.recovery.restored_hub import is_before_recovery
from crdtsync.hub.stages.outbound.batches import Part
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.dues import Due
from crdtsync.hub.stages.outbound.items import item_for
from crdtsync.hub.stages.outbound.mirror.switching import mark_after, mirrored_since, placed_moves
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.store.logs.cursors import UnreadPage


def is_overtaken(part: Part) -> bool:
    """Return whether an attempt whose answer was lost has moved rows after this part.  Call it in the transaction."""
    connector, flow, share = part.delivery.worker.connector, part.delivery.flow, part.due.share
    if not (share and share.taken and part.delivery.route.moves_rows):
        return False
    connector.swap_note(flow, applied := connector.swap_note(flow, ""))
    return applied > mark_after(share.taken[-1])


class Moves:
    """Has the changes of keys in one flow's part of a transaction."""

    def __init__(self, delivery: Delivery, pages: Sequence[UnreadPage], *, takes_places: bool) -> None:
        """`pages` may be left out if they have no rename.  With `takes_places` the moves of `placed_moves` go first."""
        assert isinstance(delivery.planner, OneWay)
        self._delivery, self._planner, self._store = delivery, delivery.planner, delivery.worker.context.store
        self._since = mirrored_since(self._store, delivery.route.places)
        self._pages = [each for each in pages if mark_after(each) > self._since]
        self._placed, self.placed_keys = placed_moves(self._store, delivery.route) if takes_places else (RowMoves(), [])
        self._logged = self._after(self._since)

    def __bool__(self) -> bool:
        return bool(self._logged.keys or self._logged.arrivals or self.placed_keys)

    def _after(self, mark: str) -> RowMoves:
        """Return the moves after a mark.  A row that the flow has never written is the copy's own, and stays."""
        pages = (each for each in self._pages if mark_after(each) > mark)
        moves = row_moves(change for each in pages for change in each.page.changes()[each.start :])
        may_have = self._planner.may_have
        origins = {key: origin for key, origin in moves.origins.items() if may_have(origin)}
        return RowMoves(origins, set(filter(may_have, moves.gone)), moves.arrivals, moves.reused)

    def make_due(self, due: Due) -> None:
        """Call it before the records are planned."""
        keys = sorted({*self._logged.keys, *self.placed_keys})
        due.keys = list(dict.fromkeys([*due.keys, *keys]))
        due.forced = list(filterfalse(set(keys).__contains__, due.forced))  # a moved row is no drift
        due.created = {*due.created, *self._logged.arrivals}.difference(self.placed_keys)
        self._planner.doubt(keys)

    def write(self, part: Part) -> None:
        """Call it within the transaction, before the part's items are sent."""
        if not (self._logged.keys or self._placed.keys):
            return
        connector, flow = self._delivery.worker.connector, self._delivery.flow
        mark = mark_after(self._pages[-1]) if self._pages else self._since
        if (applied := connector.swap_note(flow, mark)) > mark:  # an attempt whose answer was lost has gone further
            connector.swap_note(flow, applied)
        if applied < self._since:  # no row has moved since the copy became a mirror
            self._move(self._placed, part)
        is_repeat = bool(self._pages) and applied >= mark_after(self._pages[0])
        self._move(self._after(applied) if is_repeat else self._logged, part)

    def _move(self, moves: RowMoves, part: Part) -> None:
        items = {item.write.key: item for item in part.items}
        self._delete(sorted(moves.gone | self._written_earlier(moves.reused)), items)
        moving = [self._item(key, origin) for key, origin in moves.origins.items()]
        moving = [item for item in moving if not item.error]
        results = dict(zip([item.write.key for item in moving], self._delivery.rewrite(moving), strict=True))
        refused = [key for key, result in results.items() if result.status in ("rejected", "retry")]
        self._delete([moves.origins[key] for key in refused], items)  # other rows may need those keys
        # A key that was free in the source is taken by a row of the copy's own.  The gate asks about that.
        if taken := [key for key in refused if key in moves.arrivals and results[key].curable]:
            Claims(self._store, self._delivery.flow).put(dict.fromkeys(taken, FOREIGN))
        moved = {key: moves.origins[key] for key, result in results.items() if result.status == "ok"}
        for key in moved.keys() & items.keys():
            items[key].write.only_new = items[key].write.is_new = False
            part.results.pop(key, None)
        for key in set(moved.values()).difference(moved).intersection(items):
            if items[key].write.deleted:  # the table may take the old key for the same as the new one
                part.results[key] = Result()

    def _written_earlier(self, keys: set[str]) -> set[str]:
        """Return the keys whose rows have values that the log shows for them.  Any other row may be the copy's own.

        A restored hub asks about all of them, since the row may be one that it has moved there and forgotten.
        """
        if not (keys := set(filter(self._planner.may_have, keys))):
            return set()
        mapper, writes = self._delivery.route.mapper, []
        changes = (change for each in self._pages for change in each.page.changes_of(keys, each.start))
        for change, values in logged_rows(changes):
            if is_before_recovery(self._store.rows, change.version / 1e6):
                continue
            selected = mapper.select(values)
            item = item_for(mapper, change.key, Published(change.version, values=values), selected, selected)
            if item is not None and not item.error:
                item.write.only_new = True  # so a time that the copy has stamped on the row is no difference
                writes.append(item.write)
        return self._delivery.already_written(writes)

    def _delete(self, keys: list[str], planned: dict[str, Item]) -> None:
        """Delete rows.  The gate dates each deletion by its version, so it borrows that of the key's planned write."""
        items = [self._item(key) for key in keys]
        for write in (item.write for item in items if item.write.key in planned):
            model = planned[write.key].write
            write.version, write.time, write.correlation = model.version, model.time, model.correlation
        for some in self._delivery.calls(items):
            self._delivery.send(some)

    def _item(self, key: str, origin: str = "") -> Item:
        """Return the move of a row from `origin`, or else the deletion of the row with the key."""
        key_data, write = self._delivery.route.mapper.key_data, Write(key, {}, {}, {}, deleted=not origin)
        with suppress(Invalid):
            write.key_data, write.previous = key_data(key), key_data(origin) if origin else None
            return Item(write, {})
        return Item(write, {}, error="The key does not fit the flow.")
