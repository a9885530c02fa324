"""Converts a record between its expanded and its settled form.

`settle` checks its result by expanding it again, so a state that the settled form cannot express stays expanded.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Mapping
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.merged import Merged, Winner
from crdtsync.hub.records.settled import Creation, Settled, SettledLink
from crdtsync.hub.records.unmerged import as_taken
from crdtsync.hub.spec import STORE
from crdtsync.hub.store.links.edit import (
    BLANK,
    EXISTS,
    NEVER,
    UNKNOWN,
    Edit,
    Snapshot,
    Time,
    Version,
    fields_of,
    time_of,
)
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.links.marks import Basis, Mark, is_packable, packed_edits, unpack_edits, unpacked_time


def system_of(link_name: str) -> str:
    return link_name.partition(".")[0]


# -- expanding


def expand(settled: Settled) -> tuple[Merged, dict[str, Link]]:
    """The merged state, and the links by name.  They share no container with `settled`."""
    links = {link.name: _expanded_link(settled, index) for index, link in enumerate(settled.links)}
    systems = [system_of(link.name) for link in settled.links]
    winners = {
        name: Winner(systems[settled.winners.get(name, 0)], unpacked_time(settled.time_of(name)))
        for name in settled.values
    }
    winners[EXISTS] = Winner(systems[0], settled.created)
    merged = Merged(settled.version, settled.time, settled.correlation, True, False, dict(settled.values), winners)
    merged.store_edits = links.pop(STORE).edits.copy() if STORE in links else {}
    merged.conflicts = {name: replace(mark) for name, mark in settled.conflicts.items()}
    merged.traces = list(settled.traces)
    for short in settled.links:
        if short.creation is Creation.ELSEWHERE:
            if edits := links.pop(short.name).edits:
                merged.taken = {**(merged.taken or {}), short.name: as_taken(edits)}
            if short.ref:
                merged.inputs[short.name] = short.ref
    return merged, links


def _expanded_link(settled: Settled, index: int) -> Link:
    short, values = settled.links[index], settled.values
    known = {} if short.creation in (Creation.SENT, Creation.ANSWERED) else {**short.known(values), EXISTS: True}
    original = [name for name in values if name not in settled.winners and name not in short.lacks]
    edits: dict[str, Edit] = {}
    marks: dict[str, Mark] = {}
    if short.created is not None:
        edits = {name: _first_edit(values[name], short.created) for name in original}
        edits[EXISTS] = _first_edit(True, short.created)
    for name, edit in short.edits.items():
        has_records_value = settled.winners.get(name) == index and edit.value is None
        edits[name] = replace(edit, value=values[name] if has_records_value else edit.value)
    unpack_edits(edits, marks)
    written = _written_by_creation(settled, short.creation, original, known)
    pending = {**values, EXISTS: True} if short.creation is Creation.ANSWERED else {}
    places: dict[str, Version] = {}
    for name, seen in short.seen.items():
        written[name] = _arrived(known.get(name), seen)
    for name, write in short.pending.items():
        written[name] = Written(write.value, write.value, write.time, written[name].seen)
        pending[name] = write.value
        if write.version is not None:
            places[name] = write.version
    return Link(
        short.version,
        known,
        edits,
        short.ref,
        short.synced,
        written=written,
        pending=pending,
        pending_versions=places,
        marks=marks,
    )


def _written_by_creation(
    settled: Settled, creation: Creation, original: list[str], known: Snapshot
) -> dict[str, Written]:
    """Return what the hub's creation of the record has written."""
    if creation in (Creation.NONE, Creation.ELSEWHERE):
        return {}
    values, echoed = settled.values, creation in (Creation.ECHOED, Creation.DONE)
    if creation is Creation.DONE:
        written = {name: _arrived(known[name], settled.time_of(name)) for name in original}
    elif creation is Creation.ANSWERED:
        written = {name: Written(value, value, settled.time_of(name)) for name, value in values.items()}
    else:
        written = {name: Written() for name in values}
    written[EXISTS] = Written(True, True, settled.created, settled.created if echoed else NEVER)
    return written


def _first_edit(value: Any, created: Time) -> Edit:
    return Edit(BLANK if value is None else created, value, None, NEVER)


def _arrived(known: Any, time: Time) -> Written:
    """A write that the system has stored unchanged, and echoed.  Its value no longer matters."""
    return Written(known, known, time, time)


# -- settling


def settle(
    merged: Merged, links: Mapping[str, Link], counters: Container[str] = (), branches: Mapping[str, Link] = {}
) -> Settled | None:
    """Return the settled form of a record, or None if it has none.

    `links` are, by name, those that go into the row, and `branches` all others, which keep their own rows.
    """
    if not merged.exists or merged.deleted_at != NEVER or merged.decisions or EXISTS not in merged.winners:
        return None
    if any(mark.kind for mark in merged.conflicts.values()):
        return None
    if not all(_is_at_rest(link, merged.inputs.get(name)) for name, link in links.items()):
        return None
    wanted = {name: essentials(link) for name, link in links.items()}
    editors = dict(wanted)
    for name, link in branches.items():
        if not _has_ordinary_edits(link, merged):
            return None
        if link.edits or name in merged.inputs:
            editors[name] = Link(
                known=merged.values, edits=link.edits.copy(), ref=merged.inputs.get(name, ""), marks=link.marks.copy()
            )
    if merged.store_edits:
        editors[STORE] = Link(known={**merged.values, EXISTS: True}, edits=merged.store_edits)
    settled = _compress(merged, editors, counters)
    if settled is None:
        return None
    for short in settled.links:
        if short.name in branches:
            short.creation = Creation.ELSEWHERE
    inputs = {name: id for name, id in merged.inputs.items() if name in branches}
    taken = {name: edits for name, edits in (merged.taken or {}).items() if name in branches} or None
    plain = replace(merged, inputs=inputs, taken=taken, traces=settled.traces, mirrored=None, last_settled=None)
    return settled if expand(settled) == (plain, wanted) else None


