"""Decides whether a database has to return the rows that a two-way flow creates.

A response teaches the hub the system's own form of a value and its own spelling of a key.  Where there are none, the
echo is enough.  If an echo shows another form after all, the record differs and is written again.  That write is an
update, whose response has the row, and from then on the flow asks for all rows.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from crdtsync.hub.config.routes import Route
from crdtsync.hub.spec import HubConfig

WHOLE_NUMBERS = re.compile(r"(?:[1-9][0-9]*+/)*+")  # keys or their parts, each followed by a slash


class StoredForms:
    """Remembers, while the hub runs, whether one flow's database stores values in forms of its own."""

    def __init__(self, config: HubConfig, route: Route) -> None:
        self._mapper, self._has_same_types = route.mapper, _has_same_types(config, route)
        self._has_seen_a_row = self._has_own_forms = False

    def note_response(self) -> None:
        """The response to a creation has shown a row, and so any form and spelling that all rows get."""
        self._has_seen_a_row = True

    def note_own_form(self) -> None:
        self._has_own_forms = True

    def may_differ(self, keys: Iterable[str]) -> bool:
        """Whether the system may store the new rows with these keys other than they are written."""
        if self._has_own_forms or self._mapper.stamped_fields:
            return True
        if self._has_same_types:
            return False
        # A key is never written again, so it must be one that a column spells like those which it has kept.
        return not (self._has_seen_a_row and WHOLE_NUMBERS.fullmatch("/".join(keys) + "/"))


def _has_same_types(config: HubConfig, route: Route) -> bool:
    """Whether the flow's table and all that the entity is read from are one table and its exact copies."""
    flows = [flow for flow in config.flows_about(route.flow.entity) if flow.inbound or flow is route.flow]
    if any(flow.map or flow.transform or flow.transform_out or flow.key != route.flow.key for flow in flows):
        return False
    models = {flow.table_like if flow.table_like and flow.schema == "whole" else flow.system for flow in flows}
    return len(models) == len({config.systems[flow.system].type for flow in flows}) == 1
