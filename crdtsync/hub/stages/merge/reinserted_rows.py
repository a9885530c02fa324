"""Corrects the counters of a record whose row one site has deleted, while another has later inserted its own again.

The second site's link has only the difference from its earlier row, and the deletion has removed shares that this
difference rests on.  A node that reads both logs avoids that as it reads them; see `edits/reinsertions.py`.  A branch
cannot, since it may not know of the other site's change.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from crdtsync.hub.records.merged import TakenEdit
from crdtsync.hub.records.record import Record
from crdtsync.hub.stages.merge.candidates import Editor, candidates_of
from crdtsync.hub.stages.merge.corrections import correct
from crdtsync.hub.store.links.edit import EXISTS, UNKNOWN, Edit, is_reinsertion, time_of, total
from crdtsync.hub.store.links.link import Link


def restart_totals(record: Record, editors: list[Editor], branches: Mapping[str, Link], names: Collection[str]) -> None:
    """Give a deleted record that a branch's reinsertion brings back the counters of that row.

    `branches` are the links by name.  Call it before the record's existence is merged.
    """
    merged, last = record.merged, candidates_of(record.merged, editors, EXISTS)[-1:]
    link = branches.get(last[0].link) if last and last[0].time > merged.deleted_at else None
    if merged.exists or link is None or not is_reinsertion(link.edits.get(EXISTS)):
        return
    for name in (name for name in names if time_of(link.edits.get(name)) > merged.deleted_at):
        present = total([each.value for each in candidates_of(merged, editors, name)])
        if (value := link.edits[name].in_form(of_counter=False).value) not in (present, None):
            correct(record, name, present, value, link.edits[name].time)


def totals_of_kept_row(links: Iterable[Link], names: Collection[str]) -> dict[str, Any]:
    """Return the counters of the row that was inserted again last, for a person who keeps it against a deletion."""
    rows = [link for link in links if link.exists and is_reinsertion(link.edits.get(EXISTS))]
    row = max(rows, key=lambda link: link.edits[EXISTS].time, default=Link())
    return {name: value for name in names if (value := row.present(name)) not in (None, UNKNOWN)}


def keep_shares(record: Record, editors: list[Editor], deletion: Edit, shares: Mapping[str, TakenEdit]) -> None:
    """Keep the `shares` that a branch had of the counters, if its deletion loses to a reinsertion."""
    merged, rivals = record.merged, (each.edits.get(EXISTS) for each in editors)
    if merged.exists and any(is_reinsertion(each) and time_of(each) > deletion.time for each in rivals):
        for name, taken in shares.items():
            if taken.share and taken.time > merged.deleted_at:
                correct(record, name, 0, taken.share, max(deletion.time, merged.time_of(name)))
