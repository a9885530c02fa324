"""The hub's systems, and the check of one."""

from __future__ import annotations

import threading

from crdtsync.access import OPERATE_HUB, VIEW_HUB
from crdtsync.errors import NotOffered, ServerBusy
from crdtsync.hub import operations
from crdtsync.web.api.hub import Bucket, Page, hub_state
from crdtsync.web.context import Call
from crdtsync.web.failures import not_found
from crdtsync.web.routing import Routes

CHECKS_MAX = 2  # at a time, since one holds a thread for as long as its system takes to answer

routes = Routes("hub")
_checks = threading.BoundedSemaphore(CHECKS_MAX)


@routes.get("/hub/systems", VIEW_HUB)
def hub_systems(call: Call, bucket: Bucket = "") -> Page:
    """List the systems, each with its flows and their mappings."""
    with hub_state(call, bucket) as store:
        return Page(operations.systems.systems(store), None)


@routes.post("/hub/systems/{name}/check", OPERATE_HUB)
def hub_check(call: Call, name: str, bucket: Bucket = "") -> Page:
    """Connect to a system, and return the findings of `crdtsync hub check` for it. Nothing is changed there.

    It needs a node that runs the hub, and uses the hub file as that node has loaded it.
    """
    with hub_state(call, bucket) as store:
        own = call.context.hub
        if own is None or own.config.hub.bucket != store.name:
            hint = "Ask a node that does, or run: crdtsync hub check FILE"
            raise NotOffered("This node does not run that hub, so it lacks the system's settings.", hint=hint)
    if name not in own.config.systems:
        raise not_found(f"The hub has no system {name!r}.", f"It has: {', '.join(own.config.systems)}.")
    if not _checks.acquire(blocking=False):
        raise ServerBusy(f"{CHECKS_MAX} checks are running already.", hint="Try again when one has ended.")
    try:
        return Page(
            list(operations.check.check_system(operations.check.as_on_node(own.config, own.pipeline.state), name)), None
        )
    finally:
        _checks.release()
