"""The source changes its keys in shifts, swaps and chains, while two copies edit the rows and a third keeps notes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from random import Random
from typing import Any

from crdtsync.devtools.hub_sim.plan import WRITES_MIN, Action, Plan
from crdtsync.devtools.hub_sim.scenario import Draft
from crdtsync.devtools.hub_sim.scenarios.tables import base
from crdtsync.devtools.hub_sim.scenarios.tables.application import Write, draw_write, times
from crdtsync.devtools.hub_sim.scenarios.tables.history import Row, present_rows
from crdtsync.devtools.hub_sim.scenarios.tables.layout import SOURCE, Layout
from crdtsync.devtools.hub_sim.scenarios.tables.one_way import WAREHOUSE
from crdtsync.devtools.hub_sim.scenarios.tables.two_way import BRANCH
from crdtsync.devtools.hub_sim.systems import Application, Call
from crdtsync.devtools.hub_sim.world import World

TABLE = "item"
ROWS_MIN = 4
BRANCH_DELAY, SOURCE_DELAY = 0.3, 1.0  # of their logs, in seconds, so that the hub works between two reads of a page
# What one transaction does.  `a`, `b` and `c` are rows, and as targets the keys that these had at its start.  `free` is
# a key that no row has, `new` a row that is inserted, and `up` shifts all rows from `a` on by one.  In a `tour`, `a`
# passes through all free keys.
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
CHAINS = ["a>free b>a", "a>free b>a c>b"]  # the hub has to move one row after the other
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
        failure = random.choice(["failed store commit", "failed end of a page"] * 3 + [""])
        is_overtaking = failure == "failed end of a page" and random.random() < 0.5
        if failure == "failed end of a page":
            layout.log_delays = {BRANCH: BRANCH_DELAY, SOURCE: SOURCE_DELAY * is_overtaking}
            patterns = [] if is_overtaking else patterns + 2 * CHAINS
        moments = enumerate(times(random, WRITES_MIN, first=2))
        writes = [cls._draw_write(random, layout, patterns, number, at) for number, at in moments]
        choices = [("lost log", system) for system in layout.systems("both") if system != SOURCE]
        faults = base.draw_faults(random, writes, choices, random.choice([0, 0, 1]))
        if failure:  # a rename commits a part of its page, which a failure then has read again
            systems = [name for name in layout.directions if name != SOURCE]
            faults.append(Action(2, failure, {"node": nodes[0], "systems": systems, "seconds": writes[-1].at}, True))
        overtaking = [*_draw_overtaking(random, writes[-1].at)] if is_overtaking else []
        actions = writes + overtaking + faults + base.draw_connection_faults(random, writes, layout)
        # A change of key that the hub has missed looks like a deletion and a creation, so the source keeps its log.
        return base.draft_of(layout, nodes, actions, base.WITHOUT_RESTORE)

    @staticmethod
    def _draw_write(random: Random, layout: Layout, patterns: list[str], number: int, at: float) -> Action:
        if patterns and random.random() < 0.35:
            return _draw_change(random, at, random.choice(patterns), f"v{number}")
        system = random.choice(list(layout.directions))
        can_edit = layout.directions[system] != "out"
        kind = "note" if layout.has_notes(system) and not (can_edit and random.random() < 0.7) else "edit"
        write = draw_write(random, at, number, kind, system, layout)
        return Action(at, kind, write.arguments | {"column": "name" if system == SOURCE else "colour"})

    def __init__(self, world: World, plan: Plan) -> None:
        super().__init__(world, plan)
        self._racing: dict[str, str] = {}  # by tag, the colours that wait for the hub's next write to the branch
        self._during_call, world.network.before_call = world.network.before_call, self._before_call

    def _before_call(self, call: Call) -> None:
        """The branch edits a row just before the hub may move it, so that its log brings the edit with the echo."""
        self._during_call(call)
        branch = self.databases[BRANCH]
        if (
            call.server is not branch
            or call.method not in ("write", "transaction")
            or branch.is_locked
            or not self._racing
        ):
            return
        with branch.transaction() as transaction:
            for tag, colour in self._racing.items():
                self.world.trace(f"the branch edits {tag} with {colour}")
                transaction.update(TABLE, {"tag": tag}, {"colour": colour})
        self._racing = {}

    def carry_out(self, kind: str, arguments: Mapping[str, Any]) -> None:
        if kind != "change keys":
            return super().carry_out(kind, arguments)
        with self.databases[SOURCE].transaction() as transaction:
            for number, (tag, key) in enumerate(_moves(transaction.rows(TABLE), arguments)):
                self.world.trace(f"  {tag} to {key}")
                self._move(transaction, tag, key, arguments["edits"] and f"{arguments['value']}.{number}")
                if arguments.get("is_raced"):
                    self.world.later(SOURCE_DELAY, partial(self._race, tag, arguments["value"]))
        return None

    def _race(self, tag: str, colour: str) -> None:
        self._racing[tag] = colour

    def _move(self, transaction: Application, tag: str, key: int | None, new_name: str) -> None:
        if key is None:
            transaction.delete(TABLE, {"tag": tag})
        elif not transaction.update(TABLE, {"tag": tag}, {"id": key} | ({"name": new_name} if new_name else {})):
            Write(self.layout, transaction, {"table": TABLE, "value": tag, "id": key}).perform("insert")

    def agreed_rows(self) -> dict[str, list[Row]]:
        colours = {tag: rows[0]["colour"] for tag, rows in present_rows(self.databases[BRANCH], [TABLE]).items()}
        rows = super().agreed_rows()
        return {tag: [row | {"colour": colours.get(tag, row["colour"])} for row in rows[tag]] for tag in rows}


def _draw_change(random: Random, at: float, pattern: str, value: str, **more: Any) -> Action:
    picks = [random.randrange(random.choice([2, 1000])) for _ in range(5)]
    arguments = {"system": SOURCE, "pattern": pattern, "picks": picks, "value": value, **more}
    return Action(at, "change keys", arguments | {"edits": random.random() < 0.5})


def _draw_overtaking(random: Random, until: float) -> Iterator[Action]:
    """A row leaves its key, and another passes through that key before the hub has read of the first."""
    for second in range(2, int(until), 2):
        yield _draw_change(random, second, "a>free", f"w{second}", is_raced=True)
        yield _draw_change(random, second + random.uniform(0.7, 1) * SOURCE_DELAY, "tour", f"y{second}")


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
    sequences = {"up": up, "up-from-the-top": up[::-1], "tour": [(tags["a"], key) for key in (keys["free"], *free)]}
    moves: list[tuple[str, int | None]] = []
    for part in arguments["pattern"].split():
        row, _, target = part.partition(">")
        moves += [(tags[row], keys[target])] if target else sequences[row]
    return moves
