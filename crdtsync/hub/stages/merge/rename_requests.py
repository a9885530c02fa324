"""Renames the records whose keys the sites have changed; see `store/logs/site_renames.py`."""

from __future__ import annotations

from collections.abc import Mapping, Set

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.mapping.pages import Arrival, Origin
from crdtsync.hub.records.key_requests import decode_request, open_request
from crdtsync.hub.records.merged import WHOLE_RECORD, is_parking_key, parking_key
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.merge.renaming import Renamer
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import dead_letters
from crdtsync.hub.store.logs.site_renames import RECEIPTS, REQUESTS, Receipt, Request, position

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
        """Take the receipts and requests, but for those of systems inside a transaction.  Returns whether any wait."""
        must_wait, answered, self.has_more = self._take_receipts(work, unfinished), 0, False
        for row in work.state.bucket.items(REQUESTS):
            request = decode_request(row.value)
            if (route := self._readers.get(request.link)) is None:
                continue
            if route.flow.system in unfinished or not work.entity(route.flow.entity).layout.answers_requests:
                must_wait = True
            elif open_request(work, request.link, request.key) == request:
                answered += _Answer(work, route, self._by_entity[route.flow.entity]).give(request)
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
                    record.touch(None)
                    record.merged_changed = True  # it has lost a stand-in
                work.late[row.key] = None
            work.flush()
        return must_wait


class _Answer:
    """Answers one request, and before it those of the records that are in its way."""

    def __init__(self, work: Work, route: Route, routes: list[Route]) -> None:
        self._work, self._route, self._routes, self._entity = work, route, routes, route.flow.entity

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
                renamer.move(work, record, request.to, _arrival(request), request.id)
            self._commit()
        return len(chain)

    def _chain(self, first: Request) -> list[Request]:
        """Return the requests of which each needs the key of the next, or none while the site has notices for them."""
        chain: dict[str, Request] = {}
        request: Request | None = first
        while request is not None and request.key not in chain:
            records = self._work.records(self._entity, [request.key, request.to])
            is_gone = is_parking_key(request.key) and records[0].merged.moved is None
            if is_gone or any(first.link in record.merged.stand_ins for record in records):
                return []
            chain[request.key] = request
            request = open_request(self._work, first.link, request.to)
        return list(chain.values())

    def _obstacle(self, request: Request) -> str:
        merged = self._work.record(self._entity, request.key).merged
        if not self._work.entity(self._entity).layout.shares_renames:
            return "not all sites can follow a change of key in this table"
        if merged.open_conflict(WHOLE_RECORD):
            return "two sites have different rows under the old key"
        return "" if merged.exists or is_parking_key(request.key) else "another site has deleted the record"

    def _report(self, request: Request, obstacle: str) -> None:
        reason = (
            f"{self._route.flow.system} has changed the key {request.key!r} to {request.to!r}, but {obstacle}. "
            "The hub takes that change back. Remove the cause, make the change again, and drop this letter."
        )
        letter = dead_letters.report(self._work.clock.time(), self._route.flow, request.key, reason)
        self._work.late[state.DEAD_LETTERS + letter["id"]] = letter

    def _commit(self) -> None:
        self._work.remote_systems.add(self._route.flow.system)
        self._work.flush(atomic=True)


def _arrival(request: Request) -> Arrival:
    event = Event("", {}, transaction=request.transaction)
    return Arrival(event, Origin("inbox", request.time), request.time, request.version, request.correlation)
