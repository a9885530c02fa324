"""Warns of a system whose webhooks all fail.  Its changes then arrive late, with the polls, or not at all."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.config.checks import StoredNotes
from crdtsync.hub.connectors.webhook_objects import DISABLED_AT
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.store.logs.stats import Receipts
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

REFUSALS_MIN = 3  # in a row, since anybody can send a bad request
GRACE_SECONDS = 30.0  # after the first of them, in which a good one may follow
KEPT_SECONDS = 86_400.0  # after the last failure, if no webhook follows it
REASONS = {
    400: "their bodies cannot be read",
    401: "their signature or token is wrong",
    403: "they are from another sender",
    413: "they are too large",
    503: "the hub cannot store them",
}


def warnings(store: State, hub: Description, beats: dict[str, Row]) -> Iterator[Alert]:
    now, running = store.clock.time(), [beat for beat in beats.values() if beat["state"] == "running"]
    for system in hub.systems if running else ():
        by_node = [Receipts(*row) for beat in running if (row := beat.get("webhooks", {}).get(system))]
        since = max(now - KEPT_SECONDS, *(each["started"] for each in running), *(each.accepted_at for each in by_node))
        failing = [each for each in by_node if each.refused_at >= since and now - each.refused_since > GRACE_SECONDS]
        if (count := sum(each.refusals for each in failing)) >= REFUSALS_MIN:
            reason = REASONS.get(failing[0].status, f"it has answered {failing[0].status}")
            text = f"The hub has refused the last {count:,} webhooks of {system}: {reason}."
            yield alerts.WEBHOOKS.alert(text, system)
        elif (StoredNotes(store, system).get(DISABLED_AT) or 0) > since:
            text = f"{system} has disabled a webhook that it could not deliver, and none has arrived since."
            yield alerts.WEBHOOKS.alert(text, system)
