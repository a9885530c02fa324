"""The flows of a database that are written together.  Each turn delivers what is due in all of them."""

from __future__ import annotations

import logging
import threading
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from crdtsync.hub.commerce.orders.together import WholeDocuments
from crdtsync.hub.config.partitions import related_tables
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.outbound.delivery import LINGER, Interrupted
from crdtsync.hub.outbound.ordered.finder import Dues, Finder
from crdtsync.hub.outbound.ordered.member import Due, Member
from crdtsync.hub.outbound.ordered.pieces import Piece, pieces_of
from crdtsync.hub.outbound.ordered.retries import Retries
from crdtsync.hub.outbound.ordered.tables import Tables, first_copy_awaited_by
from crdtsync.hub.outbound.ordered.transaction import Part, Transaction
from crdtsync.hub.partitions.seat import JointConnector, Round, Seat
from crdtsync.hub.store import state
from crdtsync.hub.tasks.worker import WAKE, Worker

log = logging.getLogger("crdtsync.hub")

CATALOGUE_SECONDS = 60.0  # after which a write has the catalogue read again
DOUBTED_SECONDS = 2.0  # the same for a write that is refused


class Group:
    def __init__(self, pipeline: Pipeline, worker: Worker, members: Sequence[Member], system: Sequence[Member]) -> None:
        """`worker` is the thread that runs it, and `system` has all flows into the database."""
        self._pipeline, self._worker, self._system = pipeline, worker, system
        self._tiers, self._every = {member.flow.tier for member in members}, members[0].flow.every
        self._finder, self._retries = Finder(pipeline), Retries(pipeline.clock)
        self._documents = WholeDocuments(pipeline)
        self._tables: Tables | None = None
        self._tables_read_at = self._next_batch = 0.0
        self._opened: set[Member] = set()
        self._awaited: dict[Member, str] = {}  # the flow whose first copy each waits for
        self.entities = {member.flow.entity for member in members}
        self.committed = threading.Event()  # set when a two-way flow may have something to do
        self.active: list[Member] = []  # those of the last turn
        self.seat: Seat | None = None  # in a partition, while the main hub's rounds decide when it writes
        self._round: Round | None = None

    def forget(self) -> None:
        """Give up all that is not committed.  Call it before another thread takes over one of the flows."""
        while self._opened:
            self._opened.pop().close()
        self._next_batch = 0

    @property
    def is_resting(self) -> bool:
        """Whether a change would make no difference now."""
        return not self.active or self._pipeline.clock.monotonic() < self._next_batch

    @property
    def is_told_of_commits(self) -> bool:
        """Whether `committed` is set for all that its flows have to do."""
        layouts = self._pipeline.layouts
        return all(member.route.two_way and layouts[member.flow.entity].settles for member in self.active)

    def turn(self, candidates: Sequence[Member]) -> bool:
        """Deliver what is due in those of the flows that may write.  Returns whether to go on at once."""
        self.committed.clear()
        self._choose(candidates)
        if self.seat is not None:
            self._take_part(self.seat, candidates)
            return True
        if not self.active:
            return False
        if "critical" not in self._tiers:
            self._worker.block(self._worker.yield_to_critical())
        return self._deliver_from(self.active)

    def _take_part(self, seat: Seat, candidates: Sequence[Member]) -> None:
        """Wait for a round, and deliver in it those flows that all partitions may write."""
        round = self._round = seat.sit({member.flow.name: member in self.active for member in candidates}, WAKE)
        if round is None:
            return
        self._finder.takes_all = True
        try:
            if members := [member for member in self.active if member.flow.name in round.flows]:
                self._go_on()
                self._deliver_from(members)
            round.leave()
        finally:
            round.leave("fail")
            self._round = None

    def _deliver_from(self, members: Sequence[Member]) -> bool:
        asked, is_time = self._pipeline.clock.time(), not self.is_resting
        active = {member.flow.name: member for member in members}
        dues = {active[flow]: Due() for flow in self._read_tables().order if flow in active}
        more = self._deliver_due(dues, takes_changes=is_time)
        self._commit(dues, asked)
        if not more:
            self._pipeline.backpressure.note_idle(active)
        self._retry(dues)
        for member in dues:
            if member.worker.failures:
                member.worker.succeeded()
        if is_time and "batch" in self._tiers and all(due.is_all for due in dues.values()):
            self._next_batch = self._pipeline.clock.monotonic() + self._every
        is_busy = more or self._retries.is_busy or any(member.is_busy for member in dues)
        if not (is_busy or self.seat) and self._tiers == {"normal"} and any(due.keys for due in dues.values()):
            self._worker.sleep(LINGER)
        return is_busy

    # -- who takes part

    def _choose(self, candidates: Sequence[Member]) -> None:
        # One read, so that flows which are paused together do not part.
        pauses = self._pipeline.state.rows.packed(state.PAUSED, [member.flow.name for member in candidates])
        paused = {member for member, pause in zip(candidates, pauses, strict=True) if pause is not None}
        for member in candidates:
            if member not in paused:
                member.survey()
        held = self._held(candidates)
        resting = held | paused
        self.active = [member for member in candidates if member not in resting]
        held |= self._waiting_for_parents(resting)
        held |= self._waiting_for_their_documents(held - paused)
        self.active = [member for member in self.active if member not in held]
        for member in self._opened.difference(self.active):
            member.close()
        self._opened = set(self.active)
        for member in candidates:
            member.is_waiting = member in held
            member.was_left_out |= member in paused
        for member in self.active:
            member.open(self.committed)

    def _held(self, candidates: Sequence[Member]) -> set[Member]:
        """The flows that have to read first, and those whose rows would be refused without theirs."""
        held = {member for member in candidates if not member.may_write()}
        if not held or len(held) == len(candidates):
            return held
        held = {member for member in held if not member.may_write()}  # the reason may have ended between two of them
        briefly = [member.flow.name for member in held if member.first_copy.is_done and not member.worker.paused]
        relatives = self._read_tables().relatives(briefly) if briefly else set()
        return held | {member for member in candidates if member.flow.name in relatives}

    def _waiting_for_parents(self, resting: set[Member]) -> set[Member]:
        uncopied = {member.flow.name: member for member in self._system if not member.first_copy.is_done}
        ready = {flow for flow, member in uncopied.items() if member.first_copy.is_read() and member not in resting}
        before, self._awaited = self._awaited, {}
        for member in self.active if uncopied else ():
            flow = member.flow.name
            others = {name for name, other in uncopied.items() if not self._is_part_of(member, other)}
            if flow in uncopied and (awaited := first_copy_awaited_by(flow, self._read_tables(), others, ready)):
                self._awaited[member] = awaited
                if member not in before:
                    log.info("%s waits for the first copy of %s, whose table it refers to", flow, awaited)
        return set(self._awaited)

    def _is_part_of(self, member: Member, whole: Member) -> bool:
        """Whether its records are elements of the other's documents, so that their first copies go together."""
        return member.flow.entity in self._documents.parts_of(whole.flow.entity)

    def _waiting_for_their_documents(self, held: set[Member]) -> set[Member]:
        """An order's first copy waits with that of its lines, and the other way round."""
        uncopied = [member for member in self._system if not member.first_copy.is_done]
        wholes = {
            whole
            for whole in uncopied
            for part in held
            if whole is part or (self._is_part_of(part, whole) and not self._waits_on(part, whole))
        }
        parts = {part for part in uncopied if any(self._is_part_of(part, whole) for whole in wholes)}
        return (wholes | parts).intersection(self.active)

    def _waits_on(self, member: Member, other: Member) -> bool:
        """Whether the first copy that it waits for waits for the other's in turn."""
        return member in self._awaited and other.flow.name in self._read_tables()[self._awaited[member]].ancestors

    def _read_tables(self) -> Tables:
        if self._tables is None:
            if (file := self._pipeline.config.file) and (
                tie := next(related_tables(file, self._worker.connector), None)
            ):
                raise Unavailable(tie.message)
            flows = [member.flow for member in self._system]
            self._tables = Tables(self._pipeline.config, flows, self._worker.connector)
            self._tables_read_at = self._pipeline.clock.monotonic()
        return self._tables

    # -- delivering

    def _deliver_due(self, dues: Dues, *, takes_changes: bool) -> bool:
        """Returns whether more changes are waiting."""
        rows, more, first = self._pipeline.state.rows, False, None
        for member, due in dues.items():
            member.take_requests(due)
        with self._pipeline.lock:
            if takes_changes:
                more = self._finder.find(dues)
            else:
                self._finder.stay(dues)
            renaming = [member for member, due in dues.items() if member.notice_renames(due)]
            pieces = pieces_of(rows, dues)
            if len(pieces) == 1 and not renaming:
                first = self._begin(dues, pieces[0])
        if self._round is not None:
            self._round.planned()
        for member in renaming:
            member.move_rows(dues[member])
        if more and not self._worker.failures:
            critical = (member.flow for member in dues if member.flow.tier == "critical")
            self._pipeline.backpressure.note_behind(flow.name for flow in critical if not flow.rate)
        for piece in pieces_of(rows, dues) if renaming else pieces:
            self._deliver(dues, piece, first)
        if self._round is not None:
            self._round.leave()
        return more

    def _transaction(self, dues: Dues, attempts: Mapping[str, Counter[str]] | None = None) -> Transaction:
        counted = attempts or defaultdict(Counter)
        parts = [Part(each, due.rewinder, counted[each.flow.name], each.created(due)) for each, due in dues.items()]
        return Transaction(self._read_tables(), parts, self._system, self._documents)

    def _begin(self, dues: Dues, piece: Piece) -> Transaction:
        """Read the records while the lock still holds them as they were when they were found due."""
        transaction = self._transaction(dues)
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
            transaction = self._transaction(dues)
        while True:
            for flow, keys in piece.forced.items():
                transaction.add(flow, keys, force=True)
            for flow, keys in piece.keys.items():
                transaction.add(flow, keys)
            again, delay = self._write(transaction)
            if not again:
                return
            self._pipeline.backpressure.note_idle(member.flow.name for member in dues)
            self._worker.sleep(delay)
            self._go_on()
            parts = transaction.parts
            forced = {flow: [key for key in keys if key in parts[flow].repeated] for flow, keys in again.items()}
            piece = Piece(again, forced)
            transaction = self._transaction(dues, {flow: part.attempts for flow, part in parts.items()})

    def _write(self, transaction: Transaction) -> tuple[dict[str, list[str]], float]:
        """Write and confirm.  Returns the keys to try again by flow, and the seconds to wait before."""
        with self._joining_the_round(transaction):
            transaction.write(lambda: self._worker.connector)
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
        age_max = DOUBTED_SECONDS if transaction.has_refusals else CATALOGUE_SECONDS
        if self._pipeline.clock.monotonic() > self._tables_read_at + age_max:
            self._tables = None
        return again, delay

    @contextmanager
    def _joining_the_round(self, transaction: Transaction) -> Iterator[None]:
        """Only the first transaction of a turn can."""
        round = self._round
        if round is not None and any(part.items for part in transaction.parts.values()):
            self._worker.stand_in = JointConnector(self._worker.connector, round)
        try:
            yield
        finally:
            self._worker.stand_in = None
        if round is not None:
            round.leave()

    def _commit(self, dues: Dues, asked: float) -> None:
        if advanced := {member: due.share for member, due in dues.items() if due.share and due.share.pages}:
            with self._pipeline.state.bucket.batch():
                for member, share in advanced.items():
                    member.advance(share.cursor)
        for member, due in dues.items():
            member.commit(due, asked)

    def _retry(self, dues: Dues) -> None:
        """Try a batch of the dead letters that may be cured by now."""
        if not (waiting := self._retries.take(self.active)):
            return
        self._go_on()
        began, transaction, has_cured = self._pipeline.clock.monotonic(), self._transaction(dues), False
        for member, keys in waiting.items():
            transaction.add(member.flow.name, keys, force=member.route.two_way, is_repeat=True)
        self._write(transaction)
        for member, keys in waiting.items():
            results = transaction.parts[member.flow.name].results
            member.forget_letters([key for key in keys if key not in results])
            has_cured |= any(results[key].status == "ok" for key in keys if key in results)
        self._retries.tried(self._pipeline.clock.monotonic() - began, has_cured=has_cured)

    def _go_on(self) -> None:
        if self._worker.stopping or any(member.worker.paused or not member.may_write() for member in self.active):
            raise Interrupted
