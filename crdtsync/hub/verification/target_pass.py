"""A pass over a system that the hub only writes to.  Whatever differs there is written again."""

from __future__ import annotations

from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.verification.passes import Job, Pass, may_be_under_way


class TargetPass(Pass):
    def __init__(self, job: Job) -> None:
        super().__init__(job)
        others = [flow for flow in job.connector.flows if flow.outbound and flow.name != self._flow.name]
        self._is_shared = any(flow.resource == self._flow.resource != "" for flow in others)

    def run(self) -> None:
        for page, mismatches, delivered_until in self._listed():
            ours = [each for each in mismatches if not self._is_foreign(each)]
            self.tally.foreign += len(page.keyless) + len(mismatches) - len(ours)
            self._repair(ours, delivered_until)
        self.tally.records -= self.tally.foreign
        if not self._job.connector.records_expire(self._flow):
            for mismatches in self._comparison.absent():
                self._repair(mismatches, self._delivered_at_start)

    def _is_foreign(self, mismatch: Mismatch) -> bool:
        """Whether the row is not the flow's: the hub has never had the record, or another flow may have written it."""
        return mismatch.differences[0].kind == "extra" and (self._is_shared or not mismatch.merged.version)

    def _obstacle(self, mismatch: Mismatch) -> str:
        kind = mismatch.differences[0].kind
        if kind == "extra" and mismatch.merged.exists:
            return "The flow leaves this record out, and may never have written it. `reconcile --fix` deletes it."
        if kind == "missing" and not self._flow.backfill:
            return "The flow has `backfill = false`. `crdtsync hub backfill` writes all its records again."
        return super()._obstacle(mismatch)

    def _repair(self, mismatches: list[Mismatch], delivered_until: float) -> None:
        if mismatches:
            self._timing.go_on()
        certain, uncertain = [], []
        for each in mismatches:
            if may_be_under_way(each, delivered_until):
                # After a gap the target may also have lost it, and no change would send it again.
                uncertain += [each] if self._job.gap else []
            elif not all(difference.may_be_adapted for difference in each.differences):
                certain.append(each)
            elif self._job.memory.attempts.note(each) or not self._flow.repair:
                # It was written again, and the target has adapted it again.
                self._side.adapted.update(difference.field for difference in each.differences)
            else:
                uncertain.append(each)
        self.repairs.deliver([each for each in uncertain if self._may_repair(each)])
        self._deliver_again(certain)
