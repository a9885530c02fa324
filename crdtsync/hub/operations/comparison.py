"""Compares the records of one system with the store, for both `reconcile` and the hub's verification.

It alone says what differs, and which differences count.  Its callers add only what they do about them: verification
waits for the changes in flight and repairs, and `reconcile` lists.
"""

from __future__ import annotations

import heapq
import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from itertools import groupby, islice
from typing import Any, Literal, NamedTuple

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from crdtsync.hub._native import HashSet
from crdtsync.hub.commerce.orders.deleted import is_recent_and_open, may_show_deletions
from crdtsync.hub.connector import Connector, Event, Write
from crdtsync.hub.kit.connector_faults import check_events
from crdtsync.hub.kit.spelling import plain_form, split_key
from crdtsync.hub.kit.turns import in_turn
from crdtsync.hub.operations.listing import Known, KnownRange, Listed, Listing, digest_of, pack_keys, unpack_keys
from crdtsync.hub.operations.omissions import Omissions
from crdtsync.hub.operations.reading import chunks, record_keys
from crdtsync.hub.operations.sides import Difference, Records, Side, StoredRows
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.unmerged import is_merged
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.rows import unechoed_updates
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.rules.migrations.recopies import is_created_by_hub
from crdtsync.hub.store.links.edit import Version
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs.change_log import ChangeLog, SegmentEnd
from crdtsync.hub.store.state import State

KEYS_AT_ONCE = 1000
SEARCHED_AT_ONCE = 10_000  # keys of the store, of which few are unlisted as a rule
FETCHED_AT_ONCE = 50

# Of a mismatch.  `held`: it waits for a person.  `foreign`: the row is not the hub's.  `unknown`: the same, and it has
# no claim yet.  `expired`: the target has dropped the record by design.  The last three are no drift.
Standing = Literal["counts", "held", "foreign", "unknown", "expired"]


class Mismatch(NamedTuple):
    """A record of which the hub and a system have different ideas."""

    key: str
    event: Event | None  # the record in the system; None if it is absent
    differences: list[Difference]  # empty if the system has the right values, but the hub does not know that it has
    merged: Merged
    link: Link


class Vanished(NamedTuple):
    """What the hub knew of a record that a system had, and has not listed."""

    version: Version
    ref: Any


class _Search(NamedTuple):
    """The keys of an entity's records that a system has not listed."""

    log_ends: dict[str, SegmentEnd]  # of the change log, before the keys were read
    packed_keys: list[bytes]


class KeySet:
    """This set keeps only a hash of each key, so that it takes a few bytes for each."""

    def __init__(self) -> None:
        self._hashes = HashSet()
        self.repeats = Counter[str]()  # how often a key was added again

    def update(self, keys: Iterable[str]) -> None:
        for key in keys:
            if (digest := xxh3_64_intdigest(key.encode())) in self._hashes:
                self.repeats[key] += 1
            else:
                self._hashes.add(digest)

    def absent(self, keys: list[str]) -> list[str]:
        """Those of the keys that it lacks."""
        return [key for key in keys if xxh3_64_intdigest(key.encode()) not in self._hashes]