def awaits_original(links: Collection[Link]) -> bool:
    """Return whether a counter rests on the echo of a forgotten insert, and a log may still bring the original row.

    A settled row has no place for the mark that keeps the original from counting again.
    """
    if not any(mark.is_copied_total for link in links for mark in link.marks.values()):
        return False
    bases = {link.basis(EXISTS, edit.time) for link in links if (edit := link.edits.get(EXISTS))}
    return bases == {Basis.ECHOED} and not all(link.known for link in links)


def without_doubts(link: Link, merged: Merged, counters: Container[str]) -> Link:
    """Return a link without the marks that only a comparison needs, and without the marked edits that have lost it."""
    edits, marks = dict(link.edits), {}
    for name, mark in link.marks.items():
        if name not in edits or mark.time != edits[name].time:
            continue
        has_lost = name != EXISTS and name not in counters and edits[name].value != merged.values.get(name)
        is_undelivered = mark.basis is Basis.FOUND and has_lost and link.known.get(name) == edits[name].value
        if is_packable(name, mark) or is_undelivered:
            marks[name] = mark
        elif has_lost:
            del edits[name]
    return replace(link, edits=edits, marks=marks)


def _has_ordinary_edits(link: Link, merged: Merged) -> bool:
    """Return whether the system has never deleted the row, and no edit rests on a doubt.

    In a settled row the last edit wins, so it has no place for a cascade that has lost to an earlier edit.
    """
    if (existence := link.edits.get(EXISTS)) is not None and existence != _first_edit(True, existence.time):
        return False
    return all(
        is_packable(name, mark)
        or mark.time != time_of(link.edits.get(name))
        or (mark.followed and link.edits[name].value == merged.values.get(name))
        for name, mark in link.marks.items()
    )


def _is_at_rest(link: Link, merged_input: str | None) -> bool:
    """Whether the system has the record, no write to it is in flight, and its edits are merged."""
    busy = link.pending or link.intent or link.history or link.refused or link.versions
    return not busy and link.known.get(EXISTS) is True and link.unmerged in ("", merged_input)


def essentials(link: Link) -> Link:
    """A link without what has no effect any more.  The settled form keeps exactly this."""
    written = dict(link.written)
    for name, write in link.written.items():
        is_known = name in link.known or write.value is None
        if name != EXISTS and is_known and equal(write.value, write.stored) and write.time == write.seen:
            written[name] = _arrived(link.known.get(name), write.seen)
    return replace(link, written=written, correlation="", unmerged="", traces=[])


def _compress(merged: Merged, links: dict[str, Link], counters: Container[str]) -> Settled | None:
    creator = _winning_link(merged, links, EXISTS)
    if creator is None:
        return None
    names = [creator, *(name for name in links if name != creator)]
    settled = Settled(merged.version, merged.time, merged.correlation, True, False, merged.values)
    settled.links = [_short_link(name, links[name], merged.values) for name in names]
    settled.conflicts, settled.traces = merged.conflicts, merged.current_traces()
    for field in merged.values:
        winner = _winning_link(merged, links, field, is_counter=field in counters)
        if winner is None:
            return None
        if winner == creator and _is_original(settled, field):
            for link in settled.links:
                link.edits.pop(field, None)
                link.seen.pop(field, None)
        else:
            settled.winners[field] = index = names.index(winner)
            edits = settled.links[index].edits
            if equal(edits[field].value, merged.values[field]):
                edits[field] = replace(edits[field], value=None)
    return settled


def _winning_link(merged: Merged, links: dict[str, Link], field: str, *, is_counter: bool = False) -> str | None:
    value = True if field == EXISTS else merged.values[field]
    for name, link in links.items():
        edit = link.edits.get(field)
        if edit is None or not (is_counter or equal(edit.value, value)):
            continue
        if Winner(system_of(name), edit.time) == merged.winners.get(field):
            return name
    return None


def _short_link(name: str, link: Link, values: dict[str, Any]) -> SettledLink:
    """With an explicit state of every field."""
    known = fields_of(link.known)
    return SettledLink(
        name,
        link.version,
        link.synced,
        link.ref,
        created=link.edits[EXISTS].time if EXISTS in link.edits else None,
        creation=Creation.DONE if EXISTS in link.written else Creation.NONE,
        edits=fields_of(packed_edits(link.edits, link.marks)),
        seen={field: write.seen for field, write in link.written.items() if field != EXISTS},
        differs={field: value for field, value in known.items() if not equal(values.get(field, UNKNOWN), value)},
        lacks=[field for field in values if field not in known],
    )


def _is_original(settled: Settled, field: str) -> bool:
    """Whether every link's state of a field follows from the record's creation."""
    value = settled.values[field]
    time = BLANK if value is None else settled.created
    for link in settled.links:
        has_field = field not in link.lacks
        edit = _first_edit(value, link.created) if has_field and link.created is not None else None
        seen = time if has_field and link.creation is Creation.DONE else None
        if (link.edits.get(field), link.seen.get(field)) != (edit, seen):
            return False
    return field not in settled.links[0].lacks
