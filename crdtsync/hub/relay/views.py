"""Leaves out of a row what a site may not see: values outside its subset, and what concerns only other sites.

That also keeps most of their changes off a site's link.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from msgspec.structs import replace

from crdtsync.hub.kit import codec
from crdtsync.hub.records.duplicates import decode_forward
from crdtsync.hub.records.merged import NUMBER_OF_COPIES, Merged, StandIn
from crdtsync.hub.records.stored import read_merged, read_published
from crdtsync.hub.records.unmerged import as_taken
from crdtsync.hub.recovery import held_rows, open_gaps
from crdtsync.hub.spec import COPIES
from crdtsync.hub.stages.merge import contested_deletions, oversold, starts
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, fields_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import undo_log
from crdtsync.hub.store.logs.change_log import Change
from crdtsync.hub.store.state import State

Value = dict[str, Any]
# What a site gets of a task's status.  The rest can quote keys and values, as warnings and the runs of a saga do.
OF_TASK = (
    "state", "failures", "succeeded", "waiting_for", "read_until", "backlog", "gauges", "has_looked", "clock_ahead",
    "reviewed", "incomplete",
)  # fmt: skip
# The kinds of conflict that quote only their own record.  Others name a document, or show another row with its key.
ABOUT_ONE_RECORD = ("manual", "review", "negative", "error", starts.KIND, oversold.KIND, NUMBER_OF_COPIES)
ERROR = "See `crdtsync hub status` at the office."
BEAT_SHARE = 0.5  # of the time for which the office's hub rests, after which a site gets a heartbeat without news

_unpacked = lru_cache(16)(state.unpack_row)  # each site gets a view of the same row
_decode_request, _decode_outcome = codec.decoder(undo_log.Request), codec.decoder(undo_log.Outcome)


def record_outside(packed: bytes | None, copy: bytes | None, system: str, links: Mapping[str, Link]) -> bytes:
    """Return what a site needs of a record to see that its edits are merged, and to remove its row.

    The values are those of the site's `links`, which are given by name, and otherwise those of its `copy`.
    """
    record, values = read_merged(packed), read_published(copy).values
    for link in links.values():
        values |= {name: link.present(name) for name in fields_of(link.known)}
    if COPIES in record.values:  # a row without a key cannot have other values
        values = record.values | values
    view = Merged(record.version, record.time, exists=True, values=values, withdrawn=record.withdrawn)
    view.conflicts, view.inputs, view.deleted_at = record.conflicts, record.inputs, record.deleted_at
    view.winners, view.taken = record.winners, {name: as_taken(link.edits) for name, link in links.items()}
    view.stand_ins = _own_stand_ins(record, system)
    return view.pack()


def deleted_record(packed: bytes | None, system: str, link_names: Collection[str]) -> bytes | None:
    """Return what a record says about its deletion.  The rest has values that it may have got outside the subset."""
    record = read_merged(packed)
    view = replace(record, mirrored=None, last_settled=None, lost={}, stand_ins=_own_stand_ins(record, system))
    view.store_edits, view.decisions = _existence(record.store_edits), _existence(record.decisions)
    view.taken = record.taken and {name: each for name, each in record.taken.items() if name in link_names}
    view.former_owners = None
    return packed if view == record else view.pack()


def _own_stand_ins(record: Merged, system: str) -> dict[str, StandIn]:
    return {prefix: each for prefix, each in record.stand_ins.items() if each.system == system}


def _existence(by_field: Value) -> Value:
    return {EXISTS: by_field[EXISTS]} if EXISTS in by_field else {}


def change_outside(change: Change) -> Change:
    """Return an update that says only in which transaction a record has left the subset."""
    return Change(change.key, change.version, "update", change.time, change.system, change.transaction, "", {}, {})


def link_to_deleted(link: Link) -> bytes:
    """Return what another system's link says about a deletion.

    The rest has values that the row may have got outside the site's subset, and so has the key of its successor.
    """
    existence = {name: _existence(getattr(link, name)) for name in ("known", "edits", "written", "pending", "marks")}
    return replace(Link(link.version, synced=link.synced, unmerged=link.unmerged), **existence).pack({})


# -- the views that `families.py` names


class Viewer(NamedTuple):
    """The site that gets a row.  Its functions take an entity, and all but `has_all` the key of a record."""

    hub: State
    system: str
    office: Collection[str]  # the office's systems
    sites: Collection[str]  # the systems of all invited sites
    holds: Callable[[str, str], bool]
    is_member: Callable[[str, str], bool]
    has_all: Callable[[str], bool]
    present: bytes | None  # the row as the site has it


View = Callable[[bytes, Viewer], bytes | None]  # None keeps the row from the site


def whole(packed: bytes, _: Viewer) -> bytes:
    return packed


def description(packed: bytes, site: Viewer) -> bytes:
    row, systems = _unpacked(packed), {site.system, *site.office}
    own = {
        "systems": {name: each for name, each in row["systems"].items() if name in systems},
        "flows": [flow for flow in row["flows"] if flow["system"] in systems],
    }
    return site.hub.pack_large(row | own)


def backfill(packed: bytes, site: Viewer) -> bytes:
    """Return another system's backfill without its last key.  Whether it has read any row is all that counts."""
    row, present = _unpacked(packed), site.present
    is_unchanged = present and all(state.unpack_row(present).get(name) == row[name] for name in ("id", "state"))
    if present and is_unchanged and bool(state.unpack_row(present)["done"]) == bool(row["done"]):
        return present
    return codec.pack(row | {"position": None})


