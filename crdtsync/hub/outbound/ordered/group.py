"""The flows of a database that are written together.  Each turn delivers what is due in all of them.

One-way flows take a window of the change log.  Two-way flows write differences from the present, so they take all that
is due at a moment at which no source is inside a transaction.  Requests are delivered with the same state as the rest.
"""

from __future__ import annotations

import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from crdtsync.hub.outbound.delivery import LINGER, Interrupted
from crdtsync.hub.outbound.ordered import first_copy
from crdtsync.hub.outbound.ordered.member import Due, Member
from crdtsync.hub.outbound.ordered.retries import Retries
from crdtsync.hub.outbound.ordered.rewinding import Rewinder
from crdtsync.hub.outbound.ordered.tables import Tables
from crdtsync.hub.outbound.ordered.transaction import Part, Transaction
from crdtsync.hub.outbound.ordered.window import CHANGES_MIN, RECORDS_MAX, Ends, Window
from crdtsync.hub.outbound.weights import fitting, weight
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.worker import Worker

OPEN_SECONDS = 30.0  # for which the rest of a source's transaction is awaited
BYTES_MAX = 64 << 20  # of the records in one transaction
CATALOGUE_SECONDS = 60.0  # after which the catalogue is read again
DOUBTED_SECONDS = 2.0  # the same after a refusal

Dues = dict[Member, Due]


class Piece(NamedTuple):
    """The keys that go into one transaction, by flow."""

    keys: dict[str, list[str]]
    forced: dict[str, list[str]]


