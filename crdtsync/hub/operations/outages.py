"""Decides whether an alert is only a consequence of a failure in its system, and so is not reported itself.

One flow can fail for days while the others work, so a failure does not explain every alert of its system.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert, Failure

FOUND_BY_TASKS = (alerts.FAILING, alerts.SETUP, alerts.SLOT, alerts.IDS)  # which need a system that answers


class Outages:
    def __init__(self, present: Sequence[Alert], flows: Sequence[Row]) -> None:
        """`present` and `flows` are from one reading of the status."""
        self._stopped = {alert.system for alert in present if alert.kind.stops_system and alert.system}
        failures = [alert for alert in present if alert.kind is alerts.FAILING and alert.system]
        self._failures = grouped(failures, lambda alert: alert.system)
        self._sources = {row["system"] for row in flows if row["direction"] == "in"}
        self._answering = {row["system"] for row in flows if row["direction"] == "in" and row["state"] == "running"}
        self._lacks_partition = any(alert.kind is alerts.NOT_RUN and not alert.system for alert in present)

    def explains(self, alert: Alert) -> bool:
        """Return whether the alert follows from another one, which is reported instead."""
        if not alert.kind.follows_outage:
            return False
        if alert.system in self._stopped:
            return True
        failures = self._failures.get(alert.system, [])
        if any(_is_cause_of(failure, alert) for failure in failures):
            return True
        if alert.kind is alerts.SLOW:  # only a flow that runs is slow, so its system is not down
            return False
        # A system that is only written may be down or not.  Its flows count as working until they fail.
        return self._may_be_down(alert.system) and (alert.system in self._sources or not alert.flow)

    def may_hide(self, alert: Alert) -> bool:
        """Return whether an earlier alert may still apply, although the status no longer has it."""
        if self._lacks_partition and alert.kind.group != alerts.NOT_RUN.group:
            return True
        return self.explains(alert) or (alert.kind in FOUND_BY_TASKS and self._may_be_down(alert.system))

    def _may_be_down(self, system: str) -> bool:
        return system in self._stopped or (system in self._failures and system not in self._answering)


def _is_cause_of(failure: Alert, alert: Alert) -> bool:
    """Return whether the alert is about the flow that fails, waits for the task that fails, or quotes its error."""
    is_same_work = failure.flow == alert.flow and (bool(alert.flow) or alert.kind is alerts.WAITING)
    error = Failure.of(failure.text).error
    return is_same_work or (bool(error) and error in alert.text)