def gap(packed: bytes, _: Viewer) -> bytes:
    return open_gaps.shared_form(packed)


def column_note(packed: bytes, _: Viewer) -> bytes:
    """Leave out the value that the earlier rows have got with a new column.  They may all be another site's."""
    return codec.pack(_unpacked(packed) | {"fill": None})


def held_row(packed: bytes, _: Viewer) -> bytes:
    """Leave out the previews and their notes, which quote the rows that an answer would join with this one."""
    row = {name: value for name, value in _unpacked(packed).items() if name not in held_rows.NOTES}
    return codec.pack(row | {"sides": [side | {"results": []} for side in row["sides"]]})


def conflict(packed: bytes, site: Viewer) -> bytes | None:
    """Return a record's open conflict whole or not at all, since a site may answer what it sees.

    What another site has in a divided table may be from the time when the row was that site's.
    """
    row = _unpacked(packed)
    if row["kind"] not in ABOUT_ONE_RECORD or contested_deletions.PARTS in row:
        return None
    quoted = {side["system"] for side in row["sides"]}
    quoted.update(name for side in row["sides"] for result in side.get("results", ()) for name in result["now"])
    quotes_other_site = any(name in site.sites for name in quoted - {site.system})
    return None if quotes_other_site and not site.has_all(row["entity"]) else packed


def forward(packed: bytes, site: Viewer) -> bytes:
    """Return what has become of a duplicate, without the key of a kept record that is outside the subset."""
    row = decode_forward(packed)
    return packed if site.is_member(row.entity, row.kept) else codec.pack(replace(row, kept=""))


def undo_request(packed: bytes, _: Viewer) -> bytes:
    """Return somebody else's request without its texts, which can name any row."""
    return codec.pack(replace(_decode_request(packed), by="", reason="", selection=""))


def undo_outcome(packed: bytes, site: Viewer) -> bytes:
    """Return what was skipped of the site's records.  An old value may be from the time when it did not hold them."""
    outcome = _decode_outcome(packed)
    own = (each for each in outcome.skipped if site.holds(each.entity, each.key))
    return codec.pack(replace(outcome, skipped=[replace(each, reason=each.reason.partition(". ")[0]) for each in own]))


def heartbeat(packed: bytes, site: Viewer | None) -> bytes:
    """Return a heartbeat of the office.  That of a busy office changes every second, and a site needs only its news.

    Without a `site`, it is the latest in any case.
    """
    beat: Value = _unpacked(packed)
    if site is not None and site.present is not None and not has_news(beat, state.unpack_row(site.present)):
        return site.present
    workers = {
        name: {key: value for key, value in worker.items() if key in OF_TASK} | {"error": worker["error"] and ERROR}
        for name, worker in beat["workers"].items()
    }
    return codec.pack(beat | {"workers": workers, "absent": {}, "serves": []})


def has_news(beat: Value, before: Value) -> bool:
    return beat.get("news") != before.get("news") or not 0 <= beat["time"] - before["time"] < BEAT_SHARE * beat["rests"]
