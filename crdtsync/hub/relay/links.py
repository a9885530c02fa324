"""Takes a site's links into the hub's bucket, unless they change or would fetch records that the site does not hold.

A refused link stays in the site's bucket, and so does its row in the site's database.  It is judged again when the site
changes it, when a record that was in its way enters the site's subset, and now and then.  The rows that refer to a
refused new row wait with it.  A refused edit is dropped if its row leaves the site.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.records.joining import OPENINGS
from crdtsync.hub.records.merged import Merged, TakenEdit
from crdtsync.hub.records.stored import read_link, read_merged, read_published
from crdtsync.hub.records.unmerged import is_merged
from crdtsync.hub.relay import stale
from crdtsync.hub.relay.audiences import Audiences
from crdtsync.hub.relay.copy import Row, SiteCopy, Writes, write
from crdtsync.hub.relay.grants import Grants
from crdtsync.hub.relay.refusals import Refusals
from crdtsync.hub.rules.subsets.graph import Name, Reach
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import LinkInfo, State

REFUSAL = "The office has refused a change that {site} has made to {entity}:{key}, since "
FOREIGN_KEY = REFUSAL + (
    "that key belongs to a row outside its subset. If the row at {site} is another one, enter it there under a new "
    "key. Then delete the refused row."
)
FOREIGN_RELATIVE = REFUSAL + (
    "it would connect that row with one outside its subset. Undo the change at {site}. If it is right, make it at the "
    "office."
)
REFUSED_PARENT = REFUSAL + "it refers to a row that the office has refused. Correct that row at {site} first."
ATTACHED = (
    "{site} has made {entity}:{key} refer to a row that did not exist, and a row outside its subset has that key now. "
    "Correct the reference. If it is right, delete {entity}:{key}, and enter it again at the office."
)
# The refused site gets this text, so it must not have the key of the other site's row.
AWAITED_KEY = REFUSAL + (
    "a row of {other} has referred to that key before it existed. Correct that reference, which the status names at "
    "the office and at {other}. The office then takes the change. Or enter the row at {site} under a new key, and "
    "delete the refused row."
)
IN_THE_WAY = (
    "{site} has made {entity}:{key} refer to a row that does not exist, so the office refuses another site's new row "
    "with that key. Correct the reference. If it is right, delete {entity}:{key}, and enter it again at the office "
    "once the new row is there."
)
NO_REACH = Reach(set(), set(), set(), set(), {})

LinkName = tuple[str, str, str]  # an entity, the prefix of its links' rows, and a key


class EntityLinks(NamedTuple):
    """The links of one entity, by the prefix of their rows."""

    of_office: list[str]
    by_site: dict[str, dict[str, LinkInfo]]  # by system


class _Offer(NamedTuple):
    """A link that the site has written."""

    packed: bytes | None
    reach: Reach
    obstacles: set[Name]  # the records outside the subset that it changes or reaches


def is_live(row: bytes | None) -> bool:
    """Return whether a record has values.  A withdrawn one has."""
    record = read_published(row)
    return bool(record.exists or record.values)


def link_in(row: bytes | None) -> Link:
    return Link() if row is None else read_link(row, read_merged(None))


def _edited_values(record: Merged, theirs: Link, ours: Link) -> dict[str, Any]:
    """Return the values that a link may give its record.  What a restored table has is left to a person."""
    taken = list((record.taken or {}).values())
    values = dict(theirs.known) if theirs.found and not theirs.found.has_gone_back else {}
    for name, edit in theirs.edits.items():
        if edit != ours.edits.get(name) and all(each.get(name) != TakenEdit(edit.time, edit.share) for each in taken):
            values[name] = edit.in_form(of_counter=False).value
    return values


class Links:
    def __init__(self, hub: State, system: str, copy: SiteCopy, refusals: Refusals, audiences: Audiences) -> None:
        self._hub, self._system, self._copy, self._refusals, self._audiences = hub, system, copy, refusals, audiences
        self.layouts: Mapping[str, EntityLinks] = {}
        self.stale, self.grants = stale.StaleRows(hub, system), Grants(hub, system, copy.store)
        self._refused: dict[LinkName, _Offer] = {}
        self._named: dict[str, Name | None] = {}  # by a text about a reference, the row that the status names in it

    def own(self, entity: str) -> dict[str, LinkInfo]:
        """Return the site's links of an entity, by their prefix."""
        return self.layouts[entity].by_site.get(self._system, {}) if entity in self.layouts else {}

    def may_change(self, entity: str, key: str) -> bool:
        """Return whether the site holds the record, or no record has this key."""
        name = Row(False, state.merged_prefix(entity) + key)
        holds = self._was_given(entity, key) and not self.is_hidden(entity, key)
        return holds or not is_live(name.read(self._hub))

    def _was_given(self, entity: str, key: str) -> bool:
        copy = Row(False, state.merged_prefix(entity) + key).read(self._copy.store)
        return is_live(copy) or self.grants.valid(entity, key) is not None

    def is_hidden(self, entity: str, key: str) -> bool:
        """Return whether the site has only a stale row of a record outside its subset."""
        return self.stale.has(entity, key) and not self._audiences.has(self._system, entity, key)

    def is_outside(self, entity: str, key: str) -> bool:
        """Return whether a record has, or had before its deletion, values that the site may not see."""
        if self._audiences.has(self._system, entity, key):
            return False
        record = Row(False, state.merged_prefix(entity) + key)
        return is_live(record.read(self._hub)) or any(sites.leaving(self._copy.store, entity, [key]))

    def is_member(self, entity: str, key: str) -> bool:
        return self._audiences.has(self._system, entity, key)

    def has_all(self, entity: str) -> bool:
        return self._audiences.has_all(self._system, entity)

    def may_rename(self, entity: str, key: str, to: str) -> bool:
        """Return whether both keys are open to the site, and the new one connects the row with no foreign rows."""
        if not (self.may_change(entity, key) and self.may_change(entity, to)):
            return False
        is_linked = self._audiences.is_linked(self._system, entity)
        reach = self._audiences.reach(self._system, entity, to, {}) if is_linked else NO_REACH
        return not self._obstacles(reach.rows)

    def _may_reach(self, entity: str, key: str) -> bool:
        """The site has yet to get the record of a new member, or of a row that it has just entered."""
        if self._audiences.has(self._system, entity, key) or self.may_change(entity, key):
            return True
        links = (link_in(Row(False, prefix + key).read(self._hub)) for prefix in self.own(entity))
        return any(link.may_exist for link in links) and not self.is_hidden(entity, key)

    def is_refused(self, prefix: str, key: str) -> bool:
        return self._refusals.has(prefix + key)

    @property
    def refused(self) -> Collection[LinkName]:
        return self._refused.keys()

    def references_in_the_way(self) -> Iterator[tuple[str, Name]]:
        """Yield the rows whose references to missing rows keep this site's links refused, each after its system."""
        for offer in self._refused.values():
            for row, system in offer.reach.barred.items():
                is_barred = any(self._audiences.is_barred(system, each) for each in offer.reach.addresses)
                if is_barred and row in offer.obstacles:  # it may have been corrected since the link was judged
                    yield system, row

    def report_references(self, barred: Iterable[tuple[Name, Name]], in_the_way: Iterable[Name]) -> None:
        """Name the site's rows whose missing parents have appeared elsewhere, or are refused; see `dangling.py`."""
        self._name_first(ATTACHED, (child for child, parent in barred if not self._may_reach(*parent)))
        self._name_first(IN_THE_WAY, in_the_way)

    def _name_first(self, text: str, rows: Iterable[Name]) -> None:
        name = min(rows, default=None)
        if name != self._named.get(text) or name is None:
            self._refusals.remove(text)
        if name is not None:
            self._refusals.add(text, text.format(site=self._copy.name, entity=name[0], key=name[1]))
        self._named[text] = name

    def prune_dangling(self) -> None:
        """The audiences must have taken all of the hub's changes, or a row that is just merged would lose its bar."""
        self._audiences.dangling.prune(self._system, self._is_merged, partial(self._audiences.is_barred, self._system))

    def _is_merged(self, name: Name) -> bool:
        """Return whether the site's links to a record have nothing that it may yet take."""
        entity, key = name
        record = read_merged(Row(False, state.merged_prefix(entity) + key).read(self._hub))
        links = ((info.name, link_in(Row(False, e + key).read(self._hub))) for e, info in self.own(entity).items())
        is_disputed = any(mark.kind for mark in record.conflicts.values())
        return not is_disputed and all(link.found is None and is_merged(record, each, link) for each, link in links)

    def waiting_for(self, records: Collection[Name]) -> list[LinkName]:
        """Return the refused links that any of these records is in the way of."""
        return [name for name, offer in self._refused.items() if any(each in records for each in offer.obstacles)]

    def take(self, names: list[LinkName]) -> list[LinkName]:
        """Take or refuse some links.  Returns those that it has judged, among which may be earlier ones."""
        if any(name in self._refused for name in names):
            names, self._refused = list(dict.fromkeys([*names, *self._refused])), {}
        corrections: Writes = {}
        offers = dict(self._offers(names, corrections))
        self._refuse_among(offers)
        taken = {name: offer for name, offer in offers.items() if name not in self._refused}
        for _, prefix, key in (name for name in names if name not in self._refused):
            self._refusals.remove(prefix + key)
        entered = set[str]().union(*(offer.reach.addresses for offer in taken.values()))
        for (entity, _, key), offer in taken.items():
            self._audiences.dangling.add(self._system, (entity, key), offer.reach.dangling - entered)
        write(self._hub, {Row(False, prefix + key): offer.packed for (_, prefix, key), offer in taken.items()})
        self._copy.write(corrections)
        return names

    def _offers(self, names: list[LinkName], corrections: Writes) -> Iterator[tuple[LinkName, _Offer]]:
        """Add to `corrections` what the office replaces in the site's bucket."""
        for (entity, prefix), some in grouped(names, lambda name: name[:2]).items():
            keys, site = [key for *_, key in some], self._copy.store
            rows = site.rows.packed(prefix, keys), self._hub.rows.packed(prefix, keys)
            for key, theirs, ours in zip(keys, *rows, strict=True):
                if theirs != ours and (offer := self._offer((entity, prefix, key), theirs, link_in(ours), corrections)):
                    yield (entity, prefix, key), offer

    def _offer(self, name: LinkName, packed: bytes | None, ours: Link, corrections: Writes) -> _Offer | None:
        (entity, prefix, key), theirs = name, link_in(packed)  # which also shows that it is a link
        row, reach = Row(False, prefix + key), NO_REACH
        if self._is_finding(entity, prefix, key, theirs, ours):
            self.stale.add(entity, key)
            packed = corrections[row] = stale.as_finding(theirs, ours, self._hub.clock.unique_id()).pack({})
            corrections[Row(False, f"{OPENINGS}{entity}/{state.digest(self.own(entity)[prefix].name, key)}")] = None
        elif not self.is_hidden(entity, key):
            reach = self._reach(entity, key, theirs, ours)
            if theirs.claims_row:
                return _Offer(packed, reach, self._obstacles([(entity, key), *reach.rows]))
            if not (ours.may_exist or self._is_about_record(entity, prefix, key)):
                corrections[row] = None
                return None
            if self._obstacles(reach.rows):  # nobody can correct a row that is gone
                packed = corrections[row] = self._without_refused_edits(entity, key, theirs, ours).pack({})
        return _Offer(packed, reach, set())

    def _obstacles(self, records: Iterable[Name]) -> set[Name]:
        return {name for name in records if not self._may_reach(*name)}

    def _without_refused_edits(self, entity: str, key: str, theirs: Link, ours: Link) -> Link:
        kept = replace(theirs, edits=ours.edits, found=None)
        for field, edit in theirs.edits.items():
            with_edit = replace(kept, edits=kept.edits | {field: edit})
            if not self._obstacles(self._reach(entity, key, with_edit, ours).rows):
                kept = with_edit
        return kept

    def _is_finding(self, entity: str, prefix: str, key: str, theirs: Link, ours: Link) -> bool:
        """Return whether a link shows a stale row, of which the office takes no edits; see `stale.py`."""
        if self.is_hidden(entity, key):
            return stale.may_change_record(theirs, ours)
        if self.stale.has(entity, key):  # the site may have written its link before it got the office's
            return theirs.claims_row and theirs.edits.get(EXISTS) != ours.edits.get(EXISTS)
        record = Row(False, state.merged_prefix(entity) + key)
        if not (stale.is_made_anew(theirs, ours) and is_live(record.read(self._hub))):
            return False
        has_returned = self.is_refused(prefix, key) and self._audiences.has(self._system, entity, key)
        return has_returned or stale.is_unlogged(theirs)

    def _is_about_record(self, entity: str, prefix: str, key: str) -> bool:
        """Return whether a deletion concerns the record with that key, rather than a row that was refused."""
        if self.is_refused(prefix, key):
            return self._was_given(entity, key)
        return self.may_change(entity, key)

    def _reach(self, entity: str, key: str, theirs: Link, ours: Link) -> Reach:
        if not self._audiences.is_linked(self._system, entity) or (theirs.edits == ours.edits and not theirs.found):
            return NO_REACH
        record = read_merged(Row(False, state.merged_prefix(entity) + key).read(self._hub))
        values = _edited_values(record, theirs, ours)
        return self._audiences.reach(self._system, entity, key, record.values | values) if values else NO_REACH

    def _refuse_among(self, offers: Mapping[LinkName, _Offer]) -> None:
        for name, offer in offers.items():
            if (name[0], name[2]) in offer.obstacles:
                self._refuse(name, offer, FOREIGN_KEY)
            elif offer.obstacles.difference(offer.reach.barred):
                self._refuse(name, offer, FOREIGN_RELATIVE)
            elif offer.obstacles:
                self._refuse(name, offer, AWAITED_KEY, other=offer.reach.barred[min(offer.obstacles)])
        parents = list(self._refused.values())
        while addresses := set[str]().union(*(each.reach.addresses for each in parents)):
            others = (name for name in offers if name not in self._refused)
            children = [name for name in others if not addresses.isdisjoint(offers[name].reach.references)]
            for name in children:
                self._refuse(name, offers[name], REFUSED_PARENT)
            parents = [offers[name] for name in children]

    def _refuse(self, name: LinkName, offer: _Offer, reason: str, *, other: str = "") -> None:
        entity, prefix, key = name
        self._refused[name] = offer._replace(packed=None)
        self._refusals.add(prefix + key, reason.format(site=self._copy.name, entity=entity, key=key, other=other))
