"""Two databases have each given a generated key to a new row, before either had the other's.

A key that the application has chosen counts too, unless `key_clash = "merge"`.  Rows under such a key are one row if
they differ only in counters, which add up, and in the fields of `time_stamps.py`.

If the rows differ, that is a conflict of the kind `creation` about the whole record.  The record keeps the values that
it has, and no database is updated.  The conflict ends when a person chooses a row, when the rows become equal, or when
one of them is deleted or gets another key.  Such a deletion is not passed on, since it is not about the other row.

Two new rows that refer to such a record are different even if their values are equal, since each has its own parent.
`outbound/ordered/disputed_parents.py` holds back the other rows that refer to it.

A row that the hub has inserted is a copy, even if only its echo says so, as after a restore of the hub or a failover.
Rows that a backfill has found in both databases are two rows if they differ, as far as `ask_above` says.  With
ranges and interleaving they always are, since such rows got their id while nothing kept the ids apart.
Other sources, such as a payment's webhook, use a key to name a record that exists, so their rows only edit it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from itertools import combinations
from typing import Any, NamedTuple

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.records.generated_keys import has_generated_key, keys_can_clash
from crdtsync.hub.records.joining import shared_counters
from crdtsync.hub.records.merged import WHOLE_RECORD, ConflictMark
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.unmerged import is_merged
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.ids.enforced import EnforcedKeys
from crdtsync.hub.rules.ids.keys import as_id
from crdtsync.hub.rules.privacy.joins import key_fields, row_of, texts
from crdtsync.hub.spec import Field, Flow, HubConfig
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import Candidate
from crdtsync.hub.stages.merge.time_stamps import ignorable_stamps
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.links.edit import (
    ACCUMULATING,
    EXISTS,
    INITIAL,
    NEVER,
    Edit,
    fields_of,
    without_reinsertions,
)
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.pii import masked

KIND = "creation"
URGENT = Field(merge="manual", deadline=Seconds(0))  # it is overdue at once, since rows that refer to it are in doubt
KEYS_SECONDS = 1.0  # for which the foreign keys of all tables are not read again
SHOWN_MAX = 500  # characters of a row
REASON = (
    "Two databases have generated this key for different rows. To keep both, give one of them another id, or insert it "
    'again and delete the old one. Choosing a side overwrites the other row. ids = "local" prevents such conflicts.'
)
REASON_FOR_CHOSEN_KEY = (
    "Two databases have inserted different rows under this key. To keep both, give one of them another key, together "
    "with the rows that refer to it. Choosing a side overwrites the other row, and the chosen row gets the children of "
    "both."
)
REASON_FOR_CHILD = (
    "Two databases have inserted a row under this key, and have different rows for its parent {}. Resolve that "
    "conflict first. If this one is still open afterwards, choose a side, which overwrites the other row."
)
REASON_AT_START = (
    "Two databases had different rows under this key before the hub started. If it is one row that was edited, choose "
    "the side that is right. To keep both, give one of them another id, and check the rows that refer to it."
)
REASON_FOR_COPIES = (
    "The table has no key, and before the hub started, two databases differed in how often they had this row, or in "
    "its spelling. Choose the side that is right."
)


class Creator(NamedTuple):
    """A system that has created or deleted the record by itself."""

    route: Route
    link: Link
    edit: Edit

    @property
    def name(self) -> str:
        return self.route.flow.link

    @property
    def basis(self) -> Basis:
        return self.link.basis(EXISTS, self.edit.time)


class Creations:
    """Opens and closes the conflicts about the new rows of one entity."""

    def __init__(
        self, config: HubConfig, routes: Sequence[Route], conflicts: Conflicts, creations_of: Callable[[str], Creations]
    ) -> None:
        """`routes` are those that read its records.  `creations_of` finds this object for another entity."""
        self._config, self._routes, self._conflicts = config, routes, conflicts
        self._creations_of = creations_of
        self._enforced: dict[str, tuple[float, dict[str, dict[str, str]]]] = {}  # by system, with the time of reading
        # With local ids, the rows under one of the hub's keys are always one record.
        shared = [route for route in routes if route.mapper.fields.entity.ids != "local"]
        self._ask_above = next((route.mapper.fields.entity.ask_above for route in shared), None)
        self._are_ids_apart = any(route.mapper.fields.entity.ids != "shared" for route in shared)
        self.are_watched = len(shared) > 1 and any(route.two_way for route in shared)

    def review(self, work: Work, record: Record, *, has_remote_edits: bool) -> dict[str, Any] | None:
        """Open, update or close the conflict.  Returns the values that the record must get in spite of its edits."""
        is_open = bool(record.merged.open_conflict(WHOLE_RECORD))
        is_news = has_remote_edits or record.inserted or record.edited is None or EXISTS in record.edited
        if not (is_open or (self.are_watched and is_news)):
            return None
        creators = self._creators(work, record)
        if len(creators) < 2 and not is_open:
            return None
        rows = [each for each in creators if self._has_its_own_row(record, each)]
        if len(rows) > 1:
            if is_open and self._have_become_equal(work, record, rows):
                self._conflicts.close(record, WHOLE_RECORD, "lapsed", None, reason="The rows have become equal.")
                return _values(rows[0], _started_counters(rows))
            if is_open or self._collide(work, record, rows):
                self._open(work, record, rows)
            return None
        if is_open:
            self._conflicts.close(record, WHOLE_RECORD, "lapsed", None, reason="One of the rows has gone.")
        if rows and (is_open or self._was_deleted_unseen(work, record, rows[0], creators)):
            return _values(rows[0])
        return None

    def is_disputed(self, work: Work, record: Record, children: Collection[str] = ()) -> bool:
        """Return whether the record has a conflict of this kind, or will get one from edits that await their merge.

        `children` are the names of the records that have led to this one, at which a cycle of references ends.
        """
        if record.merged.open_conflict(WHOLE_RECORD):
            return True
        links = ((route.flow.link, work.link(record, route.link_prefix)) for route in self._routes)
        if not record.to_merge and all(is_merged(record.merged, name, link) for name, link in links):
            return False
        rows = [each for each in self._creators(work, record) if self._has_its_own_row(record, each)]
        return len(rows) > 1 and bool(self._are_different(work, record, rows, children))

    def first(self, work: Work, record: Record) -> str:
        """Return the name of the link whose row is the oldest."""
        return next(each.name for each in self._creators(work, record) if self._has_its_own_row(record, each))

    def chosen(self, work: Work, record: Record, value: Any) -> dict[str, Any] | None:
        """Return the values of the row that a side of the conflict shows, or None if there is no such side."""
        rows = [each for each in self._creators(work, record) if self._has_its_own_row(record, each)]
        counters = _started_counters(rows)
        return next((_values(each, counters) for each in rows if str(value).startswith(_heading(each))), None)

    def _creators(self, work: Work, record: Record) -> list[Creator]:
        """Return the systems that have created or deleted the record by themselves, the earliest first."""
        routes = (route for route in self._routes if _may_choose_keys(work, route))
        links = [(route, _with_removed_row(record, work.link(record, route.link_prefix))) for route in routes]
        edits = ((route, link, without_reinsertions(link.edits.get(EXISTS))) for route, link in links)
        found = [Creator(route, link, edit) for route, link, edit in edits if edit is not None]
        return sorted(found, key=lambda each: each.edit.time)

    def _has_its_own_row(self, record: Record, creator: Creator) -> bool:
        if not (creator.edit.value and creator.link.known.get(EXISTS)) or creator.basis is Basis.ECHOED:
            return False
        is_open = bool(record.merged.open_conflict(WHOLE_RECORD))
        if is_open and not _has_received(creator, creator.edit.time):
            return True
        return creator.edit.time > record.merged.deleted_at or creator.name in record.inserted

    def _collide(self, work: Work, record: Record, rows: list[Creator]) -> bool:
        are_different = self._are_different(work, record, rows)
        if are_different is False:  # the mark keeps them from being compared again
            record.merged.conflicts[WHOLE_RECORD] = ConflictMark("", "", rows[-1].edit.time)
            record.merged_changed = True
        return bool(are_different)

    def _are_different(
        self, work: Work, record: Record, rows: list[Creator], children: Collection[str] = ()
    ) -> bool | None:
        """Return whether the rows stand for different things, or None if there is no reason to compare them."""
        earlier, later = rows[0], rows[-1]
        mark = record.merged.conflicts.get(WHOLE_RECORD)
        if mark is not None and mark.since is not None and later.edit.time <= mark.since:
            return None
        if self._differed_at_start(work, record, rows):
            return True
        is_no_copy = _is_newer_than_return(work, earlier, later)
        if not any(each.route.two_way for each in rows) or not (is_no_copy or _has_new_row(work, record, rows)):
            return None
        if not any(keys_can_clash(work.state, each.route) for each in rows):
            return None
        if sum(not _is_supplement(each, rows) for each in rows) < 2:
            return None
        has_received = _has_received(later, earlier.edit.time) or _has_received(earlier, later.edit.time)
        if has_received and not (record.inserted or is_no_copy):
            return None
        # Under a chosen key, such as a day, both sites may have begun one sum.
        ignored = set() if _is_generated(work, rows) else _sums(rows) | self._stamps(work, record, rows)
        if earlier.edit.time <= INITIAL:  # an insert may have replaced an old row that the hub had yet to read
            ignored.update(shared_counters(earlier.route.flow))
        return _differ(rows, ignored) or bool(self._disputed_parent(work, record, rows, children))

    def _disputed_parent(self, work: Work, record: Record, rows: list[Creator], children: Collection[str] = ()) -> str:
        """Return the name of a disputed record to which all of these new rows refer, or ""."""
        flow, children = rows[0].route.flow, {*children, record.name}
        if _are_old(rows) or not (foreign_keys := self._foreign_keys(work, flow)[flow.entity]):
            return ""
        both = [row_of(key_fields([flow]), record.key, _values(each)) for each in rows]
        for field, entity in (each for each in foreign_keys.items() if each[1] in self._config.entities):
            (first, *others), creations = {texts(row, [field]) for row in both}, self._creations_of(entity)
            if first and not others and creations.are_watched and f"{entity}:{first[0]}" not in children:
                # The unit of work is being merged, so it must not get further records.
                is_loaded = entity in work.entities and first[0] in work.entities[entity].expanded
                reader = work if is_loaded else Work(work.state)
                if creations.is_disputed(reader, parent := reader.record(entity, first[0]), children):
                    return parent.name
        return ""

    def _foreign_keys(self, work: Work, flow: Flow) -> dict[str, dict[str, str]]:
        """Return them by entity, with those that only the flow's database has."""
        read_at, found = self._enforced.get(flow.system, (-math.inf, {}))
        if (now := work.state.clock.monotonic()) > read_at + KEYS_SECONDS:
            found = EnforcedKeys.as_last_seen(self._config, work.state, flow.system).by_entity()
            self._enforced[flow.system] = now, found
        return found

    def _have_become_equal(self, work: Work, record: Record, rows: list[Creator]) -> bool:
        """Return whether one row can stand for all.  Two counters may be equal by chance, so then the stamps count."""
        stamps = set() if _sums(rows) else self._stamps(work, record, rows)
        return not (_differ(rows, stamps.union(_started_counters(rows))) or self._disputed_parent(work, record, rows))

    def _stamps(self, work: Work, record: Record, rows: list[Creator]) -> set[str]:
        """Return the time stamps in which the rows may differ.  Under a generated key there are none."""
        if _is_generated(work, rows) or _are_old(rows):
            return set()
        flow = rows[0].route.flow
        return ignorable_stamps(self._foreign_keys(work, flow), flow, record.key, [_values(each) for each in rows])

    def _differed_at_start(self, work: Work, record: Record, rows: list[Creator]) -> bool:
        """Return whether two-way tables had different rows before the hub, of which nobody has been told."""
        limit, id = self._ask_above, as_id(record.key)
        if limit is None and self._are_ids_apart and id is not None:
            limit = 0 if any(has_generated_key(work.state, each.route.flow) for each in rows) else None
        if limit is None or (limit and id is not None and id <= limit):
            return False
        for one, other in combinations([each for each in rows if each.route.two_way], 2):
            ours, theirs = _values(one), _values(other)
            names = [
                name for name in ours.keys() & theirs.keys() if _must_agree(one, name) and _must_agree(other, name)
            ]
            differing = {name for name in names if not same(ours[name], theirs[name])}
            if any(_is_as_found(one, name) and _is_as_found(other, name) for name in differing):
                return True
            # An update can bring a row before the backfill does, but changes few of its fields.
            is_met_now = EXISTS in (record.edited or ()) and not (one.link.written or other.link.written)
            if is_met_now and differing and len(differing - self._stamps(work, record, rows)) > max(1, len(names) / 2):
                return True
        return False

    def _was_deleted_unseen(self, work: Work, record: Record, row: Creator, creators: list[Creator]) -> bool:
        """Return whether the last deletion is that of another row, which had the key at the same time."""
        deleters = [each for each in creators if not each.edit.value and each.edit.time >= row.edit.time]
        if any(each.link.basis(EXISTS, each.edit.after) is not Basis.REPORTED for each in deleters):
            return False
        if row.name in record.inserted:
            is_unseen = bool(deleters) or record.merged.deleted_at >= row.edit.time
            is_unseen &= not any(_replaces_deleted_row(row, each) for each in deleters)
        else:
            is_unseen = bool(deleters) and all(
                each.name in record.inserted and not _has_received(each, row.edit.time) for each in deleters
            )
        return is_unseen and row.route.two_way and keys_can_clash(work.state, row.route)

    def _open(self, work: Work, record: Record, rows: list[Creator]) -> None:
        systems = [each.route.flow.system for each in rows]
        sides = []
        for system, each in zip(systems, rows, strict=True):
            name = system if systems.count(system) == 1 else each.name
            sides.append(Candidate(name, each.name, each.edit.time, _shown(each), None, NEVER))
        reason = REASON if _is_generated(work, rows) else REASON_FOR_CHOSEN_KEY
        if parent := self._disputed_parent(work, record, rows):
            reason = REASON_FOR_CHILD.format(parent)
        if _are_old(rows):
            reason = REASON_FOR_COPIES if rows[0].route.flow.is_keyless else REASON_AT_START
        self._conflicts.open(record, WHOLE_RECORD, URGENT, KIND, sides, reason)
        record.merged.conflicts[WHOLE_RECORD].since = rows[-1].edit.time


