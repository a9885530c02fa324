"""The rules for `movements.receipts`: documents that people enter in a database, such as goods received.

| a receipt                                     | is                                                            |
|-----------------------------------------------|---------------------------------------------------------------|
| that is changed or deleted                    | corrected as of its entry, so a later count stays as it is    |
| that is deleted after `retention.movements`   | archived, which changes nothing                               |
| of a record that does not exist               | a dead letter, which is replayed once the record exists       |
| of a record without a level                   | a dead letter                                                 |
| from before its record's first level          | added to that level, which cannot have known of it            |
| that a first level found after a gap may have | a dead letter, whose replay adds it to that level             |
| that the first backfill finds                 | part of every count                                           |
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.commerce.stock.posted import Posted
from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.ledger_reads import LONG_AGO, found_at
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.lost_time import RESTORED
from crdtsync.hub.store.links.edit import EXISTS, TICK, Time
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis


class MayBeIncluded(Invalid):
    """Only a person can tell whether a record's level includes a receipt."""

    def __init__(self, record: Record) -> None:
        super().__init__(
            f"The hub has only found the level of {record.name} after a restore or a gap in a log, so it cannot "
            "tell whether that level includes this receipt. If it does, drop this letter, and otherwise replay it."
        )


class Receipts:
    """Handles the receipts of one flow of movements."""

    def __init__(self, route: Route, routes: Sequence[Route], field: str, fold_after: float) -> None:
        """`routes` are those of its entity, and `field` is its ledger.  `fold_after` is `retention.movements`."""
        readers = [each for each in routes if each.flow.inbound and not (each.flow.movements or each.flow.dry_run)]
        self._own = [each for each in readers if each.flow.system == route.flow.system]
        self._shops = {each.flow.system for each in readers if not each.flow.counts}
        self._system, self._field, self._fold_after = route.flow.system, field, fold_after

    def is_archived(self, work: Work, posted: Posted | None) -> bool:
        """Return whether the deletion of a receipt only tidies up its table."""
        times = [line.time for line in posted.lines if line.amount] if posted else []
        return bool(times) and max(times) < work.clock.time() - self._fold_after

    def time_for(self, work: Work, record: Record, entered: Time, *, is_confirmed: bool) -> Time:
        """Return the time with which a receipt is first booked on a record.  Raises Invalid.

        `is_confirmed`: a person has answered that the level lacks its goods.
        """
        if entered <= LONG_AGO:
            return entered
        # A row that is in the same page as its receipt has not been merged yet.
        links = [link for route in self._own if (link := work.link(record, route.link_prefix)).exists]
        if not (links or record.merged.exists):
            if held_rows.is_listed(work, record.entity, record.key):  # a restored hub has found it in another system
                raise MayBeIncluded(record)
            raise Invalid(
                f"The receipt is for {record.name}, which does not exist. Correct or delete the receipt, or add "
                "that record without these goods, and the hub books them.",
                waits_for="" if record.name in work.state.bucket else record.name,
            )
        if all(values.get(self._field) is None for values in (record.merged.values, *(link.known for link in links))):
            raise Invalid(
                f"The receipt is for {record.name}, which has no `{self._field}` to add to. Correct or delete the "
                "receipt, or enter a count that includes these goods and drop this letter."
            )
        first_levels = [link.edits[EXISTS].time for link in links if EXISTS in link.edits]
        count, is_doubtful = record.merged.winners.get(self._field), self._may_be_included(work, record, links, entered)
        if is_doubtful and not (is_confirmed and count):
            raise MayBeIncluded(record)
        if count is not None and (is_doubtful or self._has_first_level(record)):
            first_levels.append(count.time)
        return max([entered, *(time + 2 * TICK for time in first_levels)])

    def _has_first_level(self, record: Record) -> bool:
        """Return whether the record's count is a level that a system had when the hub first read it."""
        return record.merged.winners[self._field].system in self._shops or bool(found_at(record, [self._field]))

    def _may_be_included(self, work: Work, record: Record, links: list[Link], entered: Time) -> bool:
        """A row from a gap may have been counted since a receipt, and a restored hub may have booked one before."""
        count = record.merged.winners.get(self._field)
        levels = [(link, edit) for link in links if (edit := link.edits.get(self._field)) and edit.value is not None]
        for link, edit in levels if count is None or count.system == self._system else ():
            if edit.old is None and edit.time > entered and link.basis(self._field, edit.time) is Basis.FOUND:
                return True
        if entered > work.state.rows.get(RESTORED, 0):
            return False
        return not levels if count is None else count.time >= entered and self._has_first_level(record)
