"""Reports the edits that a system makes although the entity's `writer` is another one.

Such an edit is merged like any other.  Undoing it would lose data, and holding it back would block the rows that refer
to its row.  A table has one report, which stays until a person drops it.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Finding
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import dead_letters

REASON = (
    "{system} has written {table}, which only {writer} should write. The changes are kept and passed on. Check the "
    "table's numbers or rebuild its tree in {writer}, and then drop this report."
)


class OtherWriters:
    """Watches the inbound flows of one system."""

    def __init__(self, routes: Sequence[Route]) -> None:
        writers = ((route.flow, route.mapper.fields.entity.writer) for route in routes)
        self.writers = {flow.name: writer for flow, writer in writers if writer not in ("", flow.system)}

    def report(self, work: Work, findings: Sequence[Finding]) -> None:
        """The report is stored with the edits.  Old rows that a backfill finds are none."""
        for finding in findings if self.writers else ():
            flow, arrival = finding.flow, finding.arrival
            if flow is None or flow.name not in self.writers or finding.outcome != "applied":
                continue
            if arrival.origin.baseline or arrival.event.own or arrival.follows_move or not _is_news(work, finding):
                continue
            table = flow.resource or flow.entity
            reason = REASON.format(system=flow.system, table=table, writer=self.writers[flow.name])
            letter = dead_letters.report(work.clock.time(), flow, "", reason) | {"correlation": arrival.correlation}
            work.late[state.DEAD_LETTERS + letter["id"]] = letter


def _is_news(work: Work, finding: Finding) -> bool:
    """A cascade that follows the hub's deletion of a parent deletes rows whose records are gone already."""
    if not finding.arrival.event.deleted:
        return True
    records = (name.partition(":") for name in finding.records)
    return any(work.record(entity, key).merged.exists for entity, _, key in records)
