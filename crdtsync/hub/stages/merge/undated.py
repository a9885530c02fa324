"""Edits whose order the hub cannot tell.  A person chooses between them, as under the policy `manual`.

A log shows a whole row, and not which columns were set.  A restored hub has forgotten the values that it wrote after
the copy was made.  It would take one for a part of the row's next update, and let it win against newer edits.

An edit that verification finds in a database has no time.  It may be from any moment since the pass before.
Neither has one that the log shows between a gap and that pass; see `edits/missed_edits.py`.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.record import Record
from crdtsync.hub.spec import Field
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import Candidate
from crdtsync.hub.store.links.edit import COPIED, NEVER, Edit
from crdtsync.hub.store.logs import verifications

UNDATED = "The hub has missed an edit or was restored, and cannot tell which of these values is the later one."


class UndatedEdits:
    """Of one entity."""

    def __init__(self, routes: list[Route], conflicts: Conflicts) -> None:
        self._flows, self._conflicts = [route.flow.name for route in routes], conflicts
        self._databases = {route.flow.link: route for route in routes if route.exact}

    def applies(self, record: Record, name: str, field: Field, candidates: list[Candidate], contested: bool) -> bool:
        """Whether the order of a field's last two edits is unknown, or a conflict about that is still open."""
        if field.merge != "lww":
            return False
        if record.merged.open_conflict(name) == "manual":
            return self._conflicts.open_policy(record, name) == field.merge
        if not contested:
            return False
        earlier, later = candidates[-2:]
        if not (state_time := self._state_time()):
            return self._may_be_older(record, name, later, earlier)
        if earlier.time > state_time or earlier.time == later.time == state_time:
            return True
        if later.link not in self._databases:
            return False
        if self._was_found_in_row(record, earlier, state_time):
            return self._may_repeat_hidden_edit(record, name, later, state_time)
        if self._was_found_in_echo(record, name, earlier):
            return self._may_precede_echo(record, name, later, earlier, state_time)
        return self._was_read_since(record, earlier, state_time)

    def without_repeats(self, field: Field, candidates: list[Candidate]) -> list[Candidate]:
        """Leave out the edits just before the last that have its value, while a restored hub reads its sources again.

        Several databases may show the same outdated value, and would hide the edit that differs from it.
        """
        last, rivals = candidates[-1], candidates[:-1]
        while rivals and rivals[-1].value == last.value:
            rivals.pop()
        has_hidden_rival = 0 < len(rivals) < len(candidates) - 1
        return [*rivals, last] if has_hidden_rival and field.merge == "lww" and self._state_time() else candidates

    def _may_precede_echo(self, record: Record, name: str, edit: Candidate, echo: Candidate, state_time: float) -> bool:
        """Whether a database's value may be older than the one that only the echo of a forgotten write has shown."""
        if edit.value is None and edit.old is None:  # it was cleared there, or the value has not got there yet
            return True
        if record.links[self._databases[echo.link].link_prefix].is_only_copied(name):
            return False
        is_logged = edit.time > state_time  # a row that was read since is newer than any echo
        return is_logged and self._may_repeat_hidden_edit(record, name, edit, state_time)

    def _was_found_in_row(self, record: Record, edit: Candidate, state_time: float) -> bool:
        """Whether only a verification or a backfill has shown an edit, which then loses to a later one from a log.

        It has the time of the hub's state.  But so has an edit from a log that has replaced a forgotten write.
        """
        if (route := self._databases.get(edit.link)) is None or edit.time != state_time:
            return False
        return edit.after == NEVER or record.links[route.link_prefix].correlation == verifications.CORRELATION

    def _was_found_in_echo(self, record: Record, name: str, edit: Candidate) -> bool:
        """Whether only the echo of a forgotten write has shown a value."""
        if (route := self._databases.get(edit.link)) is None or edit.time <= COPIED:
            return False
        return record.links[route.link_prefix].is_forgotten_write(name)

    def _may_repeat_hidden_edit(self, record: Record, name: str, edit: Candidate, state_time: float) -> bool:
        """Whether a logged update may have set only another field, and shows this one as the lost time has left it."""
        link = record.links[self._databases[edit.link].link_prefix]
        has_other_edit = any(
            other != name and each.time >= edit.time and not _is_null_everywhere(record, other, each)
            for other, each in link.edits.items()
        )
        return has_other_edit and edit.after < state_time and not link.is_forgotten_write(name)

    def _was_read_since(self, record: Record, edit: Candidate, state_time: float) -> bool:
        """Whether a log may have brought an edit only after the restore.  The hub's last heartbeat is no bound for it.

        The edit may have been unread then, or the restored hub may have run once without noticing its restore.
        """
        if (route := self._databases.get(edit.link)) is None or edit.time <= COPIED:
            return False
        return record.links[route.link_prefix].synced > state_time

    def _may_be_older(self, record: Record, name: str, found: Candidate, rival: Candidate) -> bool:
        """Whether the hub has missed an edit, which may then have been made before its rival."""
        route = self._databases.get(found.link)
        if route is None:
            return False
        if (link := record.links[route.link_prefix]).doubted.get(name) == found.time:
            return True
        if link.correlation != verifications.CORRELATION:
            return False
        if name in link.written and link.written[name].time >= rival.time:  # it has replaced the rival's value
            return False
        report = verifications.load_report(self._conflicts.store, route.flow.name, route.fingerprint)
        return report is not None and bool(rival.time > (report.finished or report.since))

    def _state_time(self) -> float:
        """When the hub's restored state was last current.  It is 0 once the hub has read its sources again."""
        gaps = (verifications.open_gap(self._conflicts.store, flow) for flow in self._flows)
        return max((gap.state_time for gap in gaps if gap), default=0)


def _is_null_everywhere(record: Record, name: str, edit: Edit) -> bool:
    """Whether nothing shows that a field has ever had a value, so that no update has cleared it."""
    return edit.old is None and all(link.known.get(name) is None for link in record.links.values())
