"""The flows, and what the administrator does to them under a seed."""

import random
from dataclasses import dataclass
from typing import NamedTuple


class Table(NamedTuple):
    """Where a system has an entity."""

    system: str
    entity: str
    direction: str

    @property
    def flow(self):
        return f"{self.system}.{self.entity}"

    @property
    def is_read(self):
        return self.direction != "out"


# `erp` is PostgreSQL, `branch` is SQLite, and `mirror` is either.
TABLES = [
    Table("erp", "product", "both"),
    Table("branch", "product", "both"),
    Table("mirror", "product", "out"),
    Table("cache", "product", "out"),
    Table("search", "product", "out"),
    Table("erp", "customer", "in"),
    Table("branch", "customer", "out"),
    Table("cache", "customer", "out"),
    Table("branch", "receipt", "in"),
    Table("erp", "receipt", "out"),
    Table("mirror", "receipt", "out"),
]
ENTITIES = sorted({table.entity for table in TABLES})
SOURCES = [table for table in TABLES if table.is_read]
TARGETS = [table for table in TABLES if not table.is_read]
SQL_TABLES = [table for table in TABLES if table.system not in ("cache", "search")]
RESTORES = {"postgres": ("snapshot", "base backup", "dump", "lagging standby"), "sqlite": ("into the file", "new file")}


def tables_of(system):
    return [table for table in TABLES if table.system == system]


def rounds_of(seed):
    """A second round meets what the first has left behind.  Most seeds have one, to keep them short."""
    return 2 if seed % 4 == 0 else 1


class Step(NamedTuple):
    action: str  # a method of `Administrator` or of `Mistakes`
    system: str = ""
    entity: str = ""
    how: str = ""
    pause: float = 0  # s of steady writes after it

    @property
    def table(self):
        return next(table for table in tables_of(self.system) if table.entity == self.entity)

    def __str__(self):
        return " ".join(filter(None, self[:4]))


@dataclass
class Round:
    """It starts with all systems equal.  Only then is it certain what a loss of data has taken."""

    loss: Step | None  # it needs a decision, unless it hits a system that is only written to
    decision: str  # "follow" the system, or "keep" the hub's state
    hub_is_down: bool  # during the loss
    steps: list[Step]
    while_waiting: Step | None = None  # done before the decision about the loss