class Group:
    def __init__(self, pipeline: Pipeline, worker: Worker, members: Sequence[Member], system: Sequence[Member]) -> None:
        """`worker` is the thread that runs it, and `system` has all flows into the database."""
        self._pipeline, self._worker, self._members, self._system = pipeline, worker, members, system
        self._tiers = {member.flow.tier for member in members}
        self.entities = {member.flow.entity for member in members}
        self._tables: Tables | None = None
        self._tables_read_at = self._next_batch = self._was_whole_at = 0.0
        self._open_since: dict[float, float] = {}  # by when a span began, since when it is known to be open
        self._retries = Retries()
        self.committed = threading.Event()  # set when a two-way flow may have something to do
        self.active: list[Member] = []  # those of the last turn

    def forget(self) -> None:
        """After a failure: all that is not committed."""
        for member in self.active:
            if not member.is_apart or len(self._members) == 1:
                member.close()
        self._next_batch = 0

    @property
    def is_resting(self) -> bool:
        """Whether a change would make no difference now."""
        return not self.active or time.monotonic() < self._next_batch

    @property
    def is_told_of_commits(self) -> bool:
        """Whether `committed` is set for all that its flows have to do."""
        layouts = self._pipeline.layouts
        return all(member.route.two_way and layouts[member.flow.entity].settles for member in self.active)

    def turn(self, candidates: Sequence[Member]) -> bool:
        """Deliver what is due in those of the flows that may write.  Returns whether more is waiting."""
        self.committed.clear()
        self._choose(candidates)
        if not self.active:
            return False
        is_time = time.monotonic() >= self._next_batch
        if "critical" not in self._tiers:
            self._worker.yield_to_critical()
        asked = time.time()
        dues, more = self._deliver_due(takes_changes=is_time)
        if advanced := {member: due.share for member, due in dues.items() if due.share and due.share.pages}:
            with self._pipeline.state.bucket.batch():
                for member, share in advanced.items():
                    member.advance(share.cursor)
        for member, due in dues.items():
            member.commit(due, asked)
        if not more:
            self._pipeline.behind.difference_update(member.flow.name for member in dues)
        self._retry(dues)
        for member in dues:
            if member.worker.failures:
                member.worker.succeeded()
        if is_time and not more and "batch" in self._tiers:
            self._next_batch = time.monotonic() + self._members[0].flow.every * all(due.is_all for due in dues.values())
        is_busy = more or self._retries.is_busy or any(member.is_busy for member in dues)
        if not is_busy and self._tiers == {"normal"} and any(due.keys for due in dues.values()):
            self._worker.sleep(LINGER)
        return is_busy

    # -- who takes part

    def _choose(self, candidates: Sequence[Member]) -> None:
        held = {member for member in candidates if not member.may_write()}
        self.active = [member for member in candidates if member not in held and not member.worker.paused]
        resting = set(candidates).difference(self.active)
        uncopied = [member for member in self._system if not member.first_copy.is_done]
        ready = {member.flow.name for member in uncopied if member.first_copy.is_read() and member not in resting}
        names = {member.flow.name for member in uncopied}
        for member in candidates:
            awaited = ""
            if member in uncopied and member not in resting:
                awaited = first_copy.awaited_by(member.flow.name, self._read_tables(), names, ready)
            member.note_waiting(member in held or bool(awaited), awaited)
            if awaited:
                self.active.remove(member)
            if awaited or member in resting:
                member.close()
            else:
                member.open(self.committed)

    def _read_tables(self) -> Tables:
        if self._tables is None:
            self._tables = Tables(
                self._pipeline.config, [member.flow for member in self._system], self._worker.connector
            )
            self._tables_read_at = time.monotonic()
        return self._tables

    # -- what is due

    def _deliver_due(self, *, takes_changes: bool) -> tuple[Dues, bool]:
        """(what was delivered, whether more changes are waiting)."""
        dues = {member: Due() for member in self.active}
        for member, due in dues.items():
            member.take_requests(due)
        first, tables = None, self._read_tables()
        with self._pipeline.lock:
            more = self._take_changes(dues, takes_changes=takes_changes)
            has_renames = any([member.notice_renames(due) for member, due in dues.items()])  # noqa: C419
            pieces = self._pieces(dues)
            if len(pieces) == 1 and not has_renames:
                first = self._begin(dues, pieces[0], tables)
        if first is None:
            for member, due in dues.items():
                member.move_rows(due)
            pieces = self._pieces(dues)
        if more and not self._worker.failures:
            critical = (member.flow for member in dues if member.flow.tier == "critical")
            self._pipeline.behind.update(flow.name for flow in critical if not flow.rate)
        for piece in pieces:
            self._deliver(dues, piece, first)
        return dues, more

    def _take_changes(self, dues: Dues, *, takes_changes: bool) -> bool:
        """Returns whether more are waiting."""
        ends, open_spans = self._log_ends({member.flow.entity for member in dues})
        cursors = {member.flow.name: member.cursor for member in dues if member.cursor is not None}
        window = Window(self._pipeline.change_log, cursors, ends, open_spans, None if takes_changes else 0)
        self._share_out(window, dues)
        while window.spans > 1 and len(self._pieces(dues)) > 1:
            window = Window(self._pipeline.change_log, cursors, ends, open_spans, max(window.changes // 4, 1))
            self._share_out(window, dues)
        if not takes_changes:
            return False
        more, room = window.is_full, RECORDS_MAX
        for member, due in dues.items():
            if member.cursor is not None and window.has_lost_its_place(member.flow.name):
                member.leave_log()
                due.share = due.rewinder = None
                due.keys, more = [], True
            elif member.cursor is None and not self._awaits_span(member, open_spans):
                member.take_rows(due, room if member.first_copy.is_done else min(room, CHANGES_MIN))
                room -= len(due.keys)
                more |= due.has_rows and not due.is_all
        if not open_spans:
            self._was_whole_at = time.monotonic()
        return more

    def _share_out(self, window: Window, dues: Dues) -> None:
        for member, due in dues.items():
            if (share := window.shares.get(member.flow.name)) is not None:
                due.share, due.rewinder = share, Rewinder(self._pipeline, share)
                due.keys, due.is_all = list(share.versions), not share.unread

    def _awaits_span(self, member: Member, open_spans: Mapping[str, float]) -> bool:
        """A two-way flow must also get its turn beside sources that are always inside some transaction."""
        if not (member.route.two_way and member.flow.entity in open_spans):
            return False
        return time.monotonic() < self._was_whole_at + OPEN_SECONDS

    def _log_ends(self, entities: set[str]) -> tuple[dict[str, Ends], dict[str, float]]:
        """(the ends of the change log, the open spans that are still awaited), both by entity and of one moment."""
        log = self._pipeline.change_log
        logged = {member.flow.entity for member in self.active if member.cursor is not None}
        while True:  # the lock does not hold back what other nodes write
            ends: dict[str, Ends] = {entity: log.ends(entity) for entity in logged}
            spans = self._pipeline.boundaries.open_spans(entities)
            if self._pipeline.standing.alone or all(log.ends(entity) == end for entity, end in ends.items()):
                break
        now = time.monotonic()
        self._was_whole_at = self._was_whole_at or now
        self._open_since = {began: self._open_since.get(began, now) for began in spans.values()}
        return ends, {entity: began for entity, began in spans.items() if now < self._open_since[began] + OPEN_SECONDS}

    def _pieces(self, dues: Dues) -> list[Piece]:
        """One piece, unless the records are too large or the flow has a rate."""
        pieces: list[Piece] = []
        size = 0
        for member, keys, is_forced in self._batches(dues):
            heft = weight(self._pipeline.state.rows, member.flow.entity, keys)
            if not pieces or member.flow.rate or size + heft > BYTES_MAX:
                pieces.append(Piece(defaultdict(list), defaultdict(list)))
                size = 0
            (pieces[-1].forced if is_forced else pieces[-1].keys)[member.flow.name] += keys
            size += heft
        return pieces

    def _batches(self, dues: Dues) -> Iterator[tuple[Member, list[str], bool]]:
        """(flow, keys, whether they are forced), parents first."""
        order = self._read_tables().order
        busy = [member for member, due in dues.items() if due.keys or due.forced]
        for member in sorted(busy, key=lambda each: order.index(each.flow.name)):
            for keys, is_forced in ((dues[member].forced, True), (dues[member].keys, False)):
                start = 0
                while start < len(keys):
                    size = fitting(self._pipeline.state.rows, member.flow.entity, keys[start : start + member.size])
                    yield member, keys[start : start + size], is_forced
                    start += size

    # -- delivering

    def _transaction(
        self, dues: Dues, tables: Tables, attempts: Mapping[str, Counter[str]] | None = None
    ) -> Transaction:
        counted = attempts or defaultdict(Counter)
        parts = [Part(member, due.rewinder, counted[member.flow.name]) for member, due in dues.items()]
        return Transaction(tables, parts)

    def _begin(self, dues: Dues, piece: Piece, tables: Tables) -> Transaction:
        """Read the records while the lock still holds them as they were when they were found due."""
        transaction = self._transaction(dues, tables)
        for member, due in dues.items():
            flow = member.flow.name
            if member.plans_at_once:
                transaction.add(flow, piece.forced.pop(flow, []), force=True)
                transaction.add(flow, piece.keys.pop(flow, []))
            elif due.rewinder is not None and flow in piece.keys:
                due.rewinder.load(piece.keys[flow])
        return transaction

    def _deliver(self, dues: Dues, piece: Piece, transaction: Transaction | None) -> None:
        """Return once each record is delivered or a dead letter."""
        if transaction is None:
            self._go_on()
            transaction = self._transaction(dues, self._read_tables())
        while True:
            for flow, keys in piece.forced.items():
                transaction.add(flow, keys, force=True)
            for flow, keys in piece.keys.items():
                transaction.add(flow, keys)
            transaction.write(lambda: self._worker.connector)
            again, delay = self._confirm(transaction)
            if not again:
                return
            self._pipeline.behind.difference_update(member.flow.name for member in dues)
            self._worker.sleep(delay)
            self._go_on()
            parts = transaction.parts
            forced = {flow: [key for key in keys if key in parts[flow].repeated] for flow, keys in again.items()}
            piece = Piece(again, forced)
            attempts = {flow: part.attempts for flow, part in parts.items()}
            transaction = self._transaction(dues, self._read_tables(), attempts)

    def _confirm(self, transaction: Transaction) -> tuple[dict[str, list[str]], float]:
        """(by flow, the keys to try again; seconds to wait before)."""
        again, delay = dict[str, list[str]](), 0.0
        for flow, part in transaction.parts.items():
            if part.items:
                results = [part.results[item.write.key] for item in part.items]
                keys, wait = part.member.confirm(part.items, results, part.attempts, part.repeated)
                again |= {flow: keys} if keys else {}
                delay = max(delay, wait)
                part.member.worker.succeeded()
        if transaction.has_written:
            self._retries.notice_write()
        if time.monotonic() > self._tables_read_at + (
            DOUBTED_SECONDS if transaction.has_refusals else CATALOGUE_SECONDS
        ):
            self._tables = None
        return again, delay

    def _retry(self, dues: Dues) -> None:
        """Try a batch of the dead letters that may be cured by now."""
        if not (waiting := self._retries.take(self.active)):
            return
        began, transaction = time.monotonic(), self._transaction(dues, self._read_tables())
        self._go_on()
        for member, keys in waiting.items():
            transaction.add(member.flow.name, keys, force=member.route.two_way, is_repeat=True)
        transaction.write(lambda: self._worker.connector)
        self._confirm(transaction)
        has_cured = False
        for member, keys in waiting.items():
            part = transaction.parts[member.flow.name]
            member.forget_letters([key for key in keys if key not in part.results])
            has_cured |= any(key not in part.results or part.results[key].status == "ok" for key in keys)
        self._retries.tried(time.monotonic() - began, has_cured=has_cured)

    def _go_on(self) -> None:
        if self._worker.stopping or any(member.worker.paused or not member.may_write() for member in self.active):
            raise Interrupted