def _are_old(rows: list[Creator]) -> bool:
    """Return whether all rows are from before the hub."""
    return all(each.edit.time <= INITIAL for each in rows)


def _is_generated(work: Work, rows: list[Creator]) -> bool:
    return any(has_generated_key(work.state, each.route.flow) for each in rows)


def _with_removed_row(record: Record, link: Link) -> Link:
    """A row that the hub has taken out of the system in which it was entered still claims its key."""
    is_elsewhere = link.is_removed and record.merged.exists and not link.known.get(EXISTS)
    return replace(link, known={**record.merged.values, EXISTS: True}) if is_elsewhere else link


def _may_choose_keys(work: Work, route: Route) -> bool:
    """Return whether a system generates keys, or is a database that also gets the new rows of the others."""
    return has_generated_key(work.state, route.flow) or (route.two_way and route.exact and route.flow.creates)


def _has_new_row(work: Work, record: Record, rows: list[Creator]) -> bool:
    """Return whether one of the rows was inserted while the hub followed all of their tables.

    An update can show an old row first, and a database that joins later can have a copy of any earlier row.
    """
    if any(each.name in record.inserted for each in rows):
        return True
    backfills = {each.name: work.state.rows.get(state.BACKFILLS + each.route.flow.name, {}) for each in rows}
    joined = max((backfills[each.name].get("started", 0) for each in rows if each.edit.time <= INITIAL), default=0)
    for each in rows:
        finished = backfills[each.name].get("finished")
        if each.route.flow.backfill and finished is not None and each.edit.time > max(finished, joined):
            return True
    return False


