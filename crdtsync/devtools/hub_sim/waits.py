"""Checks that every task which waits says for what, and that no flows wait for each other in a circle."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.devtools.hub_sim.violation import Violation
from crdtsync.hub.store.logs import queues
from crdtsync.hub.tasks.lifecycle.conditions import Awaited
from crdtsync.hub.tasks.lifecycle.waits import Waiting


def check_waits(tasks: Mapping[str, Mapping[str, Any]]) -> None:
    """`tasks` are those of one hub, as `Hub.workers` returns them.  Raises Violation."""
    awaited: dict[str, str] = {}
    for name, status in tasks.items():
        waiting = Waiting.of_task(status)
        if waiting is None and status["state"] == "waiting":
            raise Violation(f"waits: {name} waits, and does not say for what")
        if waiting is not None and waiting.reason.condition.awaits is Awaited.FLOW:
            awaited[name] = queues.outbox(waiting.reason.subject)
            if awaited[name] not in tasks:
                raise Violation(f"waits: {name} waits for {waiting.reason.subject}, which does not run")
    for first in awaited:
        path = [first]
        while path[-1] in awaited and len(path) <= len(awaited):
            path.append(awaited[path[-1]])
            if path[-1] == first:
                raise Violation(f"waits: these wait for each other: {' > '.join(path)}")
