"""The source changes its keys in shifts, swaps and chains, while two copies edit the rows and a third keeps notes."""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from typing import Any

from crdtsync.devtools.hub_sim.plan import WRITES_MIN, Action
from crdtsync.devtools.hub_sim.scenario import Draft
from crdtsync.devtools.hub_sim.scenarios.tables import base
from crdtsync.devtools.hub_sim.scenarios.tables.application import Write, draw_write, times
from crdtsync.devtools.hub_sim.scenarios.tables.history import Row, present_rows
from crdtsync.devtools.hub_sim.scenarios.tables.layout import SOURCE, Layout
from crdtsync.devtools.hub_sim.scenarios.tables.one_way import WAREHOUSE
from crdtsync.devtools.hub_sim.scenarios.tables.two_way import BRANCH
from crdtsync.devtools.hub_sim.systems import Application

TABLE = "item"
ROWS_MIN = 4
# What one transaction does.  `a`, `b` and `c` are rows, and as targets the keys that these had at its start.  `free` is
# a key that no row has, `new` a row that is inserted, and `up` shifts all rows from `a` on by one.
PATTERNS = [
    "a>free",
    "a>free a>a",
    "a>free new>a",
    "b>gone a>b",
    "a>free b>a a>b",
    "a>free b>a b>free2",
    "a>gone",
    "new>free",
    "up-from-the-top",
]
OVERLAPPING = [  # two rows share a key for a moment, which a deferred constraint allows
    "a>b b>a",
    "a>b b>c c>a",
    "a>b a>free",
    "a>b b>gone",
    "a>b a>gone",
    "a>b b>gone c>b a>free",
    "new>a a>free",
    "new>a new>free",
    "up",
    "new>a up",
]


class Renames(base.Tables):
    """Only the copies edit `colour`, so the hub writes nothing to the source that could meet a row that has moved."""

    name = "renames"

    @classmethod
    def draw(cls, random: Random, nodes: list[str]) -> Draft:
        copies = {BRANCH: "both"} | random.choice([{"till": "both"}, {WAREHOUSE: "out"}])
        layout = Layout(
            tables=[TABLE],
            directions={SOURCE: random.choice(["in", "in", "both"]), **copies},
            rows=6,
            has_cache=random.random() < 0.3,
            defers_keys=random.random() < 0.6,
            source_flow={"read_only": ["colour"]},
            **base.draw_settings(random, all_columns=False),
        )
        # Each run has only a few patterns, so that these meet each other often.
        patterns = random.sample(PATTERNS, 3) + (random.sample(OVERLAPPING, 3) if layout.defers_keys else [])
        moments = enumerate(times(random, WRITES_MIN, first=2))
        writes = [cls._draw_write(random, layout, patterns, number, at) for number, at in moments]
        choices = [("lost log", system) for system in layout.systems("both") if system != SOURCE]
        faults = base.draw_faults(random, writes, choices, random.choice([0, 0, 1]))
        if random.random() < 0.6:  # a rename commits a part of its page, which a failure then has read again
            faults.append(Action(2, "failed store commit", {"node": nodes[0], "seconds": writes[-1].at - 2}, True))
        actions = writes + faults + base.draw_connection_faults(random, writes, layout)
        # A change of key that the hub has missed looks like a deletion and a creation, so the source keeps its log.
        return base.draft_of(layout, nodes, actions, base.WITHOUT_RESTORE)

    @staticmethod
    def _draw_write(random: Random, layout: Layout, patterns: list[str], number: int, at: float) -> Action:
        if random.random() < 0.35:
            pattern = random.choice(patterns)
            picks = [random.randrange(random.choice([2, 1000])) for _ in range(5)]
            arguments = {"system": SOURCE, "pattern": pattern, "picks": picks, "value": f"v{number}"}
            return Action(at, "change keys", arguments | {"edits": random.random() < 0.5})
        system = random.choice(list(layout.directions))
        can_edit = layout.directions[system] != "out"
        kind = "note" if layout.has_notes(system) and not (can_edit and random.random() < 0.7) else "edit"
        write = draw_write(random, at, number, kind, system, layout)
        return Action(at, kind, write.arguments | {"column": "name" if system == SOURCE else "colour"})

    def carry_out(self, kind: str, arguments: Mapping[str, Any]) -> None:
        if kind != "change keys":
            return super().carry_out(kind, arguments)
        with self.databases[SOURCE].transaction() as transaction:
            for number, (tag, key) in enumerate(_moves(transaction.rows(TABLE), arguments)):
                self.world.trace(f"  {tag} to {key}")
                self._move(transaction, tag, key, arguments["edits"] and f"{arguments['value']}.{number}")
        return None

    def _move(self, transaction: Application, tag: str, key: int | None, new_name: str) -> None:
        if key is None:
            transaction.delete(TABLE, {"tag": tag})
        elif not transaction.update(TABLE, {"tag": tag}, {"id": key} | ({"name": new_name} if new_name else {})):
            Write(self.layout, transaction, {"table": TABLE, "value": tag, "id": key}).perform("insert")

    def agreed_rows(self) -> dict[str, list[Row]]:
        colours = {tag: rows[0]["colour"] for tag, rows in present_rows(self.databases[BRANCH], [TABLE]).items()}
        rows = super().agreed_rows()
        return {tag: [row | {"colour": colours.get(tag, row["colour"])} for row in rows[tag]] for tag in rows}


def _moves(rows: list[Row], arguments: Mapping[str, Any]) -> list[tuple[str, int | None]]:
    """Tags with their new keys.  None deletes the row."""
    picks, others = arguments["picks"], list(rows)
    free = [key for key in range(1, len(rows) + 5) if all(row["id"] != key for row in rows)]
    keys: dict[str, int | None] = {"gone": None, "free": free.pop(picks[3] % 2), "free2": free[picks[4] % 3]}
    if len(rows) < ROWS_MIN:
        return [(arguments["value"], keys["free"])]
    named = {name: others.pop(pick % len(others)) for name, pick in zip("abc", picks, strict=False)}
    keys |= {name: row["id"] for name, row in named.items()}
    tags = {name: row["tag"] for name, row in named.items()} | {"new": arguments["value"]}
    up = [(row["tag"], row["id"] + 1) for row in sorted(rows, key=lambda row: row["id"]) if row["id"] >= keys["a"]]
    moves: list[tuple[str, int | None]] = []
    for part in arguments["pattern"].split():
        row, _, target = part.partition(">")
        moves += [(tags[row], keys[target])] if target else up if row == "up" else up[::-1]
    return moves
