"""An administrator's mistakes around a one-way copy.  None may cost a row before a person has agreed."""

from __future__ import annotations

import math
from collections.abc import Mapping
from random import Random
from typing import Any

from crdtsync.devtools.hub_sim.plan import Action, Plan
from crdtsync.devtools.hub_sim.scenario import NODE_FAULTS, Draft
from crdtsync.devtools.hub_sim.scenarios.tables import base
from crdtsync.devtools.hub_sim.scenarios.tables.application import Write
from crdtsync.devtools.hub_sim.scenarios.tables.history import Row
from crdtsync.devtools.hub_sim.scenarios.tables.layout import RELATED, SOURCE, Layout
from crdtsync.devtools.hub_sim.scenarios.tables.one_way import WAREHOUSE, draw_writes
from crdtsync.devtools.hub_sim.systems import Database
from crdtsync.devtools.hub_sim.violation import Violation
from crdtsync.devtools.hub_sim.world import World

WRONG_ADDRESSES = [("wrong address", SOURCE), ("wrong address", WAREHOUSE)]
LOSSES = [("slow reload", SOURCE), ("purge", SOURCE), ("slow purge", SOURCE)]
OWN, IN_THE_WAY, STRANGER = "own", "in the way", "stranger"  # start the tags of rows that are not the hub's
USING = ("stream", "scan", "read_range", "write", "leave_mark")  # the calls that only a known system may get
DELETES_MAX = 15  # in a minute, before the hub has to ask
PURGE_ROWS, PURGE_SECONDS = 4, 0.4  # a slow purge deletes so many rows in each transaction, and then rests


class Gate(base.Tables):
    """The warehouse has a row of its own, and may have one under the key of a record."""

    name = "gate"

    @classmethod
    def draw(cls, random: Random, nodes: list[str]) -> Draft:
        layout = Layout(
            tables=RELATED[:2],
            directions={SOURCE: "in", WAREHOUSE: "out"},
            rows=24,
            is_prefilled=random.random() < 0.5,
            reading={"explicit_deletes_max": DELETES_MAX},
            **base.draw_settings(random, page_rows=100),
        )
        writes = draw_writes(random, layout)
        faults = [fault for each in WRONG_ADDRESSES for fault in base.draw_faults(random, writes[20:], [each], 1)]
        faults += base.draw_faults(random, writes[20:], LOSSES, random.randint(1, 2))
        # A restored hub finds deletions by verification, which has limits of its own in place of the brake's.
        node_faults = base.WITHOUT_RESTORE if any(each.kind == "slow purge" for each in faults) else NODE_FAULTS
        faults += base.draw_connection_faults(random, writes, layout)
        return base.draft_of(layout, nodes, writes + faults, node_faults)

    def __init__(self, world: World, plan: Plan) -> None:
        super().__init__(world, plan)
        self._strangers: list[Database] = []
        self._emptied: dict[str, list[Row]] = {}  # by table, the rows that the source is about to get back
        self._answered: dict[tuple[str, str], float] = {}  # by kind of conflict and entity, when the operator first did
        self._add_customer(self.databases[WAREHOUSE], OWN, 900_000)
        if self.layout.is_prefilled:
            self._add_customer(self.databases[WAREHOUSE], IN_THE_WAY, self.layout.rows)

    def _add_customer(self, database: Database, tag: str, key: int) -> None:
        with database.transaction() as transaction:
            Write(self.layout, transaction, {"table": "customer", "value": tag, "id": key}).perform("insert")

    def carry_out(self, kind: str, arguments: Mapping[str, Any]) -> None:
        system = arguments["system"]
        if kind == "wrong address" and "identity" not in self.databases[system].methods_called:
            self.afterwards(1, Action(0, kind, dict(arguments)))  # the first database that a hub meets is the system
        elif kind == "wrong address":
            self._strangers.append(stranger := Database(self.world.network, self.layout.ddl(system)))
            self._add_customer(stranger, STRANGER, 1)
            self.world.network[system] = stranger
            self.afterwards(4 * arguments["seconds"], Action(0, "right address", {"system": system}))
        elif kind == "right address":
            self.world.network[system] = self.databases[system]
        elif self._emptied and kind != "reload" and system == SOURCE and kind not in base.CONNECTION_FAULTS:
            self.afterwards(1, Action(0, kind, dict(arguments)))  # the application rests during a reload
        elif kind in ("slow reload", "reload", "purge", "slow purge"):
            self._change_source(kind, arguments)
        else:
            super().carry_out(kind, arguments)

    def _change_source(self, kind: str, arguments: Mapping[str, Any]) -> None:
        with self.databases[SOURCE].transaction() as transaction:
            if kind == "slow reload":
                self._emptied = {table: transaction.rows(table) for table in self.layout.tables}
                transaction.truncate("customer")
                self.afterwards(4 * arguments["seconds"], Action(0, "reload", {"system": SOURCE}))
            elif kind == "reload":
                emptied, self._emptied = self._emptied, {}
                for table, rows in emptied.items():
                    for row in rows:
                        transaction.insert(table, row)
            elif kind == "purge":
                transaction.delete("orders", {})
            else:
                rows = transaction.rows("orders")
                for row in rows[:PURGE_ROWS]:
                    transaction.delete("orders", {"id": row["id"]})
                if rows[PURGE_ROWS:]:
                    self.afterwards(PURGE_SECONDS, Action(0, kind, {"system": SOURCE}))

    def answer(self, conflict: Mapping[str, Any]) -> dict[str, Any] | None:
        """The operator corrects a mistake instead of answering."""
        if self._emptied or (answer := super().answer(conflict)) is None:
            return None
        self._answered.setdefault((conflict["kind"], conflict["entity"]), self.world.clock.time())
        return answer

    def is_foreign(self, tag: str) -> bool:
        """The row in the way stays if its record is deleted before the operator has answered."""
        return tag in (OWN, IN_THE_WAY)

    def check(self) -> None:
        super().check()
        for stranger in self._strangers:
            if any(change.by == "hub" for change in stranger.journal):
                raise Violation("identity: the hub has written to another database at a system's address")
            if used := sorted(stranger.methods_called.intersection(USING)):
                raise Violation(f"identity: the hub has called {used} of another database at a system's address")
        for change in self.databases[WAREHOUSE].journal:
            tag = change.before and change.before["tag"]
            if change.after and change.after["tag"] == STRANGER:
                raise Violation("identity: the hub has copied a row of another database at a system's address")
            is_allowed = tag == IN_THE_WAY and change.time > self._answered.get(("existing", "customer"), math.inf)
            if change.by == "hub" and tag in (OWN, IN_THE_WAY) and not is_allowed:
                raise Violation(f"foreign row: the hub has changed the warehouse's row {tag!r} unasked")
        for table in self.layout.tables:
            self._check_brake(table)

    def _check_brake(self, table: str) -> None:
        """The applications' writes all fall into one minute."""
        source, answered = self.databases[SOURCE], self._answered.get(("deletions", table), math.inf)
        deleted = {
            change.before["tag"]
            for change in source.journal
            if change.before and not change.after and (change.table, change.cause) == (table, "write")
        }
        unasked = {
            change.before["tag"]
            for change in self.databases[WAREHOUSE].journal
            if change.before and not change.after and change.time < answered and change.cause != "cascade"
        }
        if len(unasked & deleted) > DELETES_MAX:
            raise Violation(f"brake: the hub has deleted {len(unasked & deleted)} rows of {table} without asking")
