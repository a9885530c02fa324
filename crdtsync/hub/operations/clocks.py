"""Warns of the database servers whose clock is wrong.  Their clocks date their edits, and so decide which edit wins."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

CLOCK_AHEAD = "clock_ahead"  # in the status of the task `pulse/SYSTEM`, while that clock is wrong


def offsets(hub: Description, beats: dict[str, Row], nodes: Mapping[str, str]) -> dict[str, int]:
    """Return the seconds by which each wrong clock is ahead of its node's.  `nodes` says who runs each system."""
    tasks = {name: beats[nodes[name]]["workers"].get(f"pulse/{name}", {}) for name in hub.systems if nodes[name]}
    return {name: task[CLOCK_AHEAD] for name, task in tasks.items() if CLOCK_AHEAD in task}


def warnings(ahead: Mapping[str, int], nodes: Mapping[str, str]) -> Iterator[Alert]:
    for system, seconds in ahead.items():
        amount = f"{abs(seconds):,} s" if abs(seconds) < 120 else f"{round(abs(seconds) / 60):,} minutes"
        way = "ahead of" if seconds > 0 else "behind"
        text = f"The clock of the database {system} is {amount} {way} that of the node {nodes[system]}."
        yield alerts.CLOCK.alert(text, system)
