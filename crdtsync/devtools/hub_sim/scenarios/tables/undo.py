"""A transaction spoils and deletes rows by mistake, and the operator takes it back with `hub undo`."""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from typing import Any

from crdtsync.devtools.hub_sim.plan import Action, Plan
from crdtsync.devtools.hub_sim.scenario import Draft
from crdtsync.devtools.hub_sim.scenarios.tables import base
from crdtsync.devtools.hub_sim.scenarios.tables.application import RESERVED, Write
from crdtsync.devtools.hub_sim.scenarios.tables.history import Row, present_rows
from crdtsync.devtools.hub_sim.scenarios.tables.layout import NOTE, RELATED, SOURCE, Layout
from crdtsync.devtools.hub_sim.scenarios.tables.two_way import BRANCH, TwoWayTables, draw_writes
from crdtsync.devtools.hub_sim.violation import Violation
from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub.operations import Rejected, undo
from crdtsync.hub.operations.selection import Selection

SPOILED, DELETED, CORRECTED = (f"{RESERVED}{number}-customer" for number in range(3))
WRONG = "wrong"
LOOK_SECONDS = 0.3  # between the operator's looks at the branch


class Undo(TwoWayTables):
    """The other writes leave the three customers of the mistake, and their orders, alone."""

    name = "undo"

    @classmethod
    def draw(cls, random: Random, nodes: list[str]) -> Draft:
        layout = Layout(
            tables=RELATED[:2],
            directions={SOURCE: "both", BRANCH: "both"},
            rows=4,
            local_ids=random.random() < 0.5,
            **base.draw_settings(random, all_columns=False),
        )
        writes = draw_writes(random, layout)
        mistake = Action(random.choice(writes[10:50]).at, "mistake", {"system": SOURCE}, is_fault=True)
        actions = [*writes, mistake, *base.draw_connection_faults(random, writes, layout)]
        return base.draft_of(layout, nodes, actions, base.WITHOUT_RESTORE)

    def __init__(self, world: World, plan: Plan) -> None:
        super().__init__(world, plan)
        with self.databases[SOURCE].transaction() as transaction:
            for number in range(3):
                arguments = {"table": "", "value": f"{RESERVED}{number}", "id": 100 + number}
                Write(self.layout, transaction, arguments).insert_family()
        self._wanted: dict[str, Row] = {}  # by tag, the branch's rows as the undo has to leave them
        self._transaction = ""

    def carry_out(self, kind: str, arguments: Mapping[str, Any]) -> None:
        stages = {
            "mistake": self._wait_for_copy,
            "note the rows": self._note,
            "spoil the rows": self._spoil,
            "correct a row": self._correct,
            "undo": self._undo,
        }
        if kind in stages:
            stages[kind]()
        else:
            super().carry_out(kind, arguments)

    def _then(self, kind: str, system: str) -> None:
        self.afterwards(LOOK_SECONDS, Action(0, kind, {"system": system}))

    def _reserved_rows(self, system: str) -> dict[str, Row]:
        rows = present_rows(self.databases[system], self.layout.tables)
        return {tag: rows[tag][0] for tag in rows if tag.startswith(RESERVED)}

    def _wait_for_copy(self) -> None:
        self._then("note the rows", BRANCH)

    def _note(self) -> None:
        if len(rows := self._reserved_rows(BRANCH)) < len(self._reserved_rows(SOURCE)):
            return self._wait_for_copy()
        with self.databases[BRANCH].transaction() as transaction:
            for tag, row in rows.items():
                transaction.update(row["table"], {"tag": tag}, {NOTE: f"note {tag}"})
        self._wanted = self._reserved_rows(BRANCH)
        return self._then("spoil the rows", SOURCE)

    def _spoil(self) -> None:
        with self.databases[SOURCE].transaction() as transaction:
            for tag in (SPOILED, CORRECTED):
                transaction.update("customer", {"tag": tag}, {"colour": WRONG})
            transaction.delete("customer", {"tag": DELETED})
        self._transaction = self.databases[SOURCE].journal[-1].transaction
        self._then("correct a row", BRANCH)

    def _correct(self) -> None:
        """Once the mistake has reached the branch.  The undo has to leave this later edit alone."""
        rows = self._reserved_rows(BRANCH)
        if DELETED in rows or any(rows[tag]["colour"] != WRONG for tag in (SPOILED, CORRECTED)):
            return self._then("correct a row", BRANCH)
        with self.databases[BRANCH].transaction() as transaction:
            transaction.update("customer", {"tag": CORRECTED}, {"colour": "corrected"})
        self._wanted[CORRECTED]["colour"] = "corrected"
        return self._then("undo", SOURCE)

    def _undo(self) -> None:
        """The operator repeats it until the rows are back, since "running the same undo again changes nothing"."""
        rows = self._reserved_rows(SOURCE)
        if DELETED in rows:
            return
        if rows[CORRECTED]["colour"] == "corrected" and (state := self.world.state()) is not None:
            try:
                with undo.plan(state, Selection(system=SOURCE, transaction=self._transaction)) as plan:
                    undo.execute(state, plan, by="operator", wait=0)
                self.world.count("undo requested")
            except Rejected as error:
                self.world.trace(f"the undo is rejected: {error.message}")
        self._then("undo", SOURCE)

    def is_ordinary(self, tag: str) -> bool:
        return not tag.startswith(RESERVED)

    def check(self) -> None:
        super().check()
        rows = self._reserved_rows(BRANCH)
        for tag, wanted in self._wanted.items():
            if rows.get(tag) != wanted:
                raise Violation(f"undo: the branch has {rows.get(tag)}, and had {wanted} before the mistake")
