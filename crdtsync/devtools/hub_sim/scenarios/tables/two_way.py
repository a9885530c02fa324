"""Applications in two or three databases write the same related tables."""

from __future__ import annotations

import re
from collections.abc import Mapping
from random import Random
from typing import Any, ClassVar

from msgspec.structs import replace

from crdtsync.devtools.hub_sim.plan import WRITES_MIN, Action
from crdtsync.devtools.hub_sim.scenario import NODE_FAULTS, Draft
from crdtsync.devtools.hub_sim.scenarios.tables import base
from crdtsync.devtools.hub_sim.scenarios.tables.application import draw_write, times
from crdtsync.devtools.hub_sim.scenarios.tables.history import steps_by_tag
from crdtsync.devtools.hub_sim.scenarios.tables.layout import PARENTS, REFERENCE, RELATED, SOURCE, Layout
from crdtsync.hub.store.state import State

BRANCH = "branch"
USUAL = ["insert", "insert family", "edit", "edit", "edit", "edit", "edit many", "move", "delete", "note"]
KINDS = [*USUAL, *USUAL, "merge"]
UNSEEN_CHILD = re.compile(r"(?<=would also delete )\w+:[^,]+")


def draw_writes(random: Random, layout: Layout, first: float = 0.2) -> list[Action]:
    writes = []
    for number, at in enumerate(times(random, WRITES_MIN, first)):
        kind, system = random.choice(KINDS), random.choice(layout.systems("both"))
        kind = "edit" if kind == "note" and not layout.has_notes(system) else kind
        writes.append(draw_write(random, at, number, kind, system, layout))
    return writes


class TwoWayTables(base.Tables):
    """An application may enter a child while another deletes its parent."""

    def correct(self, letter: Mapping[str, Any], state: State) -> None:
        """The operator deletes a child that holds up its parent's deletion, unless the hub owes the child's too."""
        super().correct(letter, state)
        database, named = self.databases[letter["system"]], UNSEEN_CHILD.search(letter["reason"])
        if named is None or database.is_locked or not (record := state.bucket.get(named[0])):
            return
        table, tag = named[0].partition(":")[0], record["tag"]
        writes = [step for step in steps_by_tag(self.databases)[tag] if step.by == "application" and not step.is_undone]
        is_deleted = any(step.after is None and step.system in self.layout.systems("both") for step in writes)
        if is_deleted or state.bucket.get(f"{PARENTS[table]}:{record[REFERENCE]}"):
            return
        with database.transaction() as transaction:
            for row in (row for row in transaction.rows(table) if row["tag"] == tag):
                self.world.trace(f"the operator deletes {tag} in {letter['system']}")
                self.world.count("unseen child deleted by the operator")
                transaction.delete(table, {"id": row["id"]})


class SharedKeys(TwoWayTables):
    """Each database has a range of keys."""

    name = "shared-keys"
    local_ids: ClassVar[bool] = False

    @classmethod
    def draw(cls, random: Random, nodes: list[str]) -> Draft:
        third = random.choice([{}, {}, {"till": "both"}, {"warehouse": "out"}])
        layout = Layout(
            tables=RELATED[: random.choice([2, 3])],
            directions={SOURCE: "both", BRANCH: "both", **third},
            rows=5,
            local_ids=cls.local_ids,
            is_prefilled=random.random() < 0.25,
            **base.draw_settings(random),
        )
        writes = draw_writes(random, layout, first=3 if layout.is_prefilled else 0.2)
        choices = [(kind, system) for kind in base.LOG_FAULTS for system in layout.systems("both")]
        faults = base.draw_faults(random, writes, choices, random.choice([0, 1]))
        layout.has_match = layout.is_prefilled or random.random() < 0.5
        others = base.draw_connection_faults(random, writes, layout)
        if layout.is_prefilled and random.random() < 0.5:  # while the hub reads and pairs the existing rows
            faults = [replace(fault, at=random.uniform(0, 1)) for fault in faults]
        actions = writes + faults + others
        # If a database and the hub both forget the same seconds, nothing is left to tell what happened in them.
        return base.draft_of(layout, nodes, actions, base.WITHOUT_RESTORE if faults else NODE_FAULTS)


class LocalIds(SharedKeys):
    """Each database numbers its own rows."""

    name = "local-ids"
    local_ids = True
