"""Reads a one-way copy again after a gap.  It extends the ordinary pass of verification."""

from __future__ import annotations

from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.members import Members
from crdtsync.hub.recovery.cascades import has_unread_cascade
from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.safety.verification.passes import Job
from crdtsync.hub.safety.verification.target_pass import TargetPass
from crdtsync.hub.stages.outbound.one_way import doubt_sent_rows

LISTING = "`crdtsync hub reconcile FILE {flow} --limit 0` lists the rows that are not the hub's."
LISTING_FOR_A_SITE = (  # `reconcile` needs the database, and an invited site cannot run it
    "To find them all, compare the table with the office's. `crdtsync hub verify {flow}` at the office counts the rows "
    "that are not the hub's as foreign."
)


class TargetRecovery(TargetPass):
    """Compares a copy that may have lost writes, or may have rows of which the hub knows nothing."""

    _may_have_lost_writes = True

    def __init__(self, job: Job, gap: OpenGap) -> None:
        super().__init__(job)
        job.memory.attempts.forget()
        self._gap = gap

    def _note_strangers(self, keys: list[str]) -> None:
        """Report the rows that look like any that the copy's users have added, and may yet be the hub's.

        A restored hub may have written them, and their source may have deleted them since.  And if a source changes a
        row between two cascades, the copy's own cascade gives it values that the source never had.
        """
        pipeline, system = self._job.pipeline, self._flow.system
        if self._gap.state_time:
            doubt_sent_rows(pipeline.state, self._flow.name, keys)  # a site has kept its notes of them
            self._ask_about(keys, f"The hub was restored, and {system} has got rows since")
        elif not self._gap.is_migration and self._forgets_departed_rows():
            self._ask_about(keys, f"{system} may have been restored, and has rows that had left its subset or")
        is_explained = has_unread_cascade(pipeline.state, pipeline.config.flows_about(self._flow.entity))
        if "cascaded" in self._gap.kinds and not is_explained:
            self._timing.go_on()
            cause = f"A foreign key has changed rows of {self._flow.resource} without a log entry"
            self._ask_about(keys, f"{cause}, and {system} has got rows since")
        super()._note_strangers(keys)

    def _forgets_departed_rows(self) -> bool:
        """An invited site keeps no trace of a record that has left its subset."""
        store = self._job.pipeline.state
        members = Members.of(store, self._flow)
        return store.is_sites_copy and members is not None and members.is_divided(self._flow.entity)

    def _ask_about(self, keys: list[str], finding: str) -> None:
        store = self._job.pipeline.state
        if not flow_conflicts.open_conflicts_of(store, self._flow.name, "gap"):
            listing = (LISTING_FOR_A_SITE if store.is_sites_copy else LISTING).format(flow=self._flow.name)
            reason = (
                f"{finding} that no source has, such as {', '.join(keys[:5])}. Delete them there, unless they are its "
                f"own. {listing}"
            )
            flow_conflicts.open_conflict(store, self._flow, "gap", reason, keep="Leave the remaining rows alone.")
