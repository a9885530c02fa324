"""Makes one record of the rows that nodes have written for it concurrently, as around a failover.

- The merged state is that with the latest version, with the services' edits, the decisions and the
  conflicts of all sides.
- Each link is that which has read furthest in its system, and knows the writes of all sides.  What it has taken
  for a trigger's edit is none if another side has written that field.
- The map has, field by field, the last write of any side.  What a hub has written there is no service's edit.
- If only one side has renamed the record, the others' links and edits follow it to its new key.

The record is then merged as usual.  A row that is not concurrent with the others, but older, changes nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.json_null import as_none
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.records import stored
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.rivals import Rival
from crdtsync.hub.records.unmerged import new_edits
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.stages.merge.lost_updates import is_number, lost_amounts, set_lost_amounts
from crdtsync.hub.stages.merge.merger import Merger
from crdtsync.hub.stages.merge.publishing import Earlier, publish
from crdtsync.hub.stages.merge.renaming import resealed
from crdtsync.hub.stages.merge.write_checks import comparable
from crdtsync.hub.store import state
from crdtsync.hub.store.links import corrections, pending_writes
from crdtsync.hub.store.links.counters import take_back_copy
from crdtsync.hub.store.links.edit import AS_IT_IS, EXISTS, NEVER, UNKNOWN, moved, number_in, time_of, total
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis

NO_LINK = Link()


class _Side(NamedTuple):
    """The record as one node, or the store, has it."""

    row: bytes | None
    merged: Merged
    links: dict[str, Link]  # by prefix
    rival: Rival  # empty for the store

    @property
    def rank(self) -> tuple[bool, int, bool]:
        """Some changes give no new version, such as a conflict that opens.  They all expand the record."""
        return self.merged.erased, self.merged.version, self.row is not None and not stored.is_settled(self.row)

    @property
    def is_deleted(self) -> bool:
        return not self.merged.exists and self.merged.deleted_at > NEVER


def reunite(work: Work, merger: Merger, record: Record, rivals: Sequence[Rival], routes: Collection[Route]) -> None:
    """Join and merge a record that the unit of work has just loaded."""
    records = work.entity(record.entity)
    stored_links = {prefix: work.link(record, prefix) for prefix in records.layout.links}
    shown = _Side(records.row(record.key), record.merged, stored_links, Rival())
    if shown.row is None and all(map(_has_only_removed, rivals)):
        return  # all nodes have removed the record, and a join would store an empty one
    copied = [_side_of(records, rival) for rival in rivals if not rival.former_key]
    sides = _of_one_record(shown, copied)
    latest = max(sides, key=lambda side: side.rank)
    if (renamer := sides[0]).rival.has_renamed:
        left = [rival for rival in rivals if rival.former_key]
        if len(sides) > 1:  # a side that knew the copy has read the change of key as a deletion and a creation
            left = [rival for rival in left if not _side_of(records, rival).is_deleted]
        sides += [_follow_rename(work, merger.fields, record, renamer, rival, routes) for rival in left]
    record.merged, record.merged_changed = stored.read_merged(records.with_shared_links(latest.row)), True
    record.merged.taken = None  # the sides have counted the branches' changes separately
    records.review_stand_ins(record.merged)
    if record.merged.stand_ins or shown.merged.stand_ins or any(rival.has_renamed for rival in rivals):
        # Only a branch moves its link, so the chosen record says whether that or a stand-in counts.
        record.links = {prefix: link for prefix, link in record.links.items() if prefix not in records.layout.branches}
    _choose_links(records, record, sides, latest)
    present = records.map_of(record.key)
    stale = _written_by_hubs(present, shown, copied, latest.merged)
    stale -= merger.fields.ledgers  # the store has joined their movements
    for side in () if record.merged.erased else sides:
        _add_edits(record.merged, side.merged)
        for name, mark in side.merged.conflicts.items():
            merger.conflicts.adopt(record, name, mark)
    values = as_none(record.merged.values)
    cleaned = {name: value for name, value in present.items() if name not in stale}
    records.assumed_maps[record.key] = cleaned | {name: values[name] for name in stale & values.keys()}
    record.cause.forked = _changed_apart(records, copied)
    _take_totals(work, record, copied)
    record.touch(None)
    merger.merge(work, record)
    record.to_merge = False
    _restore_map(record, present, stale, has_ledgers=bool(merger.fields.ledgers))
    if record.merged.version == latest.merged.version:
        _publish_again(records, record, shown.merged)


def _has_only_removed(rival: Rival) -> bool:
    return not (rival.former_key or rival.has_renamed or any(rival.rows.values()))


def _place_created_row(places: Places, route: Route, key: str, renamer: _Side, other: _Side) -> None:
    """Note a row that the other side has created under the record's former key.  The rename knew of no row.

    A node may have sent whatever it has planned, and failed before the answer.  A move that finds no row creates one.
    """
    former = other.rival.former_key
    if route.two_way:
        before, link = (side.links.get(route.link_prefix, NO_LINK) for side in (renamer, other))
        is_created = link.may_exist and not before.may_exist
    else:
        is_created = other.rival.is_successor and route.places in other.rival.freed
    if is_created and key != former and not (places.get(key).location or places.get(former).records):
        if planned := places.get(former).awaits:
            places.abandon_move(planned)
        places.relocate(key, former)


def _follow_rename(
    work: Work, fields: Fields, record: Record, renamer: _Side, rival: Rival, routes: Iterable[Route]
) -> _Side:
    """Return a side as the rename would have left it.  The merge finds its conflicts again under the new key."""
    records = work.entity(record.entity)
    side = _side_of(records, rival)
    for route in routes:
        if route.flow.entity == record.entity and route.moves_rows and route.link_prefix not in records.layout.branches:
            _place_created_row(Places(work, route), route, record.key, renamer, side)
    links = {prefix: resealed(fields, link, record.key) for prefix, link in side.links.items()}
    return _Side(None, replace(resealed(fields, side.merged, record.key), conflicts={}), links, rival)


def _changed_apart(records: EntityWork, copied: Sequence[_Side]) -> list[str]:
    """Return the fields that one side has from a branch and another from the office.

    The last edits would not show that they are concurrent, if a system has made several.
    """
    branches = {records.layout.links[prefix].system for prefix in records.layout.branches}
    winners = [
        (name, winner) for side in copied for name, winner in side.merged.winners.items() if name in side.rival.fields
    ]
    of_office = {name for name, winner in winners if winner.system not in branches}
    return [name for name, winner in winners if winner.system in branches and name in of_office]


def _take_totals(work: Work, record: Record, copied: Sequence[_Side]) -> None:
    """Note what the numbers that several sides have changed would be as counters, less the amounts lost before.

    A branch's link has the sum of its changes, so this starts from a side that lacks only those of branches.  They
    include the amounts that the other sides have lost, so only that side's amounts are kept.
    """
    records, amounts = work.entity(record.entity), lost_amounts(work, record)
    for side in (each for each in copied if each.merged.exists):
        for name in side.rival.fields & {name for each in copied if each is not side for name in each.rival.fields}:
            changes = [_unmerged_change(records, side, prefix, link, name) for prefix, link in record.links.items()]
            has_all_edits = side.merged.store_edits.get(name) == record.merged.store_edits.get(name)
            if has_all_edits and None not in changes and is_number(value := side.merged.values.get(name)):
                record.cause.totals[name], amounts[name] = total([value, *changes]), side.merged.lost.get(name)
    if amounts or record.merged.lost:
        set_lost_amounts(record, amounts)


def _unmerged_change(records: EntityWork, side: _Side, prefix: str, link: Link, name: str) -> Any:
    """Return by how much a system has changed a number without the side's knowledge, or None if that is unknown."""
    if prefix not in records.layout.branches:
        return 0 if time_of(link.edits.get(name)) <= time_of(side.links.get(prefix, NO_LINK).edits.get(name)) else None
    link_name = records.layout.links[prefix].name
    if side.merged.taken is None and link_name in side.merged.inputs:
        return None
    taken = (side.merged.taken or {}).get(link_name, {})
    edits = new_edits(link, taken)
    if name not in edits:
        return 0
    if EXISTS in edits or edits[name].share is None or link.basis(name, edits[name].time) is not Basis.REPORTED:
        return None
    return moved(0, number_in(taken[name].share) if name in taken else 0, number_in(edits[name].share))


