"""Edits whose order a restored hub cannot tell.  A person chooses between them, as under the policy `manual`.

A log shows a whole row, and not which columns were set.  A restored hub has forgotten the values that it wrote after
the copy was made.  It would take one for a part of the row's next update, and let it win against newer edits.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.logs import verifications
from crdtsync.hub.merge.conflicts import Conflicts
from crdtsync.hub.merge.policies import Candidate
from crdtsync.hub.records.record import Record
from crdtsync.hub.spec import Field

UNDATED = "The hub was restored from an earlier copy, and cannot tell which of these values is the later one."


class UndatedEdits:
    """Of one entity."""

    def __init__(self, routes: list[Route], conflicts: Conflicts) -> None:
        self._flows, self._conflicts = [route.flow.name for route in routes], conflicts

    def applies(self, record: Record, name: str, field: Field, candidates: list[Candidate], contested: bool) -> bool:
        """Whether the order of a field's last two edits is unknown, or a conflict about that is still open."""
        if field.merge != "lww":
            return False
        if record.merged.open_conflict(name) == "manual":
            return self._conflicts.open_policy(record, name) == field.merge
        if not contested or not (state_time := self._state_time()):
            return False
        earlier, later = candidates[-2:]
        # What the hub finds only in a row has the time of its state, and rightly loses to an edit from a log.
        return earlier.time > state_time or earlier.time == later.time == state_time

    def _state_time(self) -> float:
        """When the hub's restored state was last current.  It is 0 once the hub has read its sources again."""
        gaps = (verifications.open_gap(self._conflicts.store, flow) for flow in self._flows)
        return max((gap.state_time for gap in gaps if gap), default=0)
