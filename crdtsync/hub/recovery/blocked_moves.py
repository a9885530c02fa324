"""Says whether the row that blocks a move in a one-way copy is one that a restored hub has written and forgotten.

The copy has no log, so only the history of the two keys can tell.  If the move is all that has happened to them, the
hub cannot have left a row under both, and the one in the way is the copy's own.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.recovery.restored_hub import is_before_recovery
from crdtsync.hub.store.logs.change_log import ChangeLog


def is_forgotten_row(work: Work, route: Route, key: str, to: str) -> bool:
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