def _side_of(records: EntityWork, rival: Rival) -> _Side:
    row = rival.rows.get(records.prefix)
    merged, links = stored.read_merged(row), _links_in(records, row)
    for prefix in records.layout.links:
        if (link_row := rival.rows.get(prefix)) is not None:
            links[prefix] = stored.read_link(link_row, merged)
    return _Side(row, merged, links, rival)


def _links_in(records: EntityWork, row: bytes | None) -> dict[str, Link]:
    _, links = stored.read_record(records.with_shared_links(row))
    return {state.link_prefix(records.entity, name): link for name, link in links.items()}


def _of_one_record(shown: _Side, copied: list[_Side]) -> list[_Side]:
    """Return the sides that have the same record, beginning with the one that has renamed it, if any.

    A rename writes all the office's links.  Another side has another record under the key, unless it has read a copy.
    """
    renaming = [side for side in copied if side.rival.has_renamed]
    if not renaming:
        return [shown, *copied]
    if _has_no_copy(shown, copied):
        return [shown]
    renamer = max(renaming, key=lambda side: side.rank)
    return [renamer, *(side for side in copied if _has_read_insert_of(renamer, side))]


def _has_read_insert_of(renamer: _Side, side: _Side) -> bool:
    """Return whether a side knows the renamed record from the echo of a row that was inserted under the new key."""
    if side.rival.has_renamed or not renamer.rival.is_only_holder:
        return False
    links = (link for prefix, link in side.links.items() if _has_sent(renamer.links.get(prefix, NO_LINK), EXISTS))
    return any(link.basis(EXISTS, time_of(link.edits.get(EXISTS))) is Basis.ECHOED for link in links)


