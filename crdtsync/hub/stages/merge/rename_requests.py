"""Renames the records whose new keys had to wait for the office or for a held row; see `logs/site_renames.py`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.mapping.pages import Arrival, Origin
from crdtsync.hub.records.key_requests import decode_request, follow_notice, is_provisional, open_request
from crdtsync.hub.records.merged import WHOLE_RECORD, is_parking_key, parking_key
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.held_rows import is_listed
from crdtsync.hub.stages.merge.rename_notices import move_own_link
from crdtsync.hub.stages.merge.renaming import Renamer, dated_after
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import dead_letters
from crdtsync.hub.store.logs.site_renames import RECEIPTS, REQUESTS, Notice, Receipt, Request, position

ANSWERS_AT_ONCE = 500  # since replication is held meanwhile

_decode_receipt = codec.decoder(Receipt)


class RenameRequests:
    """Runs on the node that merges, while no further rows arrive."""

    def __init__(self, routes: Mapping[str, Route]) -> None:
        self._by_entity = grouped(routes.values(), lambda route: route.flow.entity)
        readers = (each for each in routes.values() if each.flow.inbound and not each.flow.movements)
        self._readers = {route.link_prefix: route for route in readers}
        self.has_more = False  # the last call has left requests that can be answered at once

    def take(self, work: Work, unfinished: Set[str]) -> bool:
        """Take the receipts and requests, but for those of systems inside a transaction.  Returns whether any wait.

        Those that wait for a held row do not count, since its release takes them.
        """
        must_wait = self._take_receipts(work, unfinished)
        requests = (decode_request(row.value) for row in work.state.bucket.items(REQUESTS))
        return self._answer(work, requests, unfinished) or must_wait

    def take_around(self, work: Work, entity: str, keys: list[str], unfinished: Set[str]) -> None:
        """Take the requests that leave or want these keys."""
        for route in (each for each in self._readers.values() if each.flow.entity == entity):
            if (places := Places(work, route)).any:
                records = [record for key in keys for record in (key, *places.get(key).records)]
                requests = (open_request(work, route.link_prefix, record) for record in records)
                self._answer(work, (each for each in requests if each is not None), unfinished)

    def _answer(self, work: Work, requests: Iterable[Request], unfinished: Set[str]) -> bool:
        must_wait, answered, self.has_more = False, 0, False
        blocked: set[str] = set()
        for request in requests:
            if (route := self._readers.get(request.link)) is None:
                continue
            if route.flow.system in unfinished or not work.entity(route.flow.entity).layout.answers_requests:
                must_wait = True
            elif open_request(work, request.link, request.key) == request:
                answer = _Answer(work, route, self._by_entity[route.flow.entity], blocked)
                answered += answer.create(request) if is_provisional(request.key) else answer.give(request)
                must_wait |= answer.awaits_key
            if answered >= ANSWERS_AT_ONCE:
                self.has_more = True
                return True
        return must_wait

    def _take_receipts(self, work: Work, unfinished: Set[str]) -> bool:
        must_wait = False
        for rows in chunks(work.state.bucket.items(RECEIPTS)):
            for row in rows:
                receipt = _decode_receipt(row.value)
                if receipt.system in unfinished or receipt.number > position(work.state, receipt.system):
                    must_wait = True
                    continue
                for record in work.records(receipt.entity, receipt.keys) if receipt.entity in self._by_entity else ():
                    if is_provisional(record.key):
                        record.rows[state.merged_prefix(record.entity) + record.key] = None
                    else:
                        record.touch(None)
                        record.merged_changed = True  # it has lost a stand-in
                work.late[row.key] = None
            work.flush()
        return must_wait


class _Answer:
    """Answers one request, and before it those of the records that are in its way."""

    def __init__(self, work: Work, route: Route, routes: list[Route], blocked: set[str]) -> None:
        """`blocked` collects the ids of the requests that wait for a held row, so that a chain is walked once."""
        self._work, self._route, self._routes, self._entity = work, route, routes, route.flow.entity
        self._blocked = blocked
        self.awaits_key = False  # the request of a new row stays open until another record has left its key

    def create(self, request: Request) -> int:
        """Create the record of a row that has a provisional key.  Returns how many requests it has answered."""
        work, prefix = self._work, request.link
        if prefix in work.record(self._entity, request.key).merged.stand_ins:
            return 0
        earlier = open_request(work, prefix, request.to)
        answered = 0 if earlier is None else self.give(earlier)
        if is_listed(work, self._entity, request.to) or (earlier is not None and earlier.id in self._blocked):
            return answered
        work.record(self._entity, request.to).touch(None)
        work.flush()
        provisional, target = work.records(self._entity, [request.key, request.to])
        if target.merged.exists:
            self.awaits_key = True
            return answered
        notice = Notice(request.key, request.to, request.time, prefix, request.id, target.merged.deleted_at, prefix)
        if prefix in work.entity(self._entity).layout.elsewhere:
            link = dated_after(work.link(provisional, prefix), notice.free_since)
            Renamer(self._route, self._routes).notify(work, notice, provisional, target, link)
            provisional.merged_changed = target.merged_changed = True
        else:
            move_own_link(work, self._route, notice)
            follow_notice(work, prefix, notice)
        self._commit()
        work.record(self._entity, request.to).touch(None)
        self._commit()
        return answered + 1

    def give(self, first: Request) -> int:
        """Return how many requests it has answered."""
        if not (chain := self._chain(first)):
            return 0
        work, renamer = self._work, Renamer(self._route, self._routes)
        for record in work.records(self._entity, [*(each.key for each in chain), chain[-1].to]):
            record.touch(None)
        work.flush()
        if len(chain) > 1 and chain[-1].to == first.key and not any(map(self._obstacle, chain)):
            record = work.record(self._entity, first.key)
            chain[0] = replace(first, key=parking_key(first.key, record.merged.version))
            renamer.move(work, record, chain[0].key, _arrival(first))
            self._commit()
        for request in reversed(chain):
            record, holder = work.records(self._entity, [request.key, request.to])
            is_taken = holder.merged.exists or holder.merged.erased
            if obstacle := self._obstacle(request) or ("another record has that key" if is_taken else ""):
                if request.to != request.key and work.link(record, request.link).exists and not record.merged.erased:
                    self._report(request, obstacle)
                renamer.refuse(work, record, request.id)
            else:
                renamer.take_edit(work, record, request.to, _arrival(request), request.unseen, request.id)
                if is_parking_key(request.key):  # its edits could not be merged while it was parked
                    self._commit()
                    work.record(self._entity, request.to).touch(None)
            self._commit()
        return len(chain)

    def _chain(self, first: Request) -> list[Request]:
        """Return the requests of which each needs the key of the next, or none while they have to wait."""
        chain: dict[str, Request] = {}
        request: Request | None = first
        while request is not None and request.key not in chain:
            records = self._work.records(self._entity, [request.key, request.to])
            is_gone = is_parking_key(request.key) and records[0].merged.moved is None
            if is_gone or any(first.link in record.merged.stand_ins for record in records):
                return []
            chain[request.key] = request
            if request.id in self._blocked or any(is_listed(self._work, self._entity, each.key) for each in records):
                self._blocked.update(each.id for each in chain.values())
                return []
            request = open_request(self._work, first.link, request.to)
        return list(chain.values())

    def _obstacle(self, request: Request) -> str:
        merged, layout = self._work.record(self._entity, request.key).merged, self._work.entity(self._entity).layout
        if not layout.moves_records:
            return "not all sites can follow a change of key in this table"
        if merged.open_conflict(WHOLE_RECORD):
            return "two sites have different rows under the old key"
        deleter = "another site" if layout.branches else "another system or an answer"
        return "" if merged.exists or is_parking_key(request.key) else f"{deleter} has deleted the record"

    def _report(self, request: Request, obstacle: str) -> None:
        outcome = "The hub takes that change back" if self._route.moves_rows else "The record keeps its old key"
        reason = (
            f"{self._route.flow.system} has changed the key {request.key!r} to {request.to!r}, but {obstacle}. "
            f"{outcome}. Remove the cause, make the change again, and drop this letter."
        )
        letter = dead_letters.report(self._work.clock.time(), self._route.flow, request.key, reason)
        self._work.late[state.DEAD_LETTERS + letter["id"]] = letter

    def _commit(self) -> None:
        self._work.remote_systems.add(self._route.flow.system)
        self._work.flush(atomic=True)


def _arrival(request: Request) -> Arrival:
    event = Event("", {}, transaction=request.transaction)
    return Arrival(event, Origin("inbox", request.time), request.time, request.version, request.correlation)
