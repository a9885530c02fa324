"""Takes over a move in a one-way copy if the row that blocks it is one that a restored hub has written and forgotten.

The copy has no log, so only the history of the two keys can tell.  If the move is all that has happened to them, the
hub cannot have left a row under both, and the one in the way is the copy's own.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Write
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.recovery.restored_hub import is_before_recovery
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.change_log import ChangeLog


def take_over(
    work: Work,
    route: Route,
    refused: Mapping[str, str],
    repair_of: Callable[[str], Write | None],
    save_rows: Callable[[list[Write]], set[str]],
) -> list[str]:
    """Return the old keys of the moves that become repairs.  `refused` has the keys of the records by their old keys.

    As after a pass, the row under the new key is saved and gets the record's values, and the gate reviews the deletion
    of the row under the old key.  `save_rows` returns the keys under which it has found a row.
    """
    repairs = {
        key: repair
        for key, to in refused.items()
        if (move := Places(work, route).get(key).move) and move.to == to
        if _is_forgotten_row(work, route, key, to) and (repair := repair_of(to))
    }
    saved = save_rows(list(repairs.values())) if repairs else set()
    if given_up := [key for key, repair in repairs.items() if repair.key in saved]:
        queues.put(work.state, queues.outbox(route.flow.name), {"keys": given_up}, len(given_up))
    return given_up


def _is_forgotten_row(work: Work, route: Route, key: str, to: str) -> bool:
    """Return whether a row under `to` counts as the hub's, if the copy has refused to move the one under `key`."""
    if not route.flow.repair:
        return False
    if claim := Claims(work.state, route.flow).of([to]).get(to):
        return claim.is_own and claim.cause == "repair" and claim.status != "spared"  # a pass has found it already
    if Places(work, route).get(key).refusal is not None:
        return False  # the row may have been in the way before the backup
    return _may_meet_forgotten_rows(work, route, to) and _has_reused_key(work, route.flow.entity, key, to)


def _may_meet_forgotten_rows(work: Work, route: Route, to: str) -> bool:
    """Return whether the record has got its key before a restored hub could clear the copy of such rows."""
    if (gap := open_gap(work.state, route.flow.name)) is not None and gap.state_time:
        return True
    place, moment = Places(work, route).get(to), work.record(route.flow.entity, to).merged.version / 1e6
    if place.renamed_at and not place.is_undated:
        moment = min(moment, place.renamed_at)
    return is_before_recovery(work.state.rows, moment)


def _has_reused_key(work: Work, entity: str, key: str, to: str) -> bool:
    """Return whether another record has had the old key since the rename, or the new key before it."""
    if not work.record(entity, key).merged.is_vacated:
        return True
    changes = (entry.change for entry in ChangeLog(work.state).entries(entity, mentioning=[key, to]))
    left = [change.key for change in changes if change.kind in ("vacate", "delete")]
    return to in left or left.count(key) > 1
