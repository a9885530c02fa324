"""Moves a branch's links after the office has renamed their records; see `store/logs/site_renames.py`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.pages import Arrival, Origin
from crdtsync.hub.records.key_requests import (
    follow_notice,
    is_provisional,
    open_request,
    provisional_key,
    request_rename,
    withdraw_request,
)
from crdtsync.hub.records.merged import is_parking_key
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.records.unmerged import new_edits
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.merge.renaming import NO_LINK, Renamer, dated_after
from crdtsync.hub.store import state
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.links.edit import EXISTS, NEVER, Edit, Time, Version, just_after, time_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import dead_letters
from crdtsync.hub.store.logs.site_renames import (
    LAST_NOTICE,
    NOTICES,
    POSITIONS,
    RECEIPTS,
    KeyEdit,
    Notice,
    Receipt,
    numbered,
    position,
)
from crdtsync.hub.store.state import State

_decode = codec.decoder(Notice)


class RenameNotices:
    """Takes the notices for the systems of this node.  Use it under the pipeline's lock."""

    def __init__(self, store: State, routes: Mapping[str, Route]) -> None:
        linked = [each for each in routes.values() if each.flow.inbound and not each.flow.movements]
        linked += [each for each in routes.values() if each.two_way and each.flow.outbound]
        self._store, self._routes = store, {route.link_prefix: route for route in linked}

    def due(self, systems: Iterable[str]) -> Iterator[tuple[str, Notice]]:
        """Yield the notices with their systems.  Take each one before asking for the next."""
        store = self._store
        for system in systems:
            if not (last := store.rows.get(LAST_NOTICE + system)) or last <= position(store, system):
                continue
            for row in store.bucket.items(f"{NOTICES}{system}/"):
                notice = _decode(row.value)
                if notice.previous > position(store, system) or not self._has_records(notice):
                    break
                yield system, notice

    def _has_records(self, notice: Notice) -> bool:
        if (route := self._routes.get(notice.link)) is None:
            return True
        records = load_published(self._store, route.flow.entity, notice.versions)
        return all(each.version >= least for each, least in zip(records, notice.versions.values(), strict=True))

    def take(self, work: Work, system: str, notice: Notice) -> None:
        """The notice needs a unit of work of its own."""
        work.atomic = True
        if (route := self._routes.get(notice.link)) is not None:
            work.entity(route.flow.entity).takes_notices = True
            move_own_link(work, route, notice)
            keys = [*notice.versions, *filter(is_provisional, [notice.key])]
            receipt = Receipt(system, notice.number, route.flow.entity, keys)
            work.late[numbered(RECEIPTS, system, notice.number)] = receipt
        follow_notice(work, notice.link, notice)
        work.late[numbered(NOTICES, system, notice.number)] = None
        work.late[POSITIONS + system] = max(notice.number, position(self._store, system))


def move_own_link(work: Work, route: Route, notice: Notice) -> None:
    """Move a link that this node writes as the notice says."""
    prefix, renamer, record = notice.link, Renamer(route, [route]), work.record(route.flow.entity, notice.key)
    if notice.inherited is not None and work.link(record, prefix) == NO_LINK:
        record.links[prefix] = Link.unpack(notice.inherited)
    if not notice.to:
        renamer.discard_row(work, route, record)
    elif notice.to != notice.key:
        target, request = work.record(record.entity, notice.to), open_request(work, prefix, record.key)
        _spare_own_row(work, route, target, notice)
        arrival = _arrival(notice.time, request and request.version)
        has_left = request is not None and work.link(record, prefix).may_exist
        if is_provisional(record.key):
            record.links[prefix], has_left = _link_of_new_row(work, route, record, notice), True
            withdraw_request(work, prefix, target.key)  # it was about the key's former record
        renamer.move_link(work, prefix, record, target, arrival, notice.key_edit, is_source=has_left)
        if source := work.entity(record.entity).layout.links.get(notice.source):
            Places(work, route).note_vacated(record.key, target.key, source.system)
        renamer.move_letters(work, record.key, target)
        link = work.link(target, prefix)
        if target.merged.erased:
            target.links[prefix] = link.erased()
        elif is_provisional(record.key) or new_edits(link, (target.merged.taken or {}).get(route.flow.link, {})):
            corrections.await_merge(link, work.clock.unique_id())
    if is_parking_key(record.key) and notice.to != notice.key:
        record.dirty, record.rows[prefix + record.key] = {}, None


def _arrival(time: Time, version: Version) -> Arrival:
    return Arrival(Event("", {}), Origin("inbox", time), time, version, "")


def _link_of_new_row(work: Work, route: Route, provisional: Record, notice: Notice) -> Link:
    """Return the link for the record that the office has created.  It has a deletion if the row has gone meanwhile."""
    places = Places(work, route)
    if places.system_key(provisional.key) is not None:
        return dated_after(work.link(provisional, notice.link), notice.free_since)
    deletion = Edit(just_after(max(notice.time, just_after(notice.free_since))), False, True, NEVER)
    return Link(places.last_change or NO_LINK.version, {EXISTS: False}, {EXISTS: deletion})


def _spare_own_row(work: Work, route: Route, target: Record, notice: Notice) -> None:
    """A row that the branch has inserted under the new key meanwhile is not that of a deleted record."""
    link, location = work.link(target, notice.link), Places(work, route).system_key(target.key)
    if not link.exists or time_of(link.edits.get(EXISTS)) <= notice.free_since:
        return
    if notice.source == notice.link and location is not None:  # the branch has freed the key again since its request
        provisional, arrival = (
            work.record(target.entity, provisional_key(work)),
            _arrival(link.created_at, link.version),
        )
        edit = KeyEdit(route.flow.system, arrival.time)
        Renamer(route, [route]).move_link(work, notice.link, target, provisional, arrival, edit, is_source=True)
        withdraw_request(work, notice.link, target.key)
        request_rename(work, notice.link, provisional.key, location, arrival)
    else:
        Places(work, route).release(target.key)
        target.links[notice.link], target.dirty[notice.link] = Link(link.version), route.rules
        reason = (
            f"{route.flow.system} has inserted a row under the key {target.key!r}, which another site has given to "
            "another row. Give the inserted row another key, and drop this letter."
        )
        letter = dead_letters.report(work.clock.time(), route.flow, target.key, reason)
        work.late[state.DEAD_LETTERS + letter["id"]] = letter
