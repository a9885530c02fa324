"""Has the sequences of a one-way copy follow those of its source, so that the application can move there.

A write advances the sequence of a column past its rows.  That misses the numbers of deleted rows, those inside a text,
and the sequences that the application calls itself.
"""

from __future__ import annotations

from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.rules.ids.ranges.counters import has_ranges, table_flows
from crdtsync.hub.rules.ids.ranges.setter import Survey
from crdtsync.hub.spec import Flow, HubConfig


def copied_flows(config: HubConfig, system: str) -> list[Flow]:
    """Those of a system that only receives exact copies of tables from databases of its own kind."""
    flows = table_flows(config, system)
    if any(flow.inbound or has_ranges(config, flow) for flow in flows):
        return []
    kind = config.systems[system].type
    copies = (flow for flow in flows if flow.schema == "whole" and flow.table_like)
    return [flow for flow in copies if config.systems[flow.table_like].type == kind]


class Follower:
    def __init__(self, config: HubConfig, flows: list[Flow], catalogue: Catalogue, model: Description) -> None:
        """`flows` have the same `table_like`, and `model` describes that system."""
        self._flows, self._ours = flows, Survey(config, flows, catalogue)
        self._model = model

    def keep(self, *, is_thorough: bool) -> list[str]:
        """No sequence is moved back.  Returns the warnings.  Raises Unavailable and Busy."""
        theirs = self._model.sequence_positions(is_thorough=is_thorough)
        behind = []
        for counter, position in self._ours.look(is_thorough=is_thorough):
            sequence, wanted = counter.sequence, [theirs[label] for label in counter.labels if label in theirs]
            known = [last for last in wanted if last is not None]
            if position.last is None or not sequence.may_set or len(known) < len(wanted):
                behind.append(sequence.name)
            elif known and position.last < max(known) <= sequence.highest:
                self._ours.sequences.move(sequence, max(known), None)
        flow = self._flows[0]
        if not behind:
            return []
        self._ours.forget()
        return [
            f"These sequences of {flow.system} do not follow those of {flow.table_like}, so an application that moves "
            f"there could get used numbers: {', '.join(behind[:10])}. Grant the hub's role SELECT on them in "
            f"{flow.table_like}, and SELECT and UPDATE in {flow.system}."
        ]