class Schedule:
    def __init__(self, seed, *, makes_mistakes=True):
        self.seed, self._random, self._random_mistake = seed, random.Random(seed), random.Random(f"mistakes {seed}")
        self.kinds = {"erp": "postgres", "branch": "sqlite", "mirror": self._random.choice(["postgres", "sqlite"])}
        self.rounds = [self._round() for _ in range(rounds_of(seed))]
        self.mistakes = self._mistakes()  # before the first round
        for round in self.rounds:
            if round.loss and round.loss.system != "mirror" and self._random_mistake.random() < 0.5:
                round.while_waiting = Step("reconcile", round.loss.system)
        if not makes_mistakes:
            self.mistakes = []
        # With the long wait, a person decides about the few rows that a reload leaves out.
        is_slow = any(step.action == "reload_slowly" for step in self.mistakes)
        self.reload_wait = 600 if is_slow else 2
        # The other flows are verified only after gaps, so a gap that goes unnoticed fails the test.
        self.verified_often = {table for table in TABLES if self._random.random() < 0.5}
        self.verified_often |= {step.table for step in self.steps() if self._leaves_no_gap(step)}

    def _leaves_no_gap(self, step):
        """SQLite empties a target by DELETE, like any edit by hand.  A column that gets its name back is as before."""
        empties = step.action in ("truncate", "truncate_and_reload") and not step.table.is_read
        is_silent = step.action == "edit_by_hand" or step.how == "rename a column"
        return is_silent or (empties and self.kinds[step.system] == "sqlite")

    def steps(self):
        of_rounds = [step for round in self.rounds for step in (round.loss, *round.steps, round.while_waiting) if step]
        return [*self.mistakes, *of_rounds]

    def _mistakes(self):
        pick = self._random_mistake
        mistakes = [
            Step("swap_addresses", "erp" if self.kinds["mirror"] == "postgres" else "branch"),
            Step("name_another_database", pick.choice(list(self.kinds))),
            Step("mistype_where", *pick.choice(SQL_TABLES)[:2], pick.choice(["in the name", "in the value"])),
            Step("name_another_key", *pick.choice(SOURCES)[:2]),
            Step("name_another_table", *pick.choice(SQL_TABLES)[:2]),
            Step("restore_hub"),
            Step("reload_slowly", *pick.choice(SOURCES)[:2]),
        ]
        return pick.sample(mistakes, pick.randint(1, 3))

    def _round(self):
        pick = self._random
        round = Round(self._loss(), pick.choice(["follow", "keep"]), pick.random() < 0.3, [])
        round.hub_is_down = bool(round.loss) and (round.hub_is_down or round.loss.how == "new file")
        wanted = pick.randint(4, 6)
        while len(round.steps) < wanted:
            step = self._step()._replace(pause=_pause(pick))
            if not _writes_back_the_loss(step, round):
                round.steps.append(step)
        if round.hub_is_down:
            round.steps.insert(pick.randint(0, 2), Step("start_hub", pause=_pause(pick)))
        if pick.random() < 0.5:
            killed = pick.randint(0, len(round.steps))
            round.steps.insert(killed, Step("kill_hub", pause=_pause(pick)))
            round.steps.insert(killed + pick.randint(1, 3), Step("start_hub", pause=_pause(pick)))
        return round

    def _loss(self):
        pick, chance = self._random, self._random.random()
        if chance < 0.6:
            system = pick.choice(["erp", "erp", "erp", "branch", "branch", "mirror"])
            return Step("restore", system, how=pick.choice(RESTORES[self.kinds[system]]))
        return Step("lose_rows", *pick.choice(SOURCES)[:2]) if chance < 0.85 else None

    def _step(self):
        pick = self._random
        sql_table, sql_target = pick.choice(SQL_TABLES), pick.choice([t for t in SQL_TABLES if not t.is_read])
        alterations = ["add a column", "rename a column", "rewrite" if sql_table.is_read else "replace a column"]
        return pick.choice(
            [
                Step("promote_standby", pick.choice([name for name, kind in self.kinds.items() if kind == "postgres"])),
                Step("drop_slot", "erp"),
                Step("drop_triggers", "branch"),
                Step("truncate", *sql_target[:2]),
                Step("truncate_and_reload", *sql_table[:2]),
                Step("alter", *sql_table[:2], pick.choice(alterations)),
                Step("swap_table", *sql_table[:2]),
                Step("change_keys", *pick.choice(SOURCES)[:2], pick.choice(["rename", "shift", "swap"])),
                Step("edit_by_hand", *pick.choice(TARGETS)[:2]),
                Step("flush_cache", "cache"),
                Step("delete_index", "search", "product", pick.choice(["", "and create it"])),
            ]
        )

    def __str__(self):
        often = ", ".join(sorted(table.flow for table in self.verified_often))
        lines = [f"mirror: {self.kinds['mirror']}; verified often: {often}", "mistakes:"]
        lines += [f"    {step}" for step in self.mistakes]
        for number, round in enumerate(self.rounds, 1):
            down = " while the hub is down" * round.hub_is_down
            lines.append(f"round {number}: " + (f"{round.loss}{down}; {round.decision}" if round.loss else "no loss"))
            lines += [f"    {step}" for step in (*round.steps, round.while_waiting) if step]
        return "\n".join(lines)


def _pause(pick):
    return pick.choice([0, 0.05, 0.2, 0.5])


def _writes_back_the_loss(step, round):
    """To write a damaged table's rows again is to follow it, so a person who wants the hub's state does not."""
    loss = round.loss
    if loss is None or round.decision != "keep" or step.system != loss.system:
        return False
    writes = step.action in ("truncate_and_reload", "change_keys") or step.how == "rewrite"
    return writes and step.table.is_read and loss.entity in ("", step.entity)
