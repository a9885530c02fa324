"""Related tables are copied to a warehouse, a cache and a flow of changes."""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from typing import Any

from crdtsync.devtools.hub_sim.plan import WRITES_MIN, Action
from crdtsync.devtools.hub_sim.scenario import Draft
from crdtsync.devtools.hub_sim.scenarios.tables import base, copies
from crdtsync.devtools.hub_sim.scenarios.tables.application import draw_write, times
from crdtsync.devtools.hub_sim.scenarios.tables.layout import CACHE, RELATED, SOURCE, Layout
from crdtsync.devtools.hub_sim.systems import Change

WAREHOUSE = "warehouse"
KINDS = ["insert", "insert family", "move", "merge", "exchange", "delete", "note", *["edit", "edit many"] * 2]


def draw_writes(random: Random, layout: Layout) -> list[Action]:
    writes = []
    for number, at in enumerate(times(random, WRITES_MIN)):
        kind = random.choice(KINDS)
        writes.append(draw_write(random, at, number, kind, WAREHOUSE if kind == "note" else SOURCE, layout))
    return writes


class OneWay(base.Tables):
    name = "one-way"

    @classmethod
    def draw(cls, random: Random, nodes: list[str]) -> Draft:
        layout = Layout(
            tables=RELATED,
            directions={SOURCE: "in", WAREHOUSE: "out"},
            rows=6,
            has_cache=random.random() < 0.5,
            has_feed=random.random() < 0.5,
            cascades=random.random() < 0.5,
            **base.draw_settings(random, page_rows=random.choice([2, 3, 100])),
        )
        writes = draw_writes(random, layout)
        choices = [(kind, SOURCE) for kind in base.LOG_FAULTS]
        faults = base.draw_faults(random, writes, choices, random.choice([0, 0, 1, 2, 3]))
        choices = [("database failover", WAREHOUSE), ("database restore", WAREHOUSE), ("flush", CACHE)]
        choices += [("tampering", WAREHOUSE)] * 3 * bool(layout.verify_every)
        faults += base.draw_faults(random, writes, choices, random.choice([0, 1]))
        return base.draft_of(layout, nodes, writes + faults + base.draw_connection_faults(random, writes, layout))

    def carry_out(self, kind: str, arguments: Mapping[str, Any]) -> None:
        if kind != "tampering":
            return super().carry_out(kind, arguments)
        choices = {"table": "line", "pick": 0, "other": 1, "column": "name", "value": "tampered"}
        return super().carry_out("delete" if arguments["lost"] else "edit", {**arguments, **choices})

    def check(self) -> None:
        super().check()
        source, warehouse = self.databases[SOURCE], self.databases[WAREHOUSE]
        restores = self._restores()
        source_gaps = [*restores, *source.missed.values()]
        changed = [change.time for change in warehouse.journal if change.by == "accident" or self._is_tampering(change)]
        copies.check_whole_transactions(source, warehouse, self.layout, source_gaps + changed, self.world.count)
        if self.layout.has_feed and all(time < self.feed.messages[0].time for time in restores):
            copies.check_every_change(source, self.feed, self.world.count)

    def _restores(self) -> list[float]:
        """The times at which the hub or the source has gone back to an earlier state."""
        source = self.databases[SOURCE]
        restores = [fault.end for fault in self.world.node_faults if fault.kind == "hub restore"]
        accidents = [change.time for change in source.journal if change.by == "accident"]
        return [*restores, *accidents]

    def _is_tampering(self, change: Change) -> bool:
        return change.by == "application" and (change.after is None or change.after["name"] == "tampered")
