"""Posts the lines of a document, such as an order, to ledgers.

The hub remembers what each document has posted.  So a later version revises its movements, a line that has vanished
counts as 0, and an earlier version that arrives late changes nothing.
"""

from __future__ import annotations

import logging
import math
import time
from typing import Any

from crdtsync.hub import expressions, state
from crdtsync.hub.commit.work import Arrival, Record, Work
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.expressions import MISSING
from crdtsync.hub.mapping.validation import Invalid
from crdtsync.hub.mapping.values import converter, to_datetime
from crdtsync.hub.spec import Field, Movements

log = logging.getLogger("crdtsync.hub")

LONG_AGO = 1.0  # the time of a document without one that was there before the hub: any count includes it
AMOUNT_MAX = 1 << 53
_integer = converter(Field(merge="ledger"))

# What a line has posted: [key, line id, amount, time, revision, amount before this revision].  A line that changes
# after a count starts a new revision, because the count has superseded its earlier movement.
Line = list[Any]


class MovementReader:
    def __init__(self, route: Route, spec: Movements, fold_after: float) -> None:
        self._route, self._spec, self._fold_after = route, spec, fold_after
        paths = (spec.document, spec.lines or "@", spec.id, spec.amount, spec.at or "`null`")
        self._document, self._lines, self._id, self._amount, self._at = map(expressions.getter, paths)

    def read(self, event: Event, when: float, *, empty: bool) -> tuple[str, float, dict[tuple[str, str], int]]:
        """(document id, time of its movements, {(key, line id): amount}).  Raises Invalid."""
        spec, amounts = self._spec, dict[tuple[str, str], int]()
        try:
            document, at = self._document(event.data), self._at(event.data)
            if document in (MISSING, None, ""):
                raise ValueError(f"`{spec.document}`, which identifies it, is missing")
            lines = [] if empty else self._lines(event.data)
            if not isinstance(lines := [lines] if isinstance(lines, dict) else lines, list):
                raise ValueError(f"`{spec.lines}` is not a list of lines")
            for number, line in enumerate(lines, 1):
                if not isinstance(line, dict):
                    raise ValueError(f"line {number} is not an object")
                key, id, amount = self._route.mapper.key(line), self._id(line), self._amount(line)
                if amount is MISSING or (amount := _integer(amount)) is None or abs(amount) > AMOUNT_MAX:
                    raise ValueError(f"line {number} has no usable `{spec.amount}`")
                if key is None and not spec.lines:
                    raise ValueError(f"its key `{self._route.flow.key}` is missing")
                if key is not None:  # a line without a product, such as a fee, moves no stock
                    place = (key, "" if id in (MISSING, None) else str(id))
                    amounts[place] = amounts.get(place, 0) + spec.sign * amount
            return str(document), when if at in (MISSING, None, "") else to_datetime(at).timestamp(), amounts
        except (ValueError, TypeError) as error:
            raise Invalid(f"The document's movements cannot be read: {error!s:.200}.") from None

    def apply(self, work: Work, event: Event, arrival: Arrival) -> tuple[str, list[str]]:
        """Post what has changed.  Returns the outcome and the names of the records concerned."""
        flow, when, version = self._route.flow, arrival.time, arrival.version
        if event.erase or (event.deleted and not flow.deletes):
            return "ignored", []
        filtered = not event.deleted and not self._route.mapper.matches(event.data)
        undated = arrival.baseline and arrival.filling and event.time is None
        try:
            document, at, amounts = self.read(event, LONG_AGO if undated else when, empty=event.deleted or filtered)
        except Invalid:
            if filtered:
                return "filtered", []
            raise
        row_key = state.DOCUMENTS + state.digest(flow.entity, flow.link, self._spec.field, document)
        row = work.get(row_key)
        if filtered and row is None:
            return "filtered", []
        if flow.dry_run:
            log.info("%s (dry run) would post %s", flow.name, amounts)
            return "dry_run", []
        if row is not None and (version, event.current) < (row[0], row[1]):
            return "unchanged", []
        lines: dict[tuple[str, str], Line] = {(line[0], line[1]): line for line in (row[3] if row else [])}
        changed = {
            place: n for place in {*lines, *amounts} if (n := amounts.get(place, 0)) != lines.get(place, [0] * 3)[2]
        }
        records = {key: work.record(flow.entity, key) for key, _ in changed}
        posts = []
        for (key, id), amount in changed.items():
            line = self._revised(
                work, records[key], lines.get((key, id)) or [key, id, 0, when if row else at, 0, 0], amount, when
            )
            lines[key, id] = line
            if records[key].merged.exists or not records[key].merged.version:  # not if it was deleted
                posts.append((records[key], state.digest(row_key, id, line[4])[:24], amount - line[5], line[3]))
        for record, id, amount, posted_at in posts:
            work.posts.setdefault(row_key, []).append((record.name, self._spec.field, id, amount, posted_at))
            record.touch(())
            record.caused_by(arrival)
        if row is None or changed or (version, event.current) != (row[0], row[1]):
            # Retention goes by the third item.  Without `at`, only this row shows that a document is an old one.
            changed_at = time.time() if self._spec.at else math.inf
            work.late[row_key] = [version, event.current, changed_at, list(lines.values())]
        return "applied" if changed else "unchanged", [record.name for record in records.values()]

    def _revised(self, work: Work, record: Record, line: Line, amount: int, when: float) -> Line:
        key, id, posted, at, revision, before = line
        folded = at < time.time() - self._fold_after
        if posted or revision or folded:
            counted = work.state.bucket.map(record.name).ledger(self._spec.field).counted_at
            counted_at = counted.timestamp() if counted else 0
            if (posted or revision) and at <= counted_at < when:
                return [key, id, amount, when, revision + 1, posted]
            last_count = record.merged.winners.get(self._spec.field, ["", 0])[1]
            if folded and max(last_count, LONG_AGO) < at <= counted_at:
                raise Invalid(
                    f"The movement of {record.name} is older than retention.movements, so it may have been counted "
                    "already. Check the stock, correct it with a count, and drop this dead letter."
                )
        return [key, id, amount, at, revision, before]