class Comparison:
    """One pass over a flow: first `listed`, then `absent`.

    `on_step` is called after each piece of work, with whether that has asked the system.  The iterators yield for each
    piece, even if it has found nothing.
    """

    def __init__(
        self,
        store: State,
        side: Side,
        connector: Connector,
        on_step: Callable[[bool], None],
        known: Known | None = None,
        *,
        vouched: int = 0,
        is_alone: Callable[[], bool] = lambda: False,
    ) -> None:
        """`vouched`: a person allows that so many records lose a field which the system no longer shows.

        `is_alone` returns the present `Layout.alone` of the entity, which only the running hub knows.
        """
        self._is_alone = is_alone
        self._store, self.side, self._connector, self._on_step = store, side, connector, on_step
        side.begin_pass(connector)
        self._known, self._seen = known or Known(), KeySet()
        self._skipped: list[KnownRange] = []  # their keys are not in `_seen` yet
        self._search: _Search | None = None
        self._all_skipped = self._all_agreed = True
        self.listing = Listing(store, side, connector, known)
        self._known.agreed_at = None
        self._strangers = KeySet()  # the plain forms of a target's keys that have no record
        self.started = store.clock.time()
        self.read = 0  # records that the system has
        self.keyless = 0  # of them, those without a readable key
        self.waiting: set[str] = set()  # the keys of the records with a stock level that has yet to be judged
        self.disputed: dict[str, list[Difference]] = {}  # by key, what differs only under an open conflict
        self.unmerged: dict[str, str | None] = {}  # by key, the last edit that a record has of a link with later ones
        self.unjudged = 0  # rows and records that were passed over, since their keys were being changed
        self.confirmed: set[str] = set()  # the keys of the records that were not listed, and that a second look found
        self._omissions = Omissions(store, side, connector, vouched)
        self._unsent: dict[str, list[Difference]] = {}  # by key, as of the record's last comparison
        self._unshown: dict[str, list[Difference]] = defaultdict(list)
        self._claims = Claims(store, side.flow)

    @property
    def incurable(self) -> dict[str, list[Difference]]:
        """After `absent`: by key, the differences that only a person can cure.  They are in no `Mismatch`."""
        keys = sorted(self._unsent.keys() | self._unshown.keys())
        return {key: [*self._unsent.get(key, ()), *self._unshown.get(key, ())] for key in keys}

    @cached_property
    def _is_window(self) -> bool:
        """Whether a source shows its records only for a time.  Absence then proves little, and erased ones will go."""
        return self.side.flow.inbound and self.has_expiry

    def listed(self) -> Iterator[tuple[Listed, list[Mismatch]]]:
        """Each page of the system's records, with those that do not match.  Those with an emptied field come last."""
        for page in self.listing.pages():
            if page.range is not None and page.is_skipped:
                self._skipped.append(page.range)
                self.read += page.range.size
            else:
                yield page, self._compare_page(page)
            self._on_step(True)
        for emptied, doubtful in self._omissions.judged():
            for key, difference in doubtful.items():
                self._unshown[key].append(difference)
            yield Listed(self.started), self.compare(emptied)
            self._on_step(True)

    @in_turn()
    def _compare_page(self, page: Listed) -> list[Mismatch]:
        self._seen.update(keys := page.keys)
        self.read += len(page.records) + len(page.keyless)
        self.keyless += len(page.keyless)
        self._omissions.count(page.records)
        rows = self.side.stored_rows(self._store, keys)
        mismatches, has_doubts = self._compare(page.records, rows, self._omissions)
        if not self.side.flow.inbound:
            self._strangers.update(plain_form(each.key) for each in mismatches if not each.merged.version)
        self.unjudged += page.strays
        # A range that is skipped later would lack the key of a stray, whose record would then seem to have vanished.
        has_agreed = not (mismatches or has_doubts or page.keyless or page.strays)
        self._all_skipped, self._all_agreed = False, self._all_agreed and has_agreed
        if page.range is not None:
            page.range.agreed, page.range.rows_digest = has_agreed, digest_of(rows)
        return mismatches

    def compare(self, records: list[tuple[str, Event]]) -> list[Mismatch]:
        """Compare records that were read from the system with the store as it is now."""
        return self._compare(records, self.side.stored_rows(self._store, [key for key, _ in records]), None)[0]

    def _compare(self, records: Records, rows: StoredRows, omissions: Omissions | None) -> tuple[list[Mismatch], bool]:
        """Also return whether any has an unsent or unmerged edit, differs under a conflict or lacks a field."""
        side, found, has_doubts = self.side, [], False
        for key, _ in records if self._unsent else ():
            self._unsent.pop(key, None)
        unclear = side.not_plainly_equal(self._store, records, rows, is_alone=self._is_alone())
        states = side.states(self._store, [key for key, _ in unclear])
        for (key, event), (merged, link) in zip(unclear, states, strict=True):
            if merged.erased and self._is_window:
                continue
            differences = [] if merged.is_held else side.differences(key, event, merged, link)
            differences = [each for each in differences if not side.is_left_untracked(each)]
            if differences and (waiting := side.waiting_levels(self._store, key, link)):
                self.waiting.add(key)
                differences = [each for each in differences if (each.field, each.found) not in waiting.items()]
            if differences or self.is_news(key, event, link):
                found.append(Mismatch(key, event, differences, merged, link))
            elif merged.conflicts and (disputed := side.disputed(merged, link)):
                self.disputed[key], has_doubts = disputed, True
            if unsent := side.unsent_edits(self._store, key, event, merged, link):
                self._unsent[key], has_doubts = unsent, True
            has_doubts |= self._note_unmerged(key, merged, link)
            has_doubts |= omissions is not None and omissions.note(key, event, merged, link)
        return found, has_doubts

    def _note_unmerged(self, key: str, merged: Merged, link: Link) -> bool:
        if is_unmerged := not is_merged(merged, self.side.flow.link, link):
            self.unmerged[key] = merged.inputs.get(self.side.flow.link)
        return is_unmerged

    def standings(self, mismatches: list[Mismatch], *, takes_unknown: bool = False) -> list[Standing]:
        """Return for each whether its difference counts.  A source's unknown row does if it `takes_unknown`."""
        if self.side.flow.inbound:
            takes_all = self.side.flow.backfill or takes_unknown
            is_known = (each.event is None or each.link.known or each.link.pending for each in mismatches)
            return ["counts" if takes_all or each else "foreign" for each in is_known]
        claims = self._claims.of([each.key for each in mismatches]) if mismatches and self._claims.any else {}
        statuses = {key: claim.status for key, claim in claims.items()}
        held = held_rows.among(self._store, self.side.flow.entity, [each.key for each in mismatches])
        return ["held" if one.key in held else self._in_target(one, statuses.get(one.key, "")) for one in mismatches]

    def _in_target(self, mismatch: Mismatch, claim: str) -> Standing:
        if mismatch.event is None:
            return "expired" if self.has_expiry else "counts"
        is_extra = mismatch.differences[0].kind == "extra"
        if claim == "held":
            return "held"
        if claim == "spared" or (is_extra and (claim == "foreign" or self._is_shared)):
            return "foreign"
        return "unknown" if is_extra and not mismatch.merged.version else "counts"

    @cached_property
    def has_expiry(self) -> bool:
        """Whether the system drops records by design."""
        return self._connector.records_expire(self.side.flow)

    @cached_property
    def _is_shared(self) -> bool:
        """Whether another flow writes to the same resource."""
        own = self.side.flow
        others = (flow for flow in self._connector.flows if flow.outbound and flow.name != own.name)
        return any(flow.resource == own.resource != "" for flow in others)

    def is_news(self, key: str, event: Event, link: Link) -> bool:
        """Whether the hub has missed this state of the record.

        A null usually equals a field that the hub has never seen.  But a copy fills such a field with its default.
        """
        unseen = (column for column, field in self._added_with_default.items() if link.has_never_seen(field))
        if self.side.is_news(key, event, link) or any(event.data.get(each, "") is None for each in unseen):
            return True
        return self._has_undone_update(key, event, link)

    def _has_undone_update(self, key: str, event: Event, link: Link) -> bool:
        """Return whether a row looks unchanged only because the application or a restore has undone a delivery."""
        updates = {} if event.version is None else unechoed_updates(self._store, self.side.route, link, event.version)
        return bool(updates) and self.side.is_news(key, event, replace(link, known=link.known | updates))

    @cached_property
    def _added_with_default(self) -> dict[str, str]:
        """The fields of the columns that a migration has given to a source, by column."""
        flow = self.side.flow
        if flow.table_like and (self._connector.system.type != "sqlite" or is_created_by_hub(self._store, flow)):
            return {}  # the hub has left those nulls, or the log has shown them
        takes_all = flow.inbound and flow.all_columns and not (flow.map or flow.transform or flow.where)
        if not takes_all or (model := load_model(self._store, flow.system, flow.resource)) is None:
            return {}
        added = (each.name for each in model.table.columns if each.name in model.added_at and each.has_default)
        return {column: flow.first_name(column) for column in added}

    def absent(self, *, with_former_keys: bool = False) -> Iterator[list[Mismatch]]:
        """The records that the system should have and has not listed, except those that changed meanwhile.

        A source can neither have nor delete a record from when its `key` had another number of columns.  So those
        are left out, unless `with_former_keys` is set.
        """
        is_unchanged = self.read and self._all_skipped and self.listing.is_store_unchanged  # an empty scan skips none
        if not is_unchanged and (not self._is_window or may_show_deletions(self.side.flow)):
            yield from self._absent(with_former_keys)
        if self._all_agreed:
            self._known.agreed_at = self.listing.log_ends

    def absent_before_deletion(self) -> Iterator[list[str]]:
        """After `listed`: yield the keys of the deleted records whose rows are gone, although no event has said so."""
        for unlisted in self.unlisted_records():
            states = zip(unlisted, self.side.states(self._store, unlisted), strict=True)
            due = {
                key: link
                for key, (merged, link) in states
                if merged.version and not (merged.exists or self.side.expects(merged, link))
            }
            yield self._in_place([key for key, link in due.items() if link.claims_row and link.synced < self.started])

    def absent_without_record(self) -> Iterator[list[str]]:
        """After `listed`: yield the keys of a branch's rows that are gone, and of which it has only the links."""
        prefix = self.side.route.link_prefix
        linked = self._store.bucket.keys(prefix) if self.side.route.rules.at_branch else ()
        for keys in chunks((key.removeprefix(prefix) for key in linked), KEYS_AT_ONCE):
            unlisted = self.unlisted(keys)
            states = zip(unlisted, self.side.states(self._store, unlisted), strict=True)
            bare = {key: link for key, (merged, link) in states if not merged.version}
            yield self._in_place([key for key, link in bare.items() if link.claims_row and link.synced < self.started])

    def repeated_keys(self) -> Counter[str]:
        """After `listed`: by key, how many further rows the system has with it."""
        self._see_skipped()
        return self._seen.repeats

    def unlisted(self, keys: list[str]) -> list[str]:
        """After `listed`: those of the keys under which the system has no row."""
        self._see_skipped()
        return self._seen.absent(keys)

    def _see_skipped(self) -> None:
        while self._skipped:
            self._seen.update(self._skipped.pop().keys)
            self._on_step(False)

    def _absent(self, with_former_keys: bool) -> Iterator[list[Mismatch]]:
        for keys in self.unlisted_records():
            unseen = self._unlike_strangers(keys)
            yield self.expected(unseen if with_former_keys else self._fitting_the_key(unseen)) if unseen else []
            self._on_step(False)

    def unlisted_records(self) -> Iterator[list[str]]:
        """After `listed`: yield the keys of the records, deleted ones included, under which the system has no row.

        Only the first call reads all keys of the entity.  A later one learns of new records from the change log.
        """
        entity, log, search = self.side.flow.entity, ChangeLog(self._store), self._search
        self._see_skipped()
        if search is not None and (changed := log.keys_since(entity, search.log_ends)) is not None:
            earlier = (key for packed in search.packed_keys for key in unpack_keys(packed))
            keys = heapq.merge(earlier, self._seen.absent(sorted(changed)))
            yield from chunks((key for key, _ in groupby(keys)), KEYS_AT_ONCE)
            return
        search, stored = _Search(log.ends(entity), []), record_keys(self._store, entity)
        while (unlisted := self._next_unlisted(stored)) is not None:
            search.packed_keys.append(pack_keys(unlisted))
            yield from chunks(unlisted, KEYS_AT_ONCE) if unlisted else [[]]
        self._search = search

    @in_turn()
    def _next_unlisted(self, stored: Iterator[str]) -> list[str] | None:
        """Return the unlisted ones among the next keys, or None if no keys are left."""
        some = list(islice(stored, SEARCHED_AT_ONCE))
        return self._seen.absent(some) if some else None

    def _fitting_the_key(self, keys: list[str]) -> list[str]:
        flow, columns = self.side.flow, len(self.side.flow.key_paths)
        if not flow.inbound or flow.is_keyless:
            return keys
        return [key for key in keys if len(split_key(key, columns)) == columns]

    def _unlike_strangers(self, keys: list[str]) -> list[str]:
        """Without the keys that a target may have in its own spelling, such as 7 for 007."""
        forms = set(self._strangers.absent([plain_form(key) for key in keys]))
        return [key for key in keys if plain_form(key) in forms]

    def expected(self, keys: list[str]) -> list[Mismatch]:
        """Return a mismatch for each unlisted record that the system should have had all through the pass."""
        side, keys = self.side, self.side.existing(self._store, keys)
        states = list(zip(keys, side.states(self._store, keys), strict=True))
        for key, (merged, link) in states:
            if unsent := side.unsent_row(merged, link):
                self._unsent[key] = unsent
            self._all_agreed &= not (self._note_unmerged(key, merged, link) or unsent)
        missing = [
            Mismatch(key, None, [Difference("missing")], merged, link)
            for key, (merged, link) in states
            if (link.exists if merged.is_held else side.expects(merged, link))
            if not self._is_window or is_recent_and_open(side.flow, link, self.started)
        ]
        self._all_agreed &= not missing
        in_place = set(self._in_place([each.key for each in missing if not self.awaits_rename(each)]))
        self.unjudged += sum(map(self.awaits_rename, missing))
        return [each for each in missing if each.link.synced < self.started and each.key in in_place]

    def awaits_rename(self, mismatch: Mismatch) -> bool:
        """Return whether the office has renamed the record, and the system's link has yet to follow."""
        return self.side.route.link_prefix in mismatch.merged.stand_ins

    def _in_place(self, keys: list[str]) -> list[str]:
        """Return the keys of the records whose rows the listing would have shown.

        A row that the hub is moving can be under either key, and is not recognised under the new one yet.  A record
        whose key still has another row cannot have arrived, and a deletion under that key would be the other's.
        """
        places = Places(Work(self._store), self.side.route)
        keys = [key for key in keys if places.system_key(key) is not None]
        in_place = [key for key in keys if not ((old := places.get(key).location) and places.get(old).move)]
        self.unjudged += len(keys) - len(in_place)
        present = self._renamed_with_rows(places, in_place)
        return [key for key in in_place if key not in present]

    def _renamed_with_rows(self, places: Places, keys: list[str]) -> set[str]:
        """Return the keys of the renamed records whose rows the system has, and the hub has yet to move.

        A listing names each row by the key that its record had then, so a later rename makes the record look unlisted.
        """
        locations = ((key, places.system_key(key)) for key in places.among(keys))
        renamed = [key for key, location in locations if location and places.records_at(location)[-1:] == [key]]
        if not (renamed and self.side.flow.inbound and self._connector.can("look_up")):
            return set()
        writes = [Write(key, self.side.key_data(self._store, key), {}, {}) for key in renamed]
        try:
            rows = self._connector.look_up(self.side.flow, writes)
        except NotImplementedError:
            return set()
        return {key for key, row in zip(renamed, rows, strict=True) if row is not None}

    def doubt_about_absence(self) -> str:
        """After `listed`: why the records that were not listed may exist all the same, if they may."""
        flow = self.side.flow
        if not self.read:
            return f"{flow.system} has listed no records at all."
        if self.keyless and not self._connector.can("fetch"):
            return "The missing records may be those without a readable key."
        if not self._connector.proves_absence(flow):
            return "Nothing says that the listing is complete."
        return self._connector.doubt_about_login(flow)

    def deletions(self, vanished: dict[str, Vanished]) -> Iterator[list[Event]]:
        """Ask the system again, since paging can skip a record.  Yields the events that say what became of them.

        A record that is not `confirmed` afterwards is missing, even if the system has said nothing about it.
        """
        can_fetch = self._connector.can("fetch")
        for refs in chunks(
            (each.ref for each in vanished.values() if can_fetch and each.ref is not None), FETCHED_AT_ONCE
        ):
            events = self._connector.fetch(self.side.flow, refs)
            check_events(events, "fetch")
            self.confirmed.update(key for key, _ in self.side.keyed(self._store, events))
            yield events
            self._on_step(True)
        gone = {key: each for key, each in vanished.items() if not can_fetch or each.ref is None}
        for page in self.listing.second_look() if gone else ():
            self.confirmed.update(key for key in page.keys if gone.pop(key, None))
            yield []
            self._on_step(True)
        for keys in chunks(gone, KEYS_AT_ONCE):
            yield [self._deletion(key, gone[key].version) for key in self._in_place(keys)]

    def _deletion(self, key: str, version: Version) -> Event:
        """At the last known version, so that anything that the system reports afterwards overrides it."""
        route = self.side.route
        after = math.nextafter(version, math.inf) if route.rules.history else version
        return Event("", self.side.key_data(self._store, key), deleted=True, version=after)
