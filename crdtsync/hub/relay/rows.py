"""Exchanges the rows of `families.py` with the sites.

A row that a site may not write is put back.  A request that concerns a record which the site does not hold is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

import msgspec
import zstandard

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import codec
from crdtsync.hub.records import duplicates
from crdtsync.hub.records.joining import AMOUNTS, JOINS
from crdtsync.hub.records.key_requests import decode_request
from crdtsync.hub.records.merged import HELD
from crdtsync.hub.relay import views
from crdtsync.hub.relay.copy import Row, SiteCopy, Writes, write
from crdtsync.hub.relay.families import OVERRIDABLE, Family, Names, family_of, record_of_drawn_id
from crdtsync.hub.relay.links import Links
from crdtsync.hub.relay.notes import Notes
from crdtsync.hub.relay.notices import Notices
from crdtsync.hub.relay.records import Records
from crdtsync.hub.relay.refusals import Refusals
from crdtsync.hub.rules.subsets.graph import Name, Sites
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.logs import queues, site_renames, undo_log
from crdtsync.hub.store.sites import Site
from crdtsync.hub.store.state import State

OWNERS = sites.ROOT + "owners/"  # + digest of a row's name: the system of the site that has written that row first
OFFICE = "(office)"  # stands for any system or node of the office
MERGE_QUEUE = f"{state.QUEUES}{queues.MERGE}/"
BY_NODE = ("nodes/", "purges/", "invited/sites/", "inventory/removed-sites/")  # a node's name follows these
# These kinds of question name one flow, but an answer changes the rows of other systems too.
OF_SEVERAL_SYSTEMS = (duplicates.KIND, HELD)
UNREADABLE = (msgspec.DecodeError, zstandard.ZstdError, ValueError, TypeError, LookupError, AttributeError)
REFUSAL = "The office has refused a request of {site}, which concerns more than its own rows. Make it at the office."
RENAME_REFUSAL = (
    "The office has refused to give {entity}:{key} the key {to}, as {site} has done, since one of these keys belongs "
    "to a row outside its subset. Give the row at {site} its old key back."
)


class Owners:
    """Says whose a row is, and which sites see it."""

    def __init__(
        self, hub: State, config: HubConfig, routes: Mapping[str, Route], registry: Mapping[str, Site]
    ) -> None:
        self._hub, self.routes, self._names = hub, routes, Names(config, routes)
        self._nodes = {name: site.system for name, site in registry.items()}
        self.sites = set(config.sites.names if config.sites else ())
        self.office = set(config.systems) - self.sites

    def of(self, row: Row, family: Family, rest: str, packed: bytes | None) -> str:
        """Return the system of a site, `OFFICE`, or "" if that is not known."""
        if family.prefix in BY_NODE:
            return self._nodes.get(rest, OFFICE)
        if family.owner == "first":
            return str(self._hub.rows.get(owner_key(row), ""))
        system = ""
        if family.owner == "names":
            system = self._names.system_of(family, rest)
        elif family.owner == "value" and packed is not None:
            value = state.unpack_row(packed)
            if value.get("kind") in OF_SEVERAL_SYSTEMS:
                return OFFICE
            is_of_flow = family.prefix == "dead/" or not value["key"]
            system = self._names.system_of(family, value.get("system") or value.get("flow", "")) if is_of_flow else ""
        return OFFICE if system in self.office else system

    def is_unknown(self, family: Family, rest: str) -> bool:
        """Return whether a row names something that has left the file.  A site that is behind may still use it."""
        is_named = family.owner == "names" and family.readers != "all" and family.prefix not in BY_NODE
        return is_named and not self._names.system_of(family, rest)

    def readers(self, row: Row, holders: Callable[[Name], Sites]) -> Sites | None:
        """Return the sites that may need a row of the hub that has changed, or None for all."""
        family, rest = family_of(row)
        if family is None:
            return set()
        if name := record_of_drawn_id(row):
            return holders(name)
        if family.readers == "all" or row.key.startswith(duplicates.FORWARDS):  # a merged duplicate is in no subset
            return None
        if row.key.startswith((state.HEADS, state.PIECES)):  # it goes with the rows that refer to it
            return None if row.read(self._hub) is None else set()
        packed = row.read(self._hub) if family.owner in ("value", "record") else b""
        if packed is None:
            return None
        if name := record_in(family, packed):
            return holders(name)
        owner = self.of(row, family, rest, packed)
        return None if owner == OFFICE and family.readers == "office" else {owner}


def owner_key(row: Row) -> str:
    return OWNERS + state.digest(*row)


def record_in(family: Family, packed: bytes) -> Name | None:
    """Return the record with which a row goes, if there is one."""
    if family.owner != "record" and family.prefix != "open/":
        return None
    value = state.unpack_row(packed)
    entity, key = (value["entity"], value["key"]) if isinstance(value, dict) else value[:2]
    return (entity, key) if key else None


class Exchange:
    """Serves one site."""

    def __init__(
        self, hub: State, system: str, copy: SiteCopy, links: Links, records: Records, refusals: Refusals
    ) -> None:
        self._hub, self._system, self._copy = hub, system, copy
        self._links, self._records, self._refusals = links, records, refusals
        self._notes = Notes(hub, system, self._holds)
        self._notices = Notices(hub, copy, records.needed, lambda: self.owners.routes)
        self.owners: Owners

    # -- from the site

    def take(self, rows: Iterable[Row]) -> list[Row]:
        """Copy rows that the site has written.  Returns those that it may not write."""
        forbidden, notes, taken = [], [], Writes()
        for row in rows:
            family, rest = family_of(row)
            if family is None or family in OVERRIDABLE or self.owners.is_unknown(family, rest):
                continue
            theirs, ours = row.read(self._copy.store), row.read(self._hub)
            self._refusals.remove(row.key)
            if theirs == ours or (ours is not None and row.key.startswith((state.HEADS, state.PIECES))):
                continue
            try:
                if not self._may_write(row, family, rest, theirs, ours):
                    forbidden.append(row)
                elif family.owner == "none":
                    notes.append(row)
                elif theirs is not None and (reason := self._objection(row, theirs)):
                    self._refusals.add(row.key, reason)
                    forbidden += [row] * row.key.startswith(MERGE_QUEUE)
                else:
                    is_first = family.owner == "first" and ours is None
                    taken |= {Row(False, owner_key(row)): codec.pack(self._system)} if is_first else {}
                    taken[row] = theirs
            except UNREADABLE:
                forbidden.append(row)
        write(self._hub, taken)
        return forbidden + [row for row in notes if not self._take_note(row)]  # which may rest on the other rows

    def _take_note(self, row: Row) -> bool:
        """Return whether the office now has what the site has."""
        theirs, ours = row.read(self._copy.store), row.read(self._hub)
        try:
            accepted = self._notes.accepted(row.key, theirs, ours, self.owners.routes)
        except UNREADABLE:
            return False
        if row.key.startswith(JOINS) and _start_of_join(accepted) != _start_of_join(ours):
            # The site that begins or ends a join removes all amounts, but it has only its own.
            amounts = self._hub.bucket.keys(f"{AMOUNTS}{row.key.removeprefix(JOINS)}/")
            owners = {key: self._hub.rows.get(owner_key(Row(False, key))) for key in amounts}
            self._hub.rows.delete_all(key for key, owner in owners.items() if owner != self._system)
        write(self._hub, {row: accepted} if accepted != ours else {})
        return accepted == theirs

    def _may_write(self, row: Row, family: Family, rest: str, theirs: bytes | None, ours: bytes | None) -> bool:
        if not family.is_writable or family.owner == "none":
            return family.is_writable
        if family.owner == "first" and ours is None:
            return True
        if family.prefix == "nodes/" and theirs and set(state.unpack_row(theirs)["roles"]) - {self._system}:
            return False  # the office would leave that role to it
        return all(self.owners.of(row, family, rest, each) == self._system for each in (theirs, ours) if each)

    def _objection(self, row: Row, packed: bytes) -> str:
        if row.key.startswith(site_renames.REQUESTS):
            request = decode_request(packed)
            entity = request.link.removeprefix(state.ENTITIES).partition("/")[0]
            is_own = request.link in self._links.own(entity)
            if not (is_own and self._links.may_rename(entity, request.key, request.to)):
                return RENAME_REFUSAL.format(site=self._copy.name, entity=entity, key=request.key, to=request.to)
        elif row.key.startswith(MERGE_QUEUE) and not self._may_ask(state.unpack_row(packed)):
            return REFUSAL.format(site=self._copy.name)
        return ""

    def _may_ask(self, request: dict[str, Any]) -> bool:
        """A site may answer the questions that it sees, and have the records changed that it holds."""
        kinds = request.keys() & {"undo", "resolve", "starts", "counter", "pieces", "erase"}
        if kinds == {"resolve"}:
            question = Row(False, state.OPEN_CONFLICTS + request["resolve"])
            return self._view(question, None) is not None
        if kinds == {"undo"}:
            keys = [step.key for step in undo_log.decompress_steps(request["steps"])]
        elif kinds == {"erase"}:
            keys = [request["erase"]]
        else:
            return kinds <= {"pieces"}
        return all(self._holds(request["entity"], key) for key in keys)

    def _holds(self, entity: str, key: str) -> bool:
        has_copy = Row(False, state.merged_prefix(entity) + key).read(self._copy.store) is not None
        return has_copy and self._links.may_change(entity, key)

    # -- to the site

    def changes(self, rows: Collection[Row]) -> Writes:
        """Return the writes that give the site these rows as it should have them.  It writes notices itself."""
        writes: Writes = {}
        for row in sorted(rows):  # a notice depends on the earlier ones
            family, rest = family_of(row)
            if family is None or self.owners.is_unknown(family, rest):
                continue
            present, ours = row.read(self._copy.store), row.read(self._hub)
            is_request = row.key.startswith(site_renames.REQUESTS)
            if (is_request and self._refusals.has(row.key)) or (family in OVERRIDABLE and not ours):
                continue
            if (wanted := self._view(row, present)) != present:
                if wanted is not None and row.key.startswith(site_renames.NOTICES):
                    self._copy.write({row: wanted})  # at once; see `notices.py`
                else:
                    writes[row] = wanted
            if family.owner == "first" and ours is None and self._hub.rows.get(owner_key(row)) is not None:
                self._hub.rows.delete(owner_key(row))
        return writes

    def _view(self, row: Row, present: bytes | None) -> bytes | None:
        """Return the row as the site may see it.  `present` is what it has."""
        (family, rest), packed = family_of(row), row.read(self._hub)
        if family is None or packed is None:
            return None
        if row.key.startswith((state.HEADS, state.PIECES)):
            return present
        if name := record_of_drawn_id(row):  # a site draws an id before it has the record
            return packed if packed == present or self._holds(*name) else None
        if name := record_in(family, packed):
            is_reader = self._holds(*name) and not self._links.is_outside(*name)
        elif (owner := self.owners.of(row, family, rest, packed)) == self._system:
            return self._notices.view(row, packed, present) if row.key.startswith(site_renames.NOTICES) else packed
        else:
            is_reader = family.readers == "all" or (family.readers == "office" and owner == OFFICE)
        owners, links = self.owners, self._links
        viewer = views.Viewer(
            self._hub, self._system, owners.office, owners.sites, self._holds, links.is_member, links.has_all, present
        )
        return family.view(packed, viewer) if is_reader else None


def _start_of_join(packed: bytes | None) -> float | None:
    return None if packed is None else float(state.unpack_row(packed)[0])
