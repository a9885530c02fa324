"""What a flow that delivers every change stores: its cursor, and a dead letter for each change that it could not send.

A later change of the record removes no such letter.  Changes that the log has lost get one letter for all, which stays
until a person drops it.
"""

from __future__ import annotations

import logging
from datetime import UTC, datetime
from typing import Any, NamedTuple

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.stages.outbound.changes.reader import Step
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import change_starts, cursors, dead_letters, queues
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.logs.change_starts import Start
from crdtsync.hub.store.logs.cursors import Cursor, Position
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

KEEP_MORE = "To keep more, raise `changes` or `changes_bytes_max` in [hub.retention]."
KEYS_PER_REQUEST = 1000


class Refusal(NamedTuple):
    step: Step
    reason: str
    attempts: int
    payload: dict[str, Any] | None


class Progress:
    def __init__(self, store: State, change_log: ChangeLog, route: Route) -> None:
        """Places the cursor of a flow that is new, or has a new `since`."""
        self._store, self._log, self._flow = store, change_log, route.flow
        self._begins_with_snapshots = route.keeps_versions and route.flow.backfill
        # The start is stored already, unless a hub with another version of the file has removed it.
        self.start = change_starts.note(self._store, self._flow, route.fingerprint, store.clock.time())
        cursor = cursors.load(self._store, self._flow.name, route.fingerprint) if self.start.has_cursor else None
        self.cursor = cursor or Cursor(self._flow.entity, route.fingerprint, {}, 0)
        if cursor is None:
            self._begin(self.start)

    def _begin(self, start: Start) -> None:
        entity, reach = self._flow.entity, self._log.start(self._flow.entity)
        ends = self._log.ends(entity)
        for segment, end in ends.items():
            first = self._log.first_since(entity, segment, max(start.time, reach))
            self.cursor.positions[segment] = Position(end.count, end.count) if first is None else Position(first, first)
        rows: dict[str, Any] = {change_starts.STARTS + self._flow.name: replace(start, has_cursor=True)}
        if (reach := self._log.start(entity)) > start.time:
            rows |= self._loss(
                f"The flow was to start at {_instant(start.time)}, but the change log reaches back only to "
                f"{_instant(reach)}. It has started there. {KEEP_MORE}"
            )
        elif start.since and start.time < (oldest := self._oldest_commit()):
            text = "%s starts with the first change that the hub has logged, at %s. There is none back to `since`."
            log.warning(text, self._flow.name, _instant(oldest))
        if self._begins_with_snapshots:
            self._request_snapshots()
        self._write(rows)

    def _request_snapshots(self) -> None:
        """Request snapshots of the existing records.  They are stored before the cursor, so a kill loses none."""
        prefix, queue = state.merged_prefix(self._flow.entity), queues.outbox(self._flow.name)
        for keys in chunks((key[len(prefix) :] for key in self._store.bucket.keys(prefix)), KEYS_PER_REQUEST):
            queues.put(self._store, queue, {"keys": keys}, len(keys))

    def _oldest_commit(self) -> float:
        oldest = next(self._log.entries(self._flow.entity), None)
        return 0 if oldest is None or self._log.start(self._flow.entity) else oldest.committed

    def skip_lost(self) -> None:
        """Move on to the oldest changes that the log still has."""
        entity, lost = self._flow.entity, 0
        for segment, end in self._log.ends(entity).items():
            first, position = self._log.first_since(entity, segment), self.cursor.position(segment)
            first = end.count if first is None else first
            if first > position.next:
                lost += first - position.next
                self.cursor.positions[segment] = Position(first, first)
        if not lost:
            raise Unavailable("A page of the change log is missing. To go on after it, give the flow a new `since`.")
        until = _instant(self._log.start(entity))
        text = f"The flow fell behind the change log, which lost {lost:,} of its changes, up to {until}. {KEEP_MORE}"
        self._write(self._loss(text))

    def _loss(self, reason: str) -> dict[str, Any]:
        flow, clock = self._flow, self._store.clock
        letter = dead_letters.delivery(clock.time(), flow, f"\0{clock.unique_id()}", reason=reason, lost=True)
        log.warning("%s: %s", flow.name, reason)
        return {state.DEAD_LETTERS + letter["id"]: letter}

    def advance(self, positions: dict[str, Position]) -> None:
        """All changes up to these positions are sent, or dead letters."""
        if positions:
            self.cursor.positions.update(positions)
            self._write({})

    def forget_removed_segments(self) -> None:
        ends = self._log.ends(self._flow.entity)
        self.cursor.positions = {name: position for name, position in self.cursor.positions.items() if name in ends}

    def add_letter(self, refusal: Refusal) -> None:
        flow, step = self._flow, refusal.step
        # `forget` looks for the letter of an erasure by the record's key.
        about = step.key if step.kind == "erase" else f"\0{step.id}"
        letter = dead_letters.delivery(self._store.clock.time(), flow, about, key=step.key, attempts=refusal.attempts)
        id = letter["id"]
        log.warning("%s: a change of %s:%s is dead letter %s: %s", flow.name, flow.entity, step.key, id, refusal.reason)
        letter |= {"reason": refusal.reason, "correlation": step.correlation, "payload": refusal.payload}
        self._store.rows.put(state.DEAD_LETTERS + id, letter | {"change": codec.pack(step)})

    def _write(self, rows: dict[str, Any]) -> None:
        self.cursor.committed = self._store.clock.time()
        with self._store.bucket.batch():
            for key, row in (rows | {state.CURSORS + self._flow.name: self.cursor}).items():
                self._store.rows.put(key, row)


def _instant(seconds: float) -> str:
    return f"{datetime.fromtimestamp(max(seconds, 0), UTC):%Y-%m-%d %H:%M:%S} UTC"
