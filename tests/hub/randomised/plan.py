"""The steps of a seed."""

from typing import NamedTuple

import tests.hub.randomised.events  # noqa: F401
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.events.preparation import MIGRATIONS
from tests.hub.randomised.events.registry import EVENTS
from tests.hub.randomised.setups import POSTGRES, SQLITE, Setup

DISTURBED_ROUNDS = 2
MIGRATIONS_IN_A_PLAN = 4
RESHAPINGS_IN_A_PLAN = 3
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
    def of(cls, seed):
        setup = Setup.of(seed)
        if setup.migrates:
            events = _migrating_events(setup, Dice(seed, "migrations"))
        elif setup.has_subsets:
            events = _subset_events(setup, Dice(seed, "subsets"))
        elif setup.has_nodes:
            events = _site_events(setup, Dice(seed, "sites"))
        elif setup.has_incidents:
            events = _incident_events(setup, Dice(seed, "incidents"))
        elif setup.reshapes:
            events = _reshaping_events(setup, Dice(seed, "reshaping"))
        elif setup.is_distant:
            events = _distant_events(setup, Dice(seed, "distance"))
        elif setup.is_contended:
            events = _contended_events(setup, Dice(seed, "contention"))
        else:
            events = _events(setup, Dice(seed, "plan"), Dice(seed, "floods"))
        return cls(seed, setup, tuple(Step(number, event) for number, event in enumerate(events, 1)))

    def only(self, numbers):
        return self._replace(steps=tuple(step for step in self.steps if step.number in numbers))


def _events(setup, dice, floods):
    events = sorted(EVENTS.items(), key=lambda item: item[1].run.__module__)  # whichever module was imported first
    weights = {name: event.weight for name, event in events if event.weight and event.when(setup)}
    flood_chance = 0.85 if POSTGRES in setup.writers else 0.3  # see `flood`

    def disturbance(*, may_flood):
        name = dice.weighted(weights)
        aftermath = ["write_steadily"] * EVENTS[name].aftermath
        if may_flood and len(aftermath) > FLOODED_AFTERMATH and floods.chance(flood_chance):
            aftermath = ["flood"]
        return ["write", "write", name, "write", *aftermath]

    yield from ["create_table"] * dice.randint(2, 4)
    yield from ["fill", "write", *["load"] * dice.chance(0.25), "start_hub"]
    yield from disturbance(may_flood=False) if dice.chance(0.3) else ["write"] * 3  # during the first copy
    yield "agree"
    # Restarts and migrations make the hub verify, which would repair what a faulty stream or writer has got wrong.
    for _ in range(1 if setup.changes_file else 2):
        yield from [*["write"] * 5, "agree"]
    for change in _file_changes(setup, dice) if setup.changes_file else ():
        yield from disturbance(may_flood=False) if dice.chance(0.3) else ["write"]
        yield from [change, "write", "write", "agree"]
    for _ in range(0 if setup.changes_file else DISTURBED_ROUNDS):
        for place in range(dice.choice((1, 1, 2))):
            yield from disturbance(may_flood=place == 0)
        yield from ["write", "agree"]
    yield from ["write"] * 3
    if setup.changes_file and dice.chance(0.5):
        yield "remove_hub"


def _file_changes(setup, dice):
    """Return the changes in a random order, in which each still finds something to change."""
    turns = ["make_one_way", "make_two_way"] if setup.starts_two_way else ["make_two_way", "make_one_way"]
    turns = [*turns, turns[0]][: dice.weighted({0: 2, 2: 3} if setup.starts_two_way else {1: 3, 2: 2, 3: 1})]
    databases = ["add_database"] * setup.adds_database
    if len(setup.kinds) > 2 and (not setup.adds_database or dice.chance(0.5)):
        databases.append(dice.choice(("remove_database", "edit_database_out")))
    others = {"remove_table_and_add_it_again": 3, "leave_column_out_and_take_it_in": 2, "try_faulty_file": 1}
    series = [turns, databases, [dice.weighted(others)]]
    order = [each for each in series for _ in each]
    dice.shuffle(order)
    return [each.pop(0) for each in order]


def _migrating_events(setup, dice):
    """Yield a short plan.  Most have all migrations in one round, so that these meet and the hub's waits overlap."""
    chosen = dice.sample(sorted(name for name in MIGRATIONS if EVENTS[name].when(setup)), MIGRATIONS_IN_A_PLAN)
    answer = dice.choice(("answer_to_follow", "answer_to_keep"))
    if (drop := next((name for name in chosen if name in DROPS), None)) and dice.chance(0.4):
        chosen.remove(drop)
        rounds = [([drop, chosen[0]], "answer_for_always"), ([drop, *chosen[1:]], answer)]
    else:
        rounds = [(chosen[:2], answer), (chosen[2:], answer)] if dice.chance(0.15) else [(chosen, answer)]
    failure, failing = dice.weighted(NODE_FAILURES if setup.has_nodes else FAILURES), dice.choice(rounds)
    yield from ["create_tables_for_migrations", "write", "start_hub", "agree"]
    for each in rounds:
        migrations = [*each[0], *["add_column"] * dice.chance(0.3)]
        dice.shuffle(migrations)
        yield from _round(migrations, failure if each is failing else "", dice)
        yield from [each[1], "agree"]
    yield from ["write"] * 3


