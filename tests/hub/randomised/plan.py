"""The steps of a seed.

Each feature adds rounds, which end with an agreement and come in a random order.  The features also meet within a
round: the sites write all of the seed's tables in each, and migrations happen during outages.
"""

from typing import NamedTuple

import tests.hub.randomised.events  # noqa: F401
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.events.preparation import MIGRATIONS
from tests.hub.randomised.events.registry import EVENTS
from tests.hub.randomised.setups import SQLITE, Setup

MIGRATIONS_IN_A_PLAN = {1: 10, 2: 6, 3: 2, 4: 1}  # of each of the two families
FAILURES = {"stop_hub": 2, "kill_hub": 2, "kill_and_start_hub": 3, "": 3}
DROPS = ("drop_column", "drop_table")
OUTAGES = {  # the steps of each, between which the sites contend
    ("kill_hub", "start_hub"): 3,
    ("stop_hub", "start_hub"): 1,
    ("kill_and_start_hub", "kill_and_start_hub"): 3,
}
SERVER_OUTAGES = {
    ("cut_line", "mend_lines"): 6,
    ("cut_line", "kill_and_start_hub", "mend_lines"): 2,
    ("restart_server",): 2,
}
LINE_OUTAGES = {
    ("silence_line", "mend_lines"): 2,
    ("lose_an_answer", "mend_lines"): 2,
    ("lose_an_answer", "reset_lines"): 3,
    ("lose_an_answer", "kill_and_start_hub", "mend_lines"): 2,
    ("cut_line", "mend_lines"): 2,
    ("reset_lines", "reset_lines"): 1,
}
HOLDS = {
    ("hold_row", "await_overtaking", "release_rows"): 3,
    ("hold_row", "hold_row", "await_overtaking", "release_rows"): 2,
    ("hold_row", "await_overtaking", "kill_and_start_hub", "release_rows"): 2,
    ("hold_row", "await_overtaking", "lose_an_answer", "release_rows", "reset_lines"): 2,
}
NODE_OUTAGES = {
    ("kill_branch", "await_remaining_sites", "start_hub"): 3,
    ("kill_office", "await_remaining_sites", "start_hub"): 3,
    ("kill_and_start_node", "kill_and_start_node"): 3,
}
NODE_LINE_OUTAGES = {
    ("cut_line", "mend_lines"): 2,
    ("cut_line", "stay_away", "mend_lines"): 2,
    ("cut_line", "kill_and_start_node", "mend_lines"): 2,
    ("silence_line", "mend_lines"): 1,
    ("reset_lines", "reset_lines"): 1,
}
NODE_FAILURES = {"kill_branch": 4, "kill_office": 1, "cut_line": 2, "kill_and_start_node": 2, "": 1}
FLOODED_AFTERMATH = 3  # s.  A longer one is the hub's restart of its tasks, which a flood may meet instead


class Step(NamedTuple):
    number: int  # it seeds the step's dice, and stays when other steps are left out
    event: str


class Plan(NamedTuple):
    seed: int
    setup: Setup
    steps: tuple[Step, ...]

    @classmethod
    def of(cls, seed, *, is_virtual):
        setup = Setup.of(seed, is_virtual=is_virtual)
        return cls.with_events(seed, setup, _events(setup, Dice(seed, "plan")))

    @classmethod
    def with_events(cls, seed, setup, events):
        return cls(seed, setup, tuple(Step(number, event) for number, event in enumerate(events, 1)))

    def only(self, numbers):
        return self._replace(steps=tuple(step for step in self.steps if step.number in numbers))


def _events(setup, dice):
    features = (_growth, _migrations, _outages, _distance, _counters, _incidents, _changes_of_the_file)
    series = [list(rounds_of(setup, dice)) for rounds_of in features]
    yield from _first_copy(setup, dice)
    # Restarts and migrations make the hub verify, which would repair what a faulty stream or writer has got wrong.
    yield from ["work", *["write"] * 2, "agree"]
    for steps in _interleaved(series, dice):
        yield from [*steps, "agree"]
    yield from ["work", "write"]
    yield from ["remove_hub"] * (setup.changes_file and dice.chance(0.5))


def _interleaved(series, dice):
    """Return the items of all lists in a random order, which keeps that within each list."""
    order = [each for each in series for _ in each]
    dice.shuffle(order)
    return [each.pop(0) for each in order]