def _has_no_copy(shown: _Side, copied: Sequence[_Side]) -> bool:
    """The row is from before the fork, or from so long after it that its copy has expired."""
    return all(side.row != shown.row for side in copied)


def _choose_links(records: EntityWork, record: Record, sides: Sequence[_Side], latest: _Side) -> None:
    """A link that is stored as it is stays untouched, since another node may run its system."""
    record.inherited = _links_in(records, latest.row)
    for prefix, present in list(record.links.items()):
        if prefix in record.apart:
            continue
        link = _joined(prefix, sides)
        _undo_echoed_edits(link, prefix, sides)
        _count_copied_totals_once(link, prefix, sides)
        if record.merged.erased and link != NO_LINK:
            link = link.erased()
        if prefix in records.link_rows(record.key):
            is_stored = link == present and prefix not in record.outdated
        else:
            is_stored = link == record.inherited.get(prefix, NO_LINK)
        record.links[prefix] = link
        if not is_stored or (records.layout.settles and link != NO_LINK):
            record.dirty[prefix] = AS_IT_IS


def _furthest(prefix: str, sides: Sequence[_Side]) -> Link:
    """Return the link of the side that has read furthest in a system."""
    return max((side.links.get(prefix, NO_LINK) for side in sides), key=lambda link: (link.version, link.synced))


def _joined(prefix: str, sides: Sequence[_Side]) -> Link:
    """The echo of another side's write may still come, and must not pass for an edit."""
    furthest = _furthest(prefix, sides)
    written = dict(furthest.written)
    for side in sides:
        for name, write in side.links.get(prefix, NO_LINK).written.items():
            if name not in written or write.time > written[name].time:
                written[name] = write
    return Link.unpack(replace(furthest, written=written).pack({}))  # a copy that shares nothing


def _undo_echoed_edits(link: Link, prefix: str, sides: Sequence[_Side]) -> None:
    """The echo of another side's write may also have come already, to a side that did not know of the write."""
    echoed = {(one.field, one.time): one for side in sides for one in side.rival.echoed if one.link == prefix}
    links = [side.links.get(prefix, NO_LINK) for side in sides]
    for name in {name for name, _ in echoed} & link.edits.keys():
        last = link.edits[name]
        writers = [other for other in links if name in other.written and other.edits.get(name) != last]
        while writers and (found := echoed.pop((name, time_of(link.edits.get(name))), None)):
            if any(time_of(writer.edits.get(name)) == found.time for writer in writers):
                break  # the writer has read it as an edit too, before its write
            if found.replaced is None:
                corrections.drop_edits(link, [name])
            else:
                corrections.take_edit(link, name, found.replaced)
            if name in link.known and name not in link.pending:
                pending_writes.take_echo(link, name, link.known[name])


