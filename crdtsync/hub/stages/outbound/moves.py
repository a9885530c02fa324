"""Moves a system's rows to the new keys of their records; see `records/places.py`.

A row moves only to a key that is free, and no key takes part twice in one batch.  Each move is stored before it is sent
and confirmed before either key is used again.  A repeat therefore finds the old key empty, and changes nothing.
Shifted keys move one after another, and one row of a cycle waits under a spare key.

In a system that the hub reads, a move lasts until the system's events show it, since earlier ones have the old key.
For the same reason, the place of a row that the system has deleted lasts until the log is read to its end.

A deleted record's row is removed here, and not in a transaction of its flow, if it is out of place or if rows refer to
a value of it that another record needs.  If that can cascade, it waits for the flows of the rows below, which may have
got other parents; see `ordered/moving_parents.py`.
Those that are left then, and whose records go on, are spared; see `ordered/staying_rows.py`.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result, Unavailable, Write
from crdtsync.hub.kit.batching import chunks, within_size
from crdtsync.hub.kit.row_locks import RowLocks, lock_behind
from crdtsync.hub.mapping.pages import Invalid, Item
from crdtsync.hub.records.key_requests import is_provisional, open_request
from crdtsync.hub.records.merged import is_parking_key
from crdtsync.hub.records.places import Move, Place, Places, Refusal
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.records.unmerged import is_merged
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import waits
from crdtsync.hub.recovery.held_rows import is_listed
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.gate.gate import Gate
from crdtsync.hub.stages.inbound.rereads import fetch
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound import spare_keys
from crdtsync.hub.stages.outbound.carried_rows import CarriedRows, hand_over
from crdtsync.hub.stages.outbound.dues import RelatedFlows, RowRecipient
from crdtsync.hub.stages.outbound.giving_way import GivingWay, send_apart
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.replication import Replication
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.stages.outbound.writer import Writer
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.logs import dead_letters
from crdtsync.hub.tasks.steps import Steps

KEY_CHARACTERS_AT_ONCE = 60_000  # since several copies of each key go into one batch of the store
KEYS_AT_ONCE = 200  # whose places fit into one batch of the store
REVIEW_SECONDS = 5.0  # between looks at all places, which also repeat the moves that were refused
REST_MAX = 300.0
ECHO_SECONDS = 0.25  # for which a move's echo is awaited before other records are delivered
ECHO_POLL = 0.002
SILENCE_SECONDS = 30.0  # then a shop's move needs no webhook any more, and a parked record is a dead letter


class Mover:
    """Moves the rows of one flow.  Only the flow's loop uses it."""

    def __init__(
        self, pipeline: Pipeline, route: Route, planner: OneWay | TwoWay, worker: Worker, source: Source
    ) -> None:
        self._pipeline, self._route, self._flow, self._planner = pipeline, route, route.flow, planner
        self.failures, self._worker, self._source, self._clock = planner.failures, worker, source, worker.clock
        gate = Gate(pipeline, worker.context.witnesses, route)
        self._writer = Writer(route, gate, planner.failures, worker, source)
        self._replication = Replication(pipeline, route, worker)
        self._size = min(KEYS_AT_ONCE, route.flow.batch_size)
        self._agenda: dict[str, None] = {}  # the keys whose places to look at
        self._review: Iterator[str] | None = None
        self._next_review = 0.0
        self._unechoed: set[str] = set()  # the old keys of the moves that were answered
        self._emptied: dict[str, float] = {}  # by old key, since when the row is known to be deleted
        self._cascading: dict[str, float] = {}  # by old key, since when the row's removal waits for the flows below
        self._held_moves: dict[str, float] = {}  # by old key, since when the move waits for tables without a key
        self._attempts = Counter[str]()  # by old key
        self._parked_since: dict[str, float] = {}
        self._released: set[str] = set()  # the keys of carried rows whose deletion has waited long enough
        self._postponed: set[str] = set()  # of those whose deletion still waits
        self.is_blocked = False  # a record needs the key of one of these
        self.inherited: set[str] = set()  # the keys of new records that have got a carried row
        self.freed: dict[str, str] = {}  # the keys to deliver, each with its `Place.change`

    def notice(self, keys: list[str], *, force: bool = False) -> None:
        """Keys that were due while they had a place.  `force` repeats refused moves at once."""
        if force and keys:
            self._attempts.clear()
        self._agenda |= dict.fromkeys(keys)

    def review(self, places: Places) -> None:
        """Notice the next batch of all places, whether or not their keys are due.

        Call it while a turn takes its changes.  A later call would find renames that are newer than those, and their
        cascades would reach rows that have yet to get their earlier changes.
        """
        if not self._agenda and self._review is None and self._clock.monotonic() > self._next_review:
            self._review = places.all_keys()
        if not self._agenda and self._review is not None:
            self.notice(list(itertools.islice(self._review, self._size)))
            if not self._agenda:
                self._review, self._next_review = None, self._clock.monotonic() + REVIEW_SECONDS

    @property
    def has_postponed(self) -> bool:
        return bool(self._postponed)

    @property
    def awaits_echoes(self) -> bool:
        return bool(self._unechoed or self._emptied)

    @property
    def has_waiting_removals(self) -> bool:
        return bool(self._cascading)

    def note_carried(self, work: Work, key: str, to: str) -> None:
        """The database has moved a row along with its parent."""
        self.notice([key, to])
        self._released.discard(to)
        if isinstance(self._planner, OneWay):
            self._planner.moved(work, key, to)

    def release_deletions(self, below: Sequence[CarriedRows] = ()) -> None:
        """Let the carried rows of deleted records go, unless some `below` have to go first.

        They wait until all that was due is delivered, since other rows may refer to them until then.
        """
        if any(rows.mover.has_postponed for rows in below):
            return
        self.notice(list(self._postponed))
        self._released |= self._postponed
        self._postponed, self.is_blocked = set(), False

    def advance(self, below: Sequence[CarriedRows], related: RelatedFlows | None) -> Steps[bool]:
        """Make one batch of moves, which carry the rows `below`.  Returns whether there was anything to look at."""
        places = Places(Work(self._pipeline.state), self._route)
        if not places.any:
            self._agenda, self._review, self._unechoed, self._parked_since = {}, None, set(), {}
            self._released, self._postponed, self.inherited, self._emptied = set(), set(), set(), {}
            self._cascading, self._held_moves = {}, {}
            return False
        if related is not None and self._cascading:
            delivered = related.delivered_below(self._flow.name)
            self.notice([key for key, since in self._cascading.items() if since < delivered])
        if related is not None and self._held_moves:
            deleted_until = related.keyless_deleted_until(self._flow.name)
            self.notice([key for key, since in self._held_moves.items() if since < deleted_until])
        if not (keys := self._next_keys(places)):
            return False
        with self._pipeline.work() as work:
            work.atomic, walked = True, set[str]()
            items = {key: item for key in keys if (item := self._look_at(work, key, walked, related))}
        for deleted in (True, False):
            if batch := {key: item for key, item in items.items() if item.write.deleted == deleted}:
                self.notice(list(batch))  # to repeat them if a write fails, and to go on from the keys that it frees
                if batch := batch if related is None else (yield from self._make_way(batch, related)):
                    yield from self._send(batch, below)
        return True

    def divert(self, moves: Mapping[str, str], below: Sequence[CarriedRows]) -> Steps[None]:
        """Move rows to keys under which they wait for their parents' moves.  A key that is in use is left out."""
        for some in chunks(moves.items(), self._size):
            with self._pipeline.work() as work:
                work.atomic, places, batch = True, Places(work, self._route), {}
                for key, to in some:
                    has_row = places.records_at(to) == [to] and work.record(self._flow.entity, to).merged.exists
                    if not (has_row or places.get(key).move or places.get(to).is_taken):
                        batch[key] = self.item(work, key, to)
                        places.start_move(key, to)
            if batch:
                self.notice(list(batch))
                yield from self._send(batch, below)

    def take_removals(self, keys: list[str]) -> None:
        """Take over the deletions that the flow's transaction has refused, together with their dead letters."""
        for some in chunks(keys, KEYS_AT_ONCE):
            with self._pipeline.work() as work:
                work.atomic, places = True, Places(work, self._route)
                for key in (each for each in some if self._is_deleted(work, each) and not places.is_moving(each)):
                    places.doom(key)
                    self.notice([key])
                    self.failures.remove(work, key)
                    if isinstance(self._planner, TwoWay):
                        self._planner.forget_rows(work, [key])

    def note_due(self, keys: list[str]) -> None:
        """This turn delivers these keys, so it can remove those of their places that say nothing else."""
        places = Places(Work(self._pipeline.state), self._route)
        self.freed = {key: place.change for key in keys if not (place := places.get(key)).is_moving}

    def delivered(self, keys: Iterable[str]) -> None:
        """Remove the places of those delivered keys that are in `freed`."""
        for some in chunks(sorted(self.freed.keys() & keys), KEYS_AT_ONCE):
            with self._pipeline.work() as work:
                work.atomic = True
                for key in some:
                    Places(work, self._route).delivered(key, self.freed.pop(key))

    def end_moves(self, keys: list[str]) -> bool:
        """End the stored moves of a flow that has read its log.  Return False while one awaits its echo or a repeat."""
        before = Places(Work(self._pipeline.state), self._route)
        moves = {key: before.get(key).move for key in keys if before.get(key).move or before.get(key).awaits}
        answered = max((move.answered for move in moves.values() if move), default=0)
        if (answered and not self._source.has_read_until(answered)) or any(before.get(key).carried for key in keys):
            return False
        if any(move and (not self._route.two_way or self._awaits_gap(move)) for move in moves.values()):
            return False
        for some in chunks(moves.items(), KEYS_AT_ONCE):
            with self._pipeline.work() as work:
                work.atomic, places = True, Places(work, self._route)
                for key, move in some:
                    if move is not None and move.answered:
                        self._finish(work, key, move.to)
                    places.abandon_move(key)
                    places.drop_stale_reservation(key)
        self._agenda, self._unechoed = {}, set()
        return True

    def end_empty_places(self, keys: list[str]) -> None:
        """End the places of rows whose creation never arrived.  A two-way flow knows that once it has read its log."""
        for some in chunks(keys if self._route.two_way else (), KEYS_AT_ONCE):
            # Any unit of work wakes the flow's loop, which calls this in each turn while a row waits for the office.
            if self._never_created(Work(self._pipeline.state), some):
                with self._pipeline.work() as work:
                    work.atomic = True
                    for key in self._never_created(work, some):
                        Places(work, self._route).release(key)

    def _never_created(self, work: Work, keys: list[str]) -> list[str]:
        places = Places(work, self._route)
        records = work.records(self._flow.entity, [key for key in keys if places.get(key).location])
        links = ((each.key, work.link(each, self._route.link_prefix)) for each in records)
        return [key for key, link in links if link.has_unanswered_creation and not link.claims_row]

    def destination(self, work: Work, key: str) -> str | None:
        """Return the new key of the row under a key, "" if it is to be removed, and None if that is not settled."""
        place = Places(work, self._route).get(key)
        if self._is_undecided(work, place):
            return None
        if place.doomed:
            return None if place.records else ""
        if len(place.records) != 1 or place.claimed or self._has_lost_row(work, place):
            return None
        (record,) = place.records
        if is_provisional(record) or is_parking_key(record) or self._awaits_office(work, record):
            return None
        return "" if self._is_deleted(work, record) else record

    def _next_keys(self, places: Places) -> list[str]:
        moves = ((key, places.get(key).move) for key in self._unechoed)
        ended = [key for key, move in moves if move is None or self._will_have_no_echo(move)]
        self._unechoed.difference_update(ended)
        self.notice(ended)
        self.notice([key for key, since in self._emptied.items() if self._source.has_read_until(since)])
        keys = next(within_size(self._agenda, len, KEY_CHARACTERS_AT_ONCE, self._size), [])
        for key in keys:
            del self._agenda[key]
        return keys

    # -- plan

    def _look_at(self, work: Work, key: str, walked: set[str], related: RelatedFlows | None) -> Item | None:
        """The write for the system's row under a key, if that can move now."""
        places = Places(work, self._route)
        places.drop_stale_reservation(key)
        place, emptied_at = places.get(key), self._emptied.pop(key, None)
        waits_since = self._cascading.pop(key, self._clock.time())
        held_since = self._held_moves.pop(key, self._clock.time())
        if place.location and not place.is_taken:
            self.notice([place.location])
        if not place.is_moving and place.change:
            self.freed[key] = place.change
        if self._is_undecided(work, place) and not (place.move and place.move.answered):
            return None  # the next review comes back to it
        if place.move is not None:
            return self._repeat(work, key, place.move)
        if hand_over(work, self._route, key):
            self.notice([key, *place.records])
            self.inherited.add(key)
            return None
        if self._has_lost_row(work, place):
            self._end_empty_place(work, key, emptied_at or self._clock.time())
            return None
        if place.refusal is not None and self._clock.time() < place.refusal.time + self._rest(key):
            return None
        if len(place.records) == 1 and is_provisional(place.records[0]):
            self._wait_for_free_key(work, key, place.records[0])
            return None
        if not place.doomed and (len(place.records) != 1 or self._awaits_office(work, place.records[0])):
            return None
        record_key = "" if place.doomed else place.records[0]
        if is_parking_key(record_key):
            self._wait_for_parked(work, key, record_key)
            return None
        to = "" if place.doomed or self._is_deleted(work, record_key) else record_key
        if not to and place.carried and key not in self._released:
            self._postponed.add(key)
            self.is_blocked |= work.record(self._flow.entity, key).merged.exists
            return None
        if to and places.get(to).is_taken and not (to := self._way_round(work, key, walked)):
            return None
        if isinstance(self._planner, OneWay) and not self._planner.may_have(key):
            self._finish(work, key, to)
            return None
        item = self.item(work, key, to)
        if related is not None and to and related.keyless_deleted_until(self._flow.name) <= held_since:
            self._held_moves[key] = held_since
            return None
        if related is not None and to and related.holds_move(self._flow.name, item):
            return None
        if related and not (to or item.write.erase) and related.delivered_below(self._flow.name) <= waits_since:
            self._cascading[key] = waits_since
            return None
        places.start_move(key, to)
        return item

    def _is_undecided(self, work: Work, place: Place) -> bool:
        """Return whether the row is held after a gap, or may yet be, or a person decides whether its record exists."""
        entity = self._flow.entity
        return self._route.two_way and any(
            is_listed(work, entity, key) or work.record(entity, key).merged.open_conflict(EXISTS)
            for key in place.records
        )

    def _has_lost_row(self, work: Work, place: Place) -> bool:
        if not (self._route.two_way and self._route.exact) or len(place.records) != 1:
            return False
        return work.link(work.record(self._flow.entity, place.records[0]), self._route.link_prefix).has_lost_row

    def _end_empty_place(self, work: Work, key: str, since: float) -> None:
        """Wait for the log first, since the application may have inserted the row again."""
        if self._source.has_read_until(since):
            self._finish(work, key, "")
        else:
            self._emptied[key] = since

    def _awaits_office(self, work: Work, key: str) -> bool:
        """Return whether the application has changed the row's key, and the record has yet to follow."""
        return open_request(work, self._route.link_prefix, key) is not None

    def _rest(self, key: str) -> float:
        """Seconds after a refusal until the next attempt."""
        return min(REVIEW_SECONDS * self._attempts[key], REST_MAX)

    def _repeat(self, work: Work, key: str, move: Move) -> Item | None:
        if not move.answered:
            return self.item(work, key, move.to)
        if self._will_have_no_echo(move):
            self._finish(work, key, move.to)  # there was no row, or the event was lost
        else:
            self._unechoed.add(key)
        return None

    def _awaits_gap(self, move: Move) -> bool:
        """A move that has found no row lasts as long as a lost log may hide another change of that row's key."""
        readers = (flow for flow in self._pipeline.config.flows_on(self._flow.link) if flow.inbound)
        is_in_vain = move.answered and move.to and move.version is None
        return bool(is_in_vain and waits.reason_to_wait(self._pipeline.state, "end move", readers))

    def _will_have_no_echo(self, move: Move) -> bool:
        patience = SILENCE_SECONDS if self._route.rules.history else ECHO_SECONDS
        is_silent = 0 < move.answered < self._clock.time() - patience and self._source.has_read_until(move.answered)
        return is_silent and not self._awaits_gap(move)

    def _is_deleted(self, work: Work, key: str) -> bool:
        merged = work.record(self._flow.entity, key).merged
        is_gone = not merged.exists or (merged.withdrawn and not self._route.two_way)
        return merged.erased or (is_gone and self._flow.deletes)

    def _way_round(self, work: Work, start: str, walked: set[str]) -> str:
        """Follow the rows that are in each other's way.  Returns a spare key if they form a cycle."""
        places, key = Places(work, self._route), start
        if start in walked:
            return ""
        while key not in walked:
            walked.add(key)
            place = places.get(key)
            if place.move or len(place.records) != 1 or (key != start and place.refusal):
                return ""
            if not places.get(place.records[0]).is_taken or self._is_deleted(work, place.records[0]):
                walked.discard(key)
                self.notice([key])
                return ""
            key = place.records[0]
        if key != start:
            return ""
        wanted, composite = places.get(start).records[0], len(self._flow.key_paths) > 1
        spare = spare_keys.spare_key(start, wanted, self._attempts[start], self._clock.random, composite=composite)
        is_free = work.entity(self._flow.entity).row(spare) is None and not places.is_moving(spare)
        if is_free and len(spare.encode()) <= state.KEY_BYTES_MAX:
            return spare
        self._attempts[start] += 1  # all keys of this kind may be taken
        return ""

    def _wait_for_parked(self, work: Work, key: str, record_key: str) -> None:
        moved = work.record(self._flow.entity, record_key).merged.moved
        since = self._parked_since.setdefault(record_key, self._clock.monotonic())
        if moved is not None and self._clock.monotonic() > since + SILENCE_SECONDS:
            self._attempts[key] = 1
            reason = (
                f"A system has given the key {moved.key!r} to a second row, and the first has no new key yet. "
                "Give one of the two rows another key there, or delete it."
            )
            self._refuse(work, key, Item(Write(moved.key, {}, {}, {}), {}), reason)

    def _wait_for_free_key(self, work: Work, key: str, provisional: str) -> None:
        """Report a new row whose key stays with another record, although the office has all of this site's changes."""
        holder, now = work.record(self._flow.entity, key), self._clock.monotonic()
        is_taken = holder.merged.exists and not self._awaits_office(work, key)
        if not (is_taken and is_merged(holder.merged, self._flow.link, work.link(holder, self._route.link_prefix))):
            self._parked_since.pop(provisional, None)
        elif now > self._parked_since.setdefault(provisional, now) + SILENCE_SECONDS:
            self._attempts[key] = 1
            reason = (
                f"{self._flow.system} has a new row under the key {key!r}, which another row has at the other sites. "
                "Give one of the two rows another key, or delete it."
            )
            self._refuse(work, key, Item(Write(provisional, {}, {}, {}), {}), reason)

    def item(self, work: Work, key: str, to: str, *, present: str = "") -> Item:
        """The `Write.key` of a move is that of the row's record, which is not `to` on the way to a spare key.

        `present` is the row's key if an earlier write of the same transaction has moved it.
        """
        mapper, records = self._route.mapper, Places(work, self._route).records_at(key)
        record = work.record(self._flow.entity, records[0] if records else key)
        merged, id = record.merged, state.digest(self._flow.name, key, to, record.merged.version)
        write = Write(record.key if to else key, {}, {}, {}, not to, bool(records) and merged.erased and not to, id=id)
        write.version, write.time, write.correlation = merged.version, merged.time, merged.correlation
        if records and self._route.two_way:
            write.ref = work.link(record, self._route.link_prefix).ref
        try:
            old = mapper.key_data(Spellings(work, self._route).of(present or key))
            write.key_data, write.previous = (mapper.key_data(to), old) if to else (old, None)
        except Invalid as error:
            return Item(write, {}, error=str(error))
        return Item(write, {})

    # -- write

    def _make_way(self, batch: dict[str, Item], related: RelatedFlows) -> Steps[dict[str, Item]]:
        """Return the part of a batch that can be sent without harm to the rows below."""
        if not (kept := (yield from related.make_way(self._flow.name, batch))):
            return batch
        with self._pipeline.work() as work:
            work.atomic = True
            for key, outcome in kept.items():
                if not isinstance(outcome, RowRecipient):
                    self._confirm(work, key, batch[key], outcome)
                elif Places(work, self._route).get(key).move is not None:  # or the system has changed the row itself
                    self._give_row_to_recipient(work, key, outcome)
        return {key: item for key, item in batch.items() if key not in kept}

    def _give_row_to_recipient(self, work: Work, key: str, recipient: RowRecipient) -> None:
        """End a removal by giving the row to a record that has none.  Its next write replaces the row's values."""
        places = Places(work, self._route)
        former = places.records_at(key)
        self.notice([key, recipient.key, *former, *filter(None, [places.get(recipient.key).location])])
        places.finish_move(key, "")
        places.relocate(recipient.key, key)
        self._attempts.pop(key, None)
        self.inherited.add(recipient.key)
        if isinstance(self._planner, OneWay):
            self._planner.moved(work, key, key)
        else:
            self._planner.pass_row(work, former, recipient.key, recipient.row)

    def _send(self, batch: dict[str, Item], below: Sequence[CarriedRows]) -> Steps[None]:
        """`batch` is by the rows' present keys."""
        yield from self._writer.keep_rate(len(batch))
        places = Places(Work(self._pipeline.state), self._route)
        new_keys = {key: move.to for key in batch if (move := places.get(key).move) and move.to} if below else {}
        carried = [(rows, rows.expect(self._flow.entity, new_keys)) for rows in below]
        self._pipeline.state.node.sync()  # the moves, and the end of those that have freed their keys
        yield from self._replication.wait()
        self._read_unseen_edits([item.write for item in batch.values()])
        results = yield from self._write(list(batch.values()))  # if it fails, the moves stay stored and are repeated
        self._worker.succeeded()
        with self._pipeline.work() as work:
            work.atomic = True
            for (key, item), result in zip(batch.items(), results, strict=True):
                self._confirm(work, key, item, result)
        done = {key: result for key, result in zip(batch, results, strict=True) if result.status == "ok"}
        for rows, expected in carried:
            rows.confirm(expected, {key: to for key, to in new_keys.items() if key in done})
        if self._route.two_way and self._route.rules.history:  # such a system may never report the hub's own write
            moved = [result.event for key, result in done.items() if batch[key].write.previous and result.event]
            self._source.take_fetched(self._flow, moved)
        elif self._route.two_way:
            yield from self._await_echoes(list(done))
        if delay := max(result.retry_after or self._flow.backoff * (result.status == "retry") for result in results):
            yield delay

    def _read_unseen_edits(self, writes: list[Write]) -> None:
        """A shop dates a whole record by its last change, so an unread edit would get the time of the hub's move."""
        refs = [write.ref for write in writes if write.previous and write.ref] if self._route.rules.history else []
        if refs and self._worker.connector.can("fetch"):
            self._source.take_fetched(self._flow, fetch(self._worker.connector, self._flow, refs))

    def _write(self, items: list[Item]) -> Steps[list[Result]]:
        """Send the items once the application holds none of their rows.  Raises Unavailable."""
        writes = [item.write for item in items if not (item.error or self._flow.is_keyless)]
        rows = [Write(write.key, write.previous or write.key_data, {}, {}) for write in writes]
        wanted = [RowLocks(self._flow, rows, "delete")] if rows else []

        def lock() -> None:
            attempts.begin(self._worker.connector)
            attempts.lock(self._worker.connector, wanted)

        with closing(GivingWay(self._pipeline, self._worker)) as attempts:
            while True:
                try:
                    return send_apart(self._worker.connector, lock, self._writer.send, items)
                except Unavailable as error:
                    if (locked := lock_behind(error)) is None or self._worker.stopping or self._worker.paused:
                        raise
                yield attempts.give_way(locked, wanted, self._flow)

    def _await_echoes(self, keys: list[str]) -> Steps[None]:
        deadline = self._clock.monotonic() + ECHO_SECONDS
        while keys and self._clock.monotonic() < deadline and not self._worker.stopping:
            if Places(Work(self._pipeline.state), self._route).get(keys[-1]).move is None:
                keys.pop()
            else:
                yield ECHO_POLL

    # -- confirm

    def _confirm(self, work: Work, key: str, item: Item, result: Result) -> None:
        places = Places(work, self._route)
        move = places.get(key).move
        if move is None:  # its echo has come already, or the system has changed the row itself
            self.notice([item.write.key])
        elif result.status != "ok":
            self._failed(work, key, item, move, result)
        elif self._will_be_reported(work, key, move, result):
            event = result.event if move.to else None
            version = None if event is None else event.time if event.version is None else event.version
            places.put(key, replace(places.without_refusal(key), move=Move(move.to, self._clock.time(), version)))
            if event is not None:
                Spellings(work, self._route).learn_from(move.to, event)
            self.notice([move.to] if move.to else [])
        else:
            self._finish(work, key, move.to)

    def _will_be_reported(self, work: Work, key: str, move: Move, result: Result) -> bool:
        """Whether the system's events will show the move, or why there was no row to move."""
        if not self._route.two_way or (not move.to and self._route.rules.history):
            return False
        records = [work.record(self._flow.entity, each) for each in Places(work, self._route).records_at(key)]
        was_seen = any(work.link(record, self._route.link_prefix).known.get(EXISTS) for record in records)
        return not move.to or result.event is not None or was_seen

    def _finish(self, work: Work, key: str, to: str) -> None:
        places = Places(work, self._route)
        self.notice([key, *places.records_at(key)])
        places.finish_move(key, to)
        self._attempts.pop(key, None)
        if isinstance(self._planner, OneWay):
            self._planner.moved(work, key, to)

    def _failed(self, work: Work, key: str, item: Item, move: Move, result: Result) -> None:
        self._attempts[key] += 1
        if result.status != "rejected" and self._attempts[key] < self._flow.attempts:
            return
        Places(work, self._route).abandon_move(key)
        self.notice([move.to] if move.to else [])
        is_spare = move.to not in ("", item.write.key)
        if is_spare and self._attempts[key] < spare_keys.ATTEMPTS:
            return
        if not move.to:
            failure = f"The row {key!r} of a deleted record cannot be removed"
        elif is_spare:
            failure = f"The row {key!r} changes keys with others, and cannot wait under a spare key"
        else:
            failure = f"The row {key!r} cannot get its new key {move.to!r}"
        advice = "It is tried again, and until then the record is not updated there."
        self._refuse(work, key, item, f"{failure}: {result.reason} {advice}")

    def _refuse(self, work: Work, key: str, item: Item, reason: str) -> None:
        places, letter = Places(work, self._route), dead_letters.delivery_id(self._flow, item.write.key)
        place = places.get(key)
        is_known = place.refusal is not None and (place.refusal.letter, place.refusal.reason) == (letter, reason)
        if not is_known or work.get(state.DEAD_LETTERS + letter) is None:
            if place.refusal is not None and place.refusal.letter != letter:
                places.without_refusal(key)
            self.failures.note(work, item, Result("rejected", reason), self._attempts[key])
            self._pipeline.stats.count(self._flow.name, "out", "dead")
        places.put(key, replace(place, refusal=Refusal(letter, reason, self._clock.time())))