def _reshaping_events(setup, dice):
    """Yield a short plan with the migrations that no other seeds have."""
    ordinary = setup._replace(reshapes=False)
    names = sorted(name for name in MIGRATIONS if EVENTS[name].when(setup) and not EVENTS[name].when(ordinary))
    chosen = [*dice.sample(names, RESHAPINGS_IN_A_PLAN), *["add_column"] * dice.chance(0.3)]
    dice.shuffle(chosen)
    yield from ["create_tables_for_migrations", "write", "start_hub", "agree"]
    for migrations in [chosen[:1], chosen[1:]] if dice.chance(0.3) else [chosen]:
        yield from [*_round(migrations, dice.weighted(FAILURES | {"": 7}), dice), "agree"]
    yield from ["write"] * 3


def _round(migrations, failure, dice):
    """The copies write only after the last exclusive migration, which would otherwise need an agreement."""
    exclusive = [at for at, name in enumerate(migrations) if name in MIGRATIONS and MIGRATIONS[name].is_exclusive]
    is_down = failure in ("stop_hub", "kill_hub", "kill_branch", "kill_office", "cut_line")
    failure_at = dice.randrange(len(migrations))
    yield from [failure] * is_down
    for at, name in enumerate(migrations):
        yield "write_in_source" if at <= max(exclusive, default=-1) else "write"
        yield name
        if not is_down and dice.chance(0.5):  # the hub gets the time to see it alone
            yield "write_steadily_in_source" if at < max(exclusive, default=-1) else "write_steadily"
        if failure and not is_down and at == failure_at:
            yield failure
    yield from ["write", *["mend_lines" if failure == "cut_line" else "start_hub"] * is_down, "write_steadily"]


def _contended_events(setup, dice):
    """Yield a plan with many agreements, since a later edit would hide the loss of an earlier one."""
    outages = OUTAGES if set(setup.kinds) == {SQLITE} else OUTAGES | SERVER_OUTAGES
    rounds = [list(_outage(dice.weighted(outages), dice)) for _ in range(DISTURBED_ROUNDS + 1)]
    rounds += [["switch_counter", "contend"]] * dice.choice((0, 1, 2))
    if set(setup.kinds[1:]) != {SQLITE} and not setup.uses_mysql and dice.chance(0.6):
        migration = dice.weighted({"drop_unique_key": 3, "drop_cascade": 1})
        rounds.append(["begin_report", migration, "contend", "contend", "end_report"])
    dice.shuffle(rounds)
    yield from ["create_tables_for_migrations"] * (not setup.uses_mysql)
    yield from ["create_contended_tables", "start_hub"]
    for each in (["contend"] * 2, *rounds) if dice.chance(0.5) else rounds:
        yield from ["agree", *each]


def _distant_events(setup, dice):
    """Yield a plan whose lines mostly get their delay after the first copy, which would take most of the time."""
    rounds = [list(_outage(dice.weighted(each), dice)) for each in (LINE_OUTAGES, HOLDS, LINE_OUTAGES | OUTAGES)]
    dice.shuffle(rounds)
    yield from ["create_tables_for_migrations"] * (not setup.uses_mysql and dice.chance(0.5))
    yield from ["create_contended_tables", "start_hub", *["delay_lines"] * dice.chance(0.2)]
    for each in rounds:
        yield from ["agree", "delay_lines", *each]


def _site_events(setup, dice):
    """Yield a plan in which nodes are killed, and their lines to the office are long and fail."""
    kinds = (NODE_OUTAGES, NODE_OUTAGES if setup.is_mesh else NODE_LINE_OUTAGES)
    rounds = [list(_outage(dice.weighted(each), dice)) for each in kinds]
    dice.shuffle(rounds)
    yield from ["create_tables_for_migrations"] * dice.chance(0.3)
    yield from ["create_contended_tables", "start_hub", "agree", "start_readers", "delay_lines", *rounds[0]]
    yield from ["agree", "delay_lines", *rounds[1]]


def _subset_events(setup, dice):
    """Yield a plan in which rows move during outages and migrations.  With one hub, an incident may follow."""
    outages = OUTAGES if set(setup.kinds) == {SQLITE} else OUTAGES | SERVER_OUTAGES
    yield from ["create_divided_tables", "start_hub", "agree", "watch_sales", *["delay_lines"] * setup.has_nodes]
    for migration in dice.sample(["rename_dividing_column", "add_divided_table", "trade", "trade"], DISTURBED_ROUNDS):
        first, *rest = dice.weighted(NODE_OUTAGES | NODE_LINE_OUTAGES if setup.has_nodes else outages)
        yield from ["trade", first, "trade", migration, "move_clients"]
        for step in rest:
            yield from [step, "trade"]
        yield from ["trade", "agree"]
    if not setup.has_nodes:
        restore = ["back_up_hub", "move_clients", "agree", "restore_hub"]
        lost_log = ["move_clients", "kill_hub", "move_clients", "lose_logs"]
        yield from ["stop_watching", *dice.choice((restore, lost_log)), "agree", "move_clients"]


def _outage(steps, dice):
    yield "contend"
    for step in steps[:-1]:
        yield from [step, "write", *["contend"] * dice.randint(2, 3)]
    yield steps[-1]
    if dice.chance(0.5):  # the hub catches up while the sites write
        yield from ["contend", "answer_about_counters", "contend"]


def _incident_events(setup, dice):
    """Yield a short plan.  A second incident meets whatever the first has left behind."""
    yield from ["create_table", "create_table", "fill"] * (dice.chance(0.4) or not setup.is_two_way)
    yield from [*["create_contended_tables"] * setup.is_two_way, "start_hub", "agree"]
    for _ in range(dice.choice((1, 1, 2))):
        yield from dice.choice((_lost_logs, _restored_database, _restored_hub))(dice)
        yield from ["start_hub", *["kill_and_start_hub"] * dice.chance(0.15), "agree"]
    yield "work"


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