def _first_copy(setup, dice):
    yield from [*["create_table"] * dice.randint(2, 3), "fill"] * setup.invents_tables
    yield from ["create_tables_for_migrations"] * (setup.migrates or setup.reshapes)
    yield from ["create_contended_tables"] * setup.is_contended + ["create_divided_tables"] * setup.has_subsets
    yield from ["write", *["load"] * setup.has_bulk, "start_hub"]
    yield from _disturbance(setup, dice, may_flood=False) if dice.chance(0.2) else ["write"] * 2
    yield "agree"


def _shared_writes(setup, dice, chance):
    """Return the steps in which the sites write the tables that are not invented."""
    return ["contend"] * (setup.is_contended and dice.chance(chance)) + ["trade"] * (
        setup.has_subsets and dice.chance(chance)
    )


# -- additions and single failures


def _growth(setup, dice):
    for _ in range(dice.choice((1, 1, 1, 2)) if setup.grows or setup.has_bulk else 0):
        steps = _disturbance(setup, dice, may_flood=setup.has_bulk)
        yield [*steps, *(_disturbance(setup, dice, may_flood=False) if dice.chance(0.3) else ()), "work"]


def _disturbance(setup, dice, *, may_flood):
    """Return one of the events that have a weight, with the writes around it."""
    events = sorted(EVENTS.items(), key=lambda item: item[1].run.__module__)  # whichever module was imported first
    weights = {name: event.weight for name, event in events if event.weight and event.when(setup)}
    name = dice.weighted(weights or {"write": 1})
    aftermath = ["write_steadily"] * EVENTS[name].aftermath
    if may_flood and len(aftermath) > FLOODED_AFTERMATH:
        aftermath = ["flood"]
    return ["write", "write", name, "write", *_shared_writes(setup, dice, 0.5), *aftermath]


# -- changes of the file


def _changes_of_the_file(setup, dice):
    for change in _file_changes(setup, dice) if setup.changes_file else ():
        before = _disturbance(setup, dice, may_flood=False) if dice.chance(0.2) else ["write"]
        yield [*before, *_shared_writes(setup, dice, 0.5), change, "write", "work"]


def _file_changes(setup, dice):
    """Return the changes in a random order, in which each still finds something to change."""
    turns = ["make_one_way", "make_two_way"] if setup.starts_two_way else ["make_two_way", "make_one_way"]
    turns = [*turns, turns[0]][: dice.weighted({0: 2, 2: 3} if setup.starts_two_way else {1: 3, 2: 2, 3: 1})]
    databases = ["add_database"] * setup.adds_database
    if len(setup.kinds) > 2 and (not setup.adds_database or dice.chance(0.5)):
        databases.append(dice.choice(("remove_database", "edit_database_out")))
    others = {"remove_table_and_add_it_again": 3, "leave_column_out_and_take_it_in": 2, "try_faulty_file": 1}
    return _interleaved([turns, databases, [dice.weighted(others)]], dice)


def _counters(setup, dice):
    for _ in range(dice.choice((0, 0, 0, 1, 2)) if setup.is_contended and setup.is_two_way else 0):
        yield ["switch_counter", "contend"]


# -- migrations


def _migrations(setup, dice):
    """Most plans have all migrations in one round, so that these meet and the hub's waits overlap."""
    possible = sorted(name for name in MIGRATIONS if EVENTS[name].when(setup))
    ordinary = [name for name in possible if EVENTS[name].when(setup._replace(reshapes=False))]
    chosen = dice.sample(ordinary, dice.weighted(MIGRATIONS_IN_A_PLAN) * setup.migrates)
    others = [name for name in possible if name not in ordinary]
    chosen += dice.sample(others, dice.weighted(MIGRATIONS_IN_A_PLAN) * setup.reshapes)
    dice.shuffle(chosen)
    answer = dice.choice(("answer_to_follow", "answer_to_keep"))
    if (drop := next((name for name in chosen if name in DROPS), None)) and dice.chance(0.4):
        chosen.remove(drop)
        rounds = [([drop, *chosen[:1]], "answer_for_always"), ([drop, *chosen[1:]], answer)]
    else:
        rounds = [(chosen[:2], answer), (chosen[2:], answer)] if dice.chance(0.2) else [(chosen, answer)]
    for names, answer in (each for each in rounds if each[0]):
        migrations = [*names, *["add_column"] * (setup.grows and dice.chance(0.6))]
        dice.shuffle(migrations)
        failure = dice.weighted(NODE_FAILURES if setup.has_nodes else FAILURES) if setup.has_outages else ""
        yield [answer, *_round(setup, migrations, failure, dice)]
    if setup.migrates and set(setup.kinds[1:]) != {SQLITE} and dice.chance(0.3):
        migration = dice.weighted({"drop_unique_key": 3, "drop_cascade": 1})
        yield ["begin_report", migration, *_shared_writes(setup, dice, 1), "end_report"]


