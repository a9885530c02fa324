"""Gives a site its records, the office's links to them, and a change log of only those.

A record that leaves the subset stays in the site's bucket until the site has removed its row:

1. The site gets a `Leaving`, and a view of the record that has only values which the site has had; see `views.py`.
   The view is renewed only if the site needs that to see that its own last edits are merged.
2. The site removes the row from its database, and releases the record; see `releases.py`.
3. The record, its links and its values in the log leave the site's bucket.  The office keeps the site's link, which has
   that site's share of each counter, and gives it back if the record returns.

A site gets a view of a deleted record too, which has no values.  It stays, unless it has left the subset before, or
with a change of its key.

A restored office may find a record at a site only by its grant.  Its own records are too old to say whose that is, so
the site keeps a view of it until the recovery has decided them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from crdtsync.hub.kit import codec
from crdtsync.hub.records.duplicates import forward_key
from crdtsync.hub.records.merged import Published
from crdtsync.hub.records.stored import load_link, read_creator, read_link, read_merged, read_published, renamed_to
from crdtsync.hub.records.unmerged import is_merged
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.restored_hub import why_removals_wait
from crdtsync.hub.relay import views
from crdtsync.hub.relay.audiences import Audiences
from crdtsync.hub.relay.copy import Row, SiteCopy, Writes
from crdtsync.hub.relay.grants import Grant
from crdtsync.hub.relay.links import Links, is_live, link_in
from crdtsync.hub.rules.ids.equal_ids import drawn_prefix
from crdtsync.hub.rules.subsets.graph import Name, Sites
from crdtsync.hub.rules.subsets.rows import is_edited
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.hidden_keys import HIDDEN, Summary, hidden_name
from crdtsync.hub.store.links.edit import NEVER
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import cursors
from crdtsync.hub.store.logs.boundaries import Stamp
from crdtsync.hub.store.logs.change_log import Change, ChangeLog
from crdtsync.hub.store.pieces import ids_in
from crdtsync.hub.store.sites import Leaving
from crdtsync.hub.store.state import State

Logged = list[tuple[int, Change]]  # changes of one record, with their places in the order of all changes


class _Found(NamedTuple):
    """The rows about one record."""

    key: str
    record: bytes | None  # in the hub's bucket.  The others are in the site's
    copy: bytes | None
    links: dict[str, bytes | None]  # the site's own, by their prefix
    leaving: Leaving | None


@dataclass
class Outcome:
    """What the site has got of one entity."""

    writes: Writes = field(default_factory=dict)
    changes: Logged = field(default_factory=list)
    followed: dict[str, bool] = field(default_factory=dict)  # by key: it is no member, and its changes matter
    companions: list[Row] = field(default_factory=list)  # the other rows about records that have come or gone
    forgotten: list[str] = field(default_factory=list)  # the keys whose values have to leave the log
    large_values: set[str] = field(default_factory=set)  # that the site may no longer need


class Records:
    def __init__(self, hub: State, system: str, copy: SiteCopy, links: Links, audiences: Audiences) -> None:
        self._hub, self._system, self._copy, self._links, self._audiences = hub, system, copy, links, audiences
        self.log = ChangeLog(copy.store)
        self.needed: set[Name] = set()  # to be given although they are no members
        self._recovered: dict[Name, None] = {}  # they stay until the recovery ends
        self.by_edit = True  # records leave because they are edited, and not because the condition has changed

    def give(self, entity: str, due: Mapping[str, Logged], stamp: Stamp) -> Outcome:
        """Bring the site's copies of some records in line with the hub's."""
        outcome, gets = Outcome(), self._audiences.gets(self._system, entity)
        members = {key for key in due if gets and self._audiences.has(self._system, entity, key)}
        for found in self._read(entity, list(due)):
            is_needed = (entity, found.key) in self.needed
            self.needed.discard((entity, found.key))
            self._end_staleness(entity, found)
            if found.record is None:
                self._give_missing(entity, found, outcome)
            elif found.key in members:
                has_missed_changes = (entity, found.key) in self._recovered
                self._recovered.pop((entity, found.key), None)
                self._put(entity, found, [] if has_missed_changes else due[found.key], None, outcome)
                outcome.writes |= self._grant(entity, found)
                outcome.followed[found.key] = False
            elif not is_live(found.record):
                outcome.writes |= self._links.grants.revoke(entity, found.key)
                self._give_deleted(entity, found, due[found.key], outcome, is_needed=is_needed)
            elif gets:
                self._give_outside(entity, found, due[found.key], outcome, is_needed=is_needed)
        if outcome.changes:
            changes = [change for _, change in sorted(outcome.changes, key=lambda each: each[0])]
            rows = self.log.rows_to_append(entity, changes, stamp)
            outcome.writes |= {Row(False, key): packed for key, packed in rows.items()}
        self._copy.write(outcome.writes)
        if outcome.forgotten:
            self.log.erase_all(entity, set(outcome.forgotten))
        if outcome.large_values:
            self._copy.remove_large_values(outcome.large_values)
        return outcome

    def end_recovery(self) -> list[Name]:
        """Return the recovered records once the office knows again whose they are."""
        if not self._recovered or why_removals_wait(self._hub):
            return []
        names, self._recovered = list(self._recovered), {}
        return names

    def sweep(self, before: float, bytes_max: int) -> None:
        """Remove the expired pages of the site's change log, and the empty segments that its flows have read."""
        self.log.remove(list(self.log.expired(before, bytes_max)))
        readers = cursors.load_all(self._copy.store).values()
        for entity, segment, end in self.log.segments():
            if not any(cursor.entity == entity and cursor.unread(segment, end) for cursor in readers):
                self.log.drop_if_empty(entity, segment, end)

    def lift_bars(self, names: Iterable[Name]) -> list[tuple[Name, Sites]]:
        """Let the site refer to those of the records whose rows it has.  Returns the records that this moves."""
        moved, audiences = list[tuple[Name, Sites]](), self._audiences
        for entity, key in names if audiences.dangling else ():
            links = (link_in(Row(False, prefix + key).read(self._hub)) for prefix in self._links.own(entity))
            if audiences.is_linked(self._system, entity) and any(link.may_exist for link in links):
                moved += audiences.lift_bars(self._system, entity, key)
        return moved

    def _read(self, entity: str, keys: list[str]) -> Iterator[_Found]:
        site, prefix = self._copy.store, state.merged_prefix(entity)
        links = {each: site.rows.packed(each, keys) for each in self._links.own(entity)}
        rows = self._hub.rows.packed(prefix, keys), site.rows.packed(prefix, keys), sites.leaving(site, entity, keys)
        for place, (key, record, copy, leaving) in enumerate(zip(keys, *rows, strict=True)):
            yield _Found(key, record, copy, {each: some[place] for each, some in links.items()}, leaving)

    # -- the cases

    def _give_missing(self, entity: str, found: _Found, outcome: Outcome) -> None:
        """The site's new row has yet to be merged, or the office was restored."""
        outcome.followed[found.key] = has_link = any(found.links.values())
        if has_link:
            return
        if found.copy is not None:
            self._drop(entity, found, outcome)
        elif self._links.grants.valid(entity, found.key) and why_removals_wait(self._hub):
            self._recovered[entity, found.key] = None
        else:
            outcome.writes |= self._links.grants.revoke(entity, found.key)

    def _give_deleted(self, entity: str, found: _Found, logged: Logged, outcome: Outcome, *, is_needed: bool) -> None:
        prefix, names = state.merged_prefix(entity), [info.name for info in self._links.own(entity).values()]
        found = found._replace(record=views.deleted_record(found.record, self._system, names))
        has_row = any(link_in(row).may_exist for row in self._taken_links(found))
        waits = self._awaits_merge(entity, found, found.record)
        outcome.followed[found.key] = waits
        if found.copy is not None and not has_row and prefix + found.key not in self._hub.bucket:  # its key is hidden
            self._drop(entity, found, outcome)
            outcome.writes[Row(False, hidden_name(prefix + found.key))] = found.record
            outcome.writes[Row(False, HIDDEN + prefix)] = codec.pack(Summary())
        elif found.copy == found.record and self._is_released(entity, found) and not (is_needed or has_row or waits):
            self._drop(entity, found, outcome)
        elif is_needed or found.copy is not None or any(found.links.values()):
            leaving = self._leaving(entity, found)
            if logged and is_live(found.copy) and (leaving or logged[-1][1].kind == "delete"):
                logged = _only_deletion(logged, found.copy)
            self._links_for_view(entity, found, outcome)
            self._put(entity, found, logged, leaving, outcome)
        elif read_published(found.record).erased:  # the erasure has assumed a row there, and would wait for it to go
            self._hub.rows.delete_all(each + found.key for each in found.links)

    def _leaving(self, entity: str, found: _Found) -> Leaving | None:
        """Return the `Leaving` of a deleted record that has left the subset before, or with its change of key."""
        successor = renamed_to(self._hub, entity, found.key) if is_live(found.copy) and not found.leaving else ""
        has_left = successor and not self._audiences.has(self._system, entity, successor)
        return Leaving(self._hub.clock.unique_id(), by_edit=True) if has_left else found.leaving

    def _is_released(self, entity: str, found: _Found) -> bool:
        name = f"{sites.RELEASED}{entity}/{found.key}"
        return found.leaving is not None and self._copy.store.rows.get(name) == found.leaving.id

    def _give_outside(self, entity: str, found: _Found, logged: Logged, outcome: Outcome, *, is_needed: bool) -> None:
        has_row = any(link_in(row).may_exist for row in self._taken_links(found))
        is_unmerged = self._awaits_merge(entity, found, found.copy)
        grant = self._links.grants.valid(entity, found.key)
        outcome.followed[found.key] = is_needed or has_row or is_unmerged or is_live(found.copy) or grant is not None
        if not outcome.followed[found.key]:
            outcome.writes |= self._links.grants.revoke(entity, found.key)
            return
        has_only_grant = grant is not None and not is_live(found.copy)
        is_due = found.leaving is None or is_needed or is_unmerged or has_only_grant
        is_hidden = self._links.is_hidden(entity, found.key)
        if not is_hidden and self._awaits_recovery(found, grant):
            self._recovered[entity, found.key] = None
            outcome.writes |= self._links.grants.issue(entity, found.key, is_recovered=True)
            if not is_live(found.copy):
                self._put_view(entity, found, [], None, outcome)
        elif is_due or (is_hidden and has_row):
            by_edit = is_hidden or (self.by_edit and (is_live(found.copy) or is_edited(found.record)))
            leaving = found.leaving or Leaving(self._hub.clock.unique_id(), by_edit)
            self._put_view(entity, found, logged, leaving, outcome)
        elif not has_row and self._is_released(entity, found):
            self._drop(entity, found, outcome)
            self._links.stale.remove(entity, found.key)
            outcome.followed[found.key] = False

    def _awaits_recovery(self, found: _Found, grant: Grant | None) -> bool:
        """Return whether a restored office knows only from the grant that the site has a record."""
        if grant is None or found.leaving is not None:
            return False
        return (grant.is_recovered or not is_live(found.copy)) and why_removals_wait(self._hub) is not None

    def _end_staleness(self, entity: str, found: _Found) -> None:
        """A stale row is an ordinary one again once its record is deleted, or is in the subset and decided."""
        links = self._links
        if links.stale.has(entity, found.key) and not (links.is_hidden(entity, found.key) and is_live(found.record)):
            merged, names = read_merged(found.record), links.own(entity)
            if not any(held_rows.is_undecided(merged, names[e].name, link_in(row)) for e, row in found.links.items()):
                links.stale.remove(entity, found.key)

    def _taken_links(self, found: _Found) -> list[bytes]:
        return [row for prefix, row in found.links.items() if row and not self._links.is_refused(prefix, found.key)]

    def _awaits_merge(self, entity: str, found: _Found, row: bytes | None) -> bool:
        """Return whether this form of the record leaves the site waiting for a merge or an answer."""
        if not (taken := self._taken_links(found)):
            return False
        merged, names = read_merged(row), self._links.own(entity)
        links = [(names[prefix].name, link_in(own)) for prefix, own in found.links.items() if own in taken]
        is_disputed = any(mark.kind for mark in merged.conflicts.values())
        return any(
            not is_merged(merged, name, link) or (link.may_exist and (is_disputed or link.found is not None))
            for name, link in links
        )

    # -- writing

    def _grant(self, entity: str, found: _Found) -> Writes:
        """A site's own new row needs none, since an office that has forgotten the site's link has no record either."""
        grants = self._links.grants
        if self._audiences.has_all(self._system, entity):
            return {}
        is_own_new_row = (
            found.record is not None
            and read_creator(found.record) == self._system
            and any(found.links.values())
            and not (found.leaving or grants.valid(entity, found.key))
            and read_merged(found.record).deleted_at == NEVER
        )
        return {} if is_own_new_row else grants.issue(entity, found.key)

    def _put_view(self, entity: str, found: _Found, logged: Logged, leaving: Leaving | None, outcome: Outcome) -> None:
        """Give the site what it may see of a record outside its subset."""
        links = self._links_for_view(entity, found, outcome)
        self._remove_rows(self._office_links(entity, found.key), outcome)
        outcome.large_values.update(ids_in(found.copy or b""))
        view = views.record_outside(found.record, found.copy, self._system, links)
        last = [(place, views.change_outside(each)) for place, each in logged[-1:]]
        self._put_record(entity, found._replace(record=view), last, leaving, outcome)

    def _links_for_view(self, entity: str, found: _Found, outcome: Outcome) -> dict[str, Link]:
        """Return the site's links by name, and give it those that have no row of their own."""
        links = {}
        for prefix, info in self._links.own(entity).items():
            if own := found.links[prefix]:
                links[info.name] = link_in(own)
            elif (link := load_link(self._hub, entity, found.key, info.name)).may_exist:
                links[info.name] = link  # a settled record has it in its own row, but the view has not
                outcome.writes[Row(False, prefix + found.key)] = link.pack({})
        return links

    def _put(self, entity: str, found: _Found, logged: Logged, leaving: Leaving | None, outcome: Outcome) -> None:
        """Give the site a record with the other databases' links to it."""
        for row, link in self._other_links(entity, found):
            if link != row.read(self._copy.store):
                outcome.writes[row] = link
        self._put_record(entity, found, logged, leaving, outcome)

    def _put_record(
        self, entity: str, found: _Found, logged: Logged, leaving: Leaving | None, outcome: Outcome
    ) -> None:
        key, writes = found.key, outcome.writes
        record, before = read_published(found.record), read_published(found.copy)
        for prefix, own in found.links.items():
            row = Row(False, prefix + key)
            if (own is None or record.erased) and (link := row.read(self._hub)) != own:
                writes[row] = link
        if leaving != found.leaving:
            writes[Row(False, f"{sites.LEAVING}{entity}/{key}")] = codec.pack(leaving) if leaving else None
        if found.record != found.copy:
            writes[Row(False, state.merged_prefix(entity) + key)] = found.record
        if (record.version, record.values, leaving) != (before.version, before.values, found.leaving):
            outcome.changes += self._changes(entity, found, record, before, logged)
        if found.record != found.copy and read_merged(found.record).conflicts:
            outcome.companions += _companions(entity, key, found.record)
        if found.copy is None and (id := (drawn := Row(False, drawn_prefix(entity) + key)).read(self._hub)):
            writes[drawn] = id
        if record.erased and not before.erased:
            outcome.forgotten.append(key)

    def _office_links(self, entity: str, key: str) -> list[Row]:
        layout = self._links.layouts.get(entity)
        return [Row(False, prefix + key) for prefix in layout.of_office] if layout else []

    def _other_links(self, entity: str, found: _Found) -> Iterator[tuple[Row, bytes | None]]:
        """The gate has to know which database has deleted a record, also if that is another site's."""
        record = read_published(found.record)
        if entity not in self._links.layouts:
            return
        prefixes = self._links.layouts[entity].of_office
        deleted = None if record.exists or record.values else read_merged(found.record)
        if deleted is not None:
            deleters = {each.system for each in deleted.winners.values()} - {self._system}
            prefixes = [*prefixes, *(e for name in deleters for e in self._links.layouts[entity].by_site.get(name, ()))]
        for row in (Row(False, prefix + found.key) for prefix in prefixes):
            link = row.read(self._hub)
            yield row, link if link is None or deleted is None else views.link_to_deleted(read_link(link, deleted))

    def _changes(self, entity: str, found: _Found, record: Published, before: Published, logged: Logged) -> Logged:
        """The site gets the hub's own entries only for a record that it has had all along.  Others show its past."""
        logged = [(place, change) for place, change in logged if change.version > before.version]
        if logged and found.leaving is None:
            first = logged[0][1]
            former = Row(False, state.merged_prefix(entity) + first.other_key)
            if is_live(former.read(self._copy.store) if first.kind == "rename" else found.copy):
                return logged
        place, last = logged[-1] if logged else (0, None)
        names = [
            name for name in {**before.values, **record.values} if before.values.get(name) != record.values.get(name)
        ]
        old, new = ({name: each.values.get(name) for name in names} for each in (before, record))
        change = Change(found.key, record.version, "update", record.time, "", "", record.correlation, old, new)
        if record.exists != before.exists:
            change.kind = "create" if record.exists else "erase" if record.erased else "delete"
            change.old, change.new = ({}, record.values) if record.exists else (before.values, {})
        if last is not None:
            change.system, change.transaction = last.system, last.transaction
        return [(place, change)] if record.exists or before.exists else []

    def _drop(self, entity: str, found: _Found, outcome: Outcome) -> None:
        prefixes = [state.merged_prefix(entity), f"{sites.LEAVING}{entity}/", drawn_prefix(entity), *found.links]
        self._remove_rows([Row(False, prefix + found.key) for prefix in prefixes], outcome)
        self._remove_rows(self._office_links(entity, found.key), outcome)
        outcome.writes |= self._links.grants.revoke(entity, found.key)
        outcome.companions += _companions(entity, found.key, found.copy)
        outcome.forgotten.append(found.key)

    def _remove_rows(self, rows: list[Row], outcome: Outcome) -> None:
        for row in rows:
            if (packed := row.read(self._copy.store)) is not None:
                outcome.writes[row] = None
                outcome.large_values.update(ids_in(packed))


def _only_deletion(logged: Logged, copy: bytes | None) -> Logged:
    """Return the deletion alone, with the site's own values.  The updates before it may be from outside the subset."""
    place, deletion = logged[-1]
    return [(place, replace(deletion, old=deletion.old and read_published(copy).values))]


def _companions(entity: str, key: str, record: bytes | None) -> list[Row]:
    conflicts = (state.OPEN_CONFLICTS + mark.id for mark in read_merged(record).conflicts.values())
    keys = [*conflicts, held_rows.ROWS + held_rows.id_of(entity, key), forward_key(entity, key)]
    return [Row(False, each) for each in keys]
