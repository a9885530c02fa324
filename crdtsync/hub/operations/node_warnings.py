"""Passes the warnings of the hub's nodes on to its status.  Each node puts them into its heartbeat."""

from __future__ import annotations

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

ABSENCES = (alerts.ABSENT_SITE.name, alerts.SILENT_NODE.name)
OTHER_CLUSTER = (
    "If the office has lost its directory, stop it, and restore that from a backup. Without one, run `crdtsync hub "
    "remove --url URL --force` on each site's database, and invite the site again with a new directory. "
    "If the other node does not belong here, stop it."
)


def add_node_warnings(beats: dict[str, Row], found: Row) -> None:
    """Give a status one alert for each cause, in place of the alerts about the absence of a refused node."""
    running = sorted(node for node, beat in beats.items() if beat["state"] == "running")
    warnings = [each | {"node": node} for node in running for each in beats[node].get("node_warnings", ())]
    refused = {peer for each in warnings for peer in each["peers"]}
    kept = [row for row in found["alerts"] if row["condition"] not in ABSENCES or row["subject"] not in refused]
    causes = grouped(warnings, lambda each: (each["cause"], each["reason"]))
    found["alerts"] = kept + [_alert(*same).as_row() for same in causes.values()]


def _alert(first: Row, *others: Row) -> Alert:
    also = ", ".join(each["node"] for each in others if each["node"] not in first["peers"])
    also = also and f" The same holds for {also}, where `crdtsync status` has the details."
    remedy = OTHER_CLUSTER if first["reason"] == "cluster" else first["remedy"]
    kind = alerts.KINDS.get(first["cause"], alerts.SETUP)
    return kind.alert(f"{first['text']}{also} {remedy}", subject=first["reason"], remedy=remedy)