def _is_newer_than_return(work: Work, found: Creator, logged: Creator) -> bool:
    """A table that returns to the file gets no write until it is read, so it cannot have a copy of a newer row."""
    if found.edit.time > INITIAL or logged.edit.time <= INITIAL:
        return False
    holder = decisions.holder_of(work.state, found.route.flow)
    return holder.copy is None and 0 < holder.resumed_at < logged.edit.time


def _must_agree(creator: Creator, name: str) -> bool:
    """Return whether the file leaves it open what becomes of two first values of a field."""
    flow = creator.route.flow
    is_exempt = name in flow.read_only or name in flow.write_only or flow.tolerates(name)
    return not is_exempt and (name not in flow.fields or flow.fields[name].merge in ("lww", "fww", "manual"))


def _is_as_found(creator: Creator, name: str) -> bool:
    """Return whether a field still has the value that a backfill has found."""
    edit = creator.link.edits.get(name)
    is_old = edit is not None and max(edit.time, creator.edit.time) <= INITIAL
    return is_old and name not in creator.link.written


def _is_supplement(creator: Creator, rows: list[Creator]) -> bool:
    """Return whether a table is only read and has just some fields.  In SQLite, any integer key looks generated."""
    return not creator.route.two_way and any(_values(creator).keys() < _values(each).keys() for each in rows)


