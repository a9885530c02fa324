"""Counts a row's counters once, if several nodes have each read the row before they knew of its record.

A restored hub takes the totals in the echo of a forgotten insert, since the original may never be read.  A node that
knows the record avoids a second count as it reads; see `edits/counters.py`.  Otherwise the links first meet here.
The original's share counts if there is one, and otherwise the greatest of the copied totals.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.merge.corrections import correct
from crdtsync.hub.store.links.counters import take_back_copy
from crdtsync.hub.store.links.edit import EXISTS, time_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis


def count_once(
    work: Work, record: Record, routes: Sequence[Route], newcomers: Collection[str], counters: Collection[str]
) -> None:
    """Take back the surplus totals.  `newcomers` are the prefixes of the links that are merged for the first time."""
    links = {route.link_prefix: record.links[route.link_prefix] for route in routes}
    layout = work.entity(record.entity).layout
    for name in counters:
        for prefix, share in _surplus(record, links, newcomers if record.merged.exists else links, name).items():
            if layout.settles and prefix not in layout.branches:
                take_back_copy(links[prefix], name)
                record.dirty[prefix] = next(route.rules for route in routes if route.link_prefix == prefix)
            else:  # only its own node writes that link
                correct(record, name, share, 0, links[prefix].edits[name].time)


def _surplus(record: Record, links: dict[str, Link], newcomers: Collection[str], name: str) -> dict[str, Any]:
    """Return by prefix the copied totals that have counted so far or are new, and must not count."""
    merged = record.merged
    marks = {prefix: link.marks[name] for prefix, link in links.items() if name in link.marks}
    sharing = {prefix: link for prefix, link in links.items() if time_of(link.edits.get(name)) > merged.deleted_at}
    copies = {prefix: mark.share or 0 for prefix, mark in marks.items() if mark.is_copied_total and prefix in sharing}
    if not copies:
        return {}
    new = {prefix: share for prefix, share in copies.items() if prefix in newcomers}
    counted = _greatest({prefix: share for prefix, share in copies.items() if prefix not in new})
    if any(mark.is_deduction for mark in marks.values()):  # the original has left out the one that counts
        return new if counted else _without(new, _greatest(new))
    originals = {prefix: link.edits[EXISTS].time for prefix, link in sharing.items() if _has_original(link)}
    if not originals:
        return _without(counted | new, _greatest(counted | new))
    # A settled record forgets which links it has merged, except for the branches'.  Its creation time still tells.
    is_first = all(prefix in newcomers and time > merged.time_of(EXISTS) for prefix, time in originals.items())
    return counted | new if is_first else new


def _has_original(link: Link) -> bool:
    creation = link.edits.get(EXISTS)
    return creation is not None and bool(creation.value) and link.basis(EXISTS, creation.time) is not Basis.ECHOED


def _greatest(totals: dict[str, Any]) -> dict[str, Any]:
    return dict(sorted(totals.items(), key=lambda each: each[1])[-1:])


def _without(totals: dict[str, Any], kept: Collection[str]) -> dict[str, Any]:
    return {prefix: share for prefix, share in totals.items() if prefix not in kept}