def _round(setup, migrations, failure, dice):
    """The copies write only after the last exclusive migration, which would otherwise need an agreement."""
    exclusive = [at for at, name in enumerate(migrations) if name in MIGRATIONS and MIGRATIONS[name].is_exclusive]
    is_down = failure in ("stop_hub", "kill_hub", "kill_branch", "kill_office", "cut_line")
    failure_at = dice.randrange(len(migrations))
    yield from [failure] * is_down
    for at, name in enumerate(migrations):
        yield "write_in_source" if at <= max(exclusive, default=-1) else "write"
        yield from [name, *_shared_writes(setup, dice, 0.2)]
        if not is_down and dice.chance(0.5):  # the hub gets the time to see it alone
            yield "write_steadily_in_source" if at < max(exclusive, default=-1) else "write_steadily"
        if failure and not is_down and at == failure_at:
            yield failure
    yield from ["write", *["mend_lines" if failure == "cut_line" else "start_hub"] * is_down, "write_steadily"]


# -- outages


def _outages(setup, dice):
    """A plan has many agreements, since a later edit would hide the loss of an earlier one."""
    if setup.has_nodes:
        outages = NODE_OUTAGES | NODE_LINE_OUTAGES
    else:
        outages = OUTAGES | SERVER_OUTAGES if setup.has_servers else OUTAGES
    migrations = dice.sample(["rename_dividing_column", "add_divided_table", "trade", "trade"], 2)
    for migration in migrations[: dice.choice((1, 1, 2)) * setup.has_outages]:
        yield list(_outage(setup, dice.weighted(outages), dice, [migration, "move_clients"] * setup.has_subsets))


def _distance(setup, dice):
    """The lines get their delay after the first copy, which would take most of the time."""
    if setup.is_distant and setup.has_lines:
        kinds = [NODE_LINE_OUTAGES] if setup.has_nodes else [LINE_OUTAGES, *[HOLDS] * setup.is_contended]
        for outages in kinds:
            yield ["delay_lines", *_outage(setup, dice.weighted(outages), dice)]


def _outage(setup, steps, dice, meanwhile=()):
    """No read may see a part of a transaction, until the databases agree again."""
    yield from ["start_readers", "work"]
    for at, step in enumerate(steps[:-1] or steps):
        yield from [step, "work", *(meanwhile if at == 0 else ()), *_shared_writes(setup, dice, 0.7)]
    yield from steps[1:][-1:]
    if dice.chance(0.5):  # the hub catches up while the sites write
        yield from ["work", "answer_about_counters", *_shared_writes(setup, dice, 1)]


# -- incidents


def _incidents(setup, dice):
    """A second incident meets whatever the first has left behind."""
    for _ in range(dice.choice((1, 1, 2)) * setup.has_incidents):
        steps = dice.choice((_lost_logs, _restored_database, _restored_hub))(dice)
        yield [*steps, "start_hub", *["kill_and_start_hub"] * (setup.has_outages and dice.chance(0.3))]


def _lost_logs(dice):
    """Without an agreement, the hub goes down with deliveries under way."""
    yield from ["work", *["agree"] * dice.chance(0.5), dice.choice(("stop_hub", "kill_hub"))]
    yield from [*["work"] * dice.randint(1, 2), "lose_logs"]
    yield from dice.choice(([], ["work"], ["start_hub", "work"]))


def _restored_database(dice):
    yield from ["back_up_database", *["work"] * dice.randint(1, 2), "restore_database"]


def _restored_hub(dice):
    yield from [*["work"] * dice.chance(0.5), "back_up_hub", "work", "agree", "restore_hub"]
    yield from dice.choice(([], ["work"], ["start_hub", "work"]))