def _has_received(creator: Creator, time: float) -> bool:
    """Return whether the system has got a value from the hub that is as recent as an edit."""
    return any(written.seen >= time for written in creator.link.written.values())


def _replaces_deleted_row(row: Creator, deleter: Creator) -> bool:
    """Return whether a row was inserted in place of the very row that another system has deleted."""
    created_at = deleter.edit.after  # of the deleted row
    if row.edit.old is not False or row.edit.after <= created_at:
        return False
    return created_at <= INITIAL or _has_received(row, created_at) or _has_received(deleter, created_at)


def _sums(rows: list[Creator]) -> set[str]:
    return {name for name, field in rows[0].route.flow.fields.items() if field.merge in ACCUMULATING}


def _started_counters(rows: list[Creator]) -> list[str]:
    """Return the counters that `starts.py` compares, since the rows are from before the hub."""
    return shared_counters(rows[0].route.flow) if _are_old(rows) else []


def _values(creator: Creator, without: Collection[str] = ()) -> dict[str, Any]:
    left_out = {*creator.route.mapper.fields.ledgers, *without}
    return {name: value for name, value in fields_of(creator.link.known).items() if name not in left_out}


def _differ(rows: list[Creator], ignored: Collection[str] = ()) -> bool:
    pairs = combinations(map(_values, rows), 2)
    shared = ((one, other, name) for one, other in pairs for name in one.keys() & other.keys())
    return not all(name in ignored or same(one[name], other[name]) for one, other, name in shared)


def _heading(creator: Creator) -> str:
    return f"The row in {creator.name}: "


def _shown(creator: Creator) -> str:
    values = ", ".join(f"{name} = {value}" for name, value in sorted(masked(_values(creator)).items()))
    return _heading(creator) + values[:SHOWN_MAX]