def _count_copied_totals_once(link: Link, prefix: str, sides: Sequence[_Side]) -> None:
    """Take back a copied total or its deduction from the original, if the join keeps only one of the two.

    A successor that reads the echo of a forgotten insert first has both.  The side that has sent it has neither.
    """
    for name, mark in list(link.marks.items()):
        is_doubled = mark.is_copied_total and name in link.edits and _is_counted_twice(prefix, name, sides)
        if is_doubled or (mark.is_deduction and name in link.known and _is_copied_total_dropped(name, sides)):
            take_back_copy(link, name)


def _is_counted_twice(prefix: str, name: str, sides: Sequence[_Side]) -> bool:
    """Return whether a side brings the amounts that it has sent to a system, and no chosen link deducts them."""
    marks = (_furthest(other, sides).marks.get(name) for side in sides for other in side.links)
    is_deducted = any(mark and mark.is_deduction for mark in marks)
    return not is_deducted and any(_has_sent(side.links.get(prefix, NO_LINK), name) for side in sides)


def _is_copied_total_dropped(name: str, sides: Sequence[_Side]) -> bool:
    """Return whether a link that counts a copied total gives way to that of the side which has sent the row."""
    return any(
        link.marks[name].is_copied_total and _has_sent(_furthest(prefix, sides), name)
        for side in sides
        for prefix, link in side.links.items()
        if name in link.marks and name in link.edits
    )


def _has_sent(link: Link, name: str) -> bool:
    """Return whether the hub has inserted the link's row with this field."""
    return name in link.written and EXISTS not in link.edits


def _add_edits(merged: Merged, other: Merged) -> None:
    """Those of services and of people, which no link has."""
    for name, edit in other.store_edits.items():
        if edit.time > max(time_of(merged.store_edits.get(name)), merged.deleted_at):
            merged.store_edits[name] = edit
    for name, decision in other.decisions.items():
        known = merged.decisions.get(name)
        if decision.edit.time > max(time_of(known.edit if known else None), merged.deleted_at):
            merged.decisions[name] = decision


def _written_by_hubs(present: dict[str, Any], shown: _Side, copied: Sequence[_Side], latest: Merged) -> set[str]:
    """The fields in which the map differs from the latest side's, because it is as another side has left it."""

    def has_same(merged: Merged, name: str) -> bool:
        """Compare in each side's own form, since the map has parsed a document that a side keeps as text."""
        value = comparable({name: present[name]}, merged.values)[name] if name in present else UNKNOWN
        return bool(merged.values.get(name, UNKNOWN) == value)

    def is_left_by(side: _Side, name: str) -> bool:
        if name not in present and side.rival.has_deleted_map:
            return True
        return (name in side.rival.fields or name in side.merged.store_edits) and has_same(side.merged, name)

    differing = {name for name in present.keys() | latest.values.keys() if not has_same(latest, name)}
    stale = {name for name in differing if any(is_left_by(side, name) for side in copied)}
    return stale | {name for name in differing if _has_no_copy(shown, copied) and has_same(shown.merged, name)}


def _restore_map(record: Record, present: dict[str, Any], stale: set[str], *, has_ledgers: bool) -> None:
    """The merge has taken the stale fields for current."""
    values = record.merged.values
    surplus = stale & present.keys() - values.keys()
    if surplus and not (has_ledgers and record.merged.exists):
        record.delete, record.updates = True, dict(values)
    else:  # a new map would lack the movements, so a surplus field becomes null
        record.updates |= {name: values.get(name) for name in surplus | (stale & values.keys())}


def _publish_again(records: EntityWork, record: Record, shown: Merged) -> None:
    """The store has shown an older side's row for a while, and one-way flows may have delivered that."""
    merged = record.merged
    if (merged.exists, merged.values) != (shown.exists, shown.values):
        records.changes += publish(record, Earlier(shown.values, ()) if shown.exists else None)
