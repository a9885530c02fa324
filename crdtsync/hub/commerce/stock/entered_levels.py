"""Makes an adjustment wait for the databases in which staff may have entered the same change of a level.

Once the shop's change is booked, the hub could no longer recognise the second entry, and would count both.
"""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.hub.config.routes import Route
from crdtsync.hub.stages.core.pipeline import Pipeline

FRESH_SECONDS = 60  # after a longer wait, the logs have to be read up to the present again


class EnteredLevels:
    """Tells one shop's flow of levels whether the hub has read the databases in which staff count stock."""

    def __init__(self, pipeline: Pipeline, route: Route, has_read_until: Callable[[str, float], bool]) -> None:
        flows = [each for each in pipeline.config.flows_about(route.flow.entity) if each.inbound and not each.dry_run]
        ledgers = {name for offer in route.offers.values() for name in offer.ledgers}
        tables = (each for each in flows if pipeline.routes[each.name].exact and not each.movements)
        counting = {each.system for each in tables if each.counts and ledgers.intersection(each.map or each.fields)}
        # Without the shop's orders, each sale is an adjustment, and must reach the other shops during an outage too.
        has_orders = any(each.movements and each.system == route.flow.system for each in flows)
        self._systems = sorted(counting) if has_orders else []
        self._has_read_until, self._clock, self._asked_at = has_read_until, pipeline.clock, 0.0

    def are_read(self) -> bool:
        """Return whether the hub has all that those databases had when it began to wait.  Repeat it until it has."""
        now = self._clock.time()
        self._asked_at = self._asked_at or now
        if not all(self._has_read_until(system, self._asked_at) for system in self._systems):
            return False
        asked_at, self._asked_at = self._asked_at, 0.0
        return now < asked_at + FRESH_SECONDS
