"""When a removed table returns, the simulated operator lets the hub overwrite only rows that a cascade has moved."""

import pytest

from tests.hub.randomised import commands, dialects
from tests.hub.randomised.column_types import AMOUNT, TAG
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.schema import Column, Reference, Table
from tests.hub.randomised.setups import SQLITE, Setup
from tests.hub.randomised.trial import trial_of

pytestmark = pytest.mark.long

MOVE = "UPDATE basket SET number = 3 WHERE number = 1"
EDIT = "UPDATE line SET amount = 6"


@pytest.fixture
def trial(tmp_path):
    """Yield a trial with a one-way copy, from whose file the table `line` has been removed."""
    setup = Setup((SQLITE, SQLITE), is_virtual=True, is_two_way=False, starts_two_way=False)
    with trial_of(Plan(1, setup, ()), tmp_path, None, 20) as trial:
        trial._prepare(Dice(1))
        to_basket = Reference(("basket",), "basket", on_delete="CASCADE", on_update="CASCADE")
        basket, line = Table("basket", key=("number",)), Table("line", key=("basket", "place"), references=[to_basket])
        for table, names in (basket, ["number"]), (line, ["basket", "place", "amount"]):
            trial.schema[table.name] = table
            for column in Column("tag", TAG), *(Column(name, AMOUNT, is_nullable=False) for name in names):
                table.add(column)
        tables = [dialects.create_table(each, trial.schema, SQLITE, Dice(1)) for each in (basket, line)]
        baskets = "INSERT INTO basket (tag, number) VALUES ('a', 1), ('b', 2)"
        lines = "INSERT INTO line (tag, basket, place, amount) VALUES ('moved', 1, 1, 5), ('still', 2, 1, 5)"
        trial.migrate([*tables, baskets, lines])
        trial.agree()
        assert trial.runtime.remove(["--table", "line"])[0] == 0
        trial.start_hub()
        trial.questions.moved_rows.note_removal([line])
        yield trial


def add_again_after(trial, *statements):
    for statement in statements:
        trial.oracle.run(statement)
        trial.source.run(statement)
    trial.hub.settle()
    commands.edit_with_init(trial, "--tables", "line")
    commands.reload(trial)


@pytest.mark.parametrize(("statements", "answers"), [([MOVE], 0), ([EDIT], 0), ([MOVE, EDIT], 1)])
def test_the_hub_asks_only_about_a_row_that_has_both_moved_and_changed(trial, statements, answers):
    add_again_after(trial, *statements)
    trial.agree()
    asked = [line for line in trial.journal.lines(is_whole=True) if "has rows of its own" in line]
    assert len(asked) == answers
    assert all(line.endswith("records: 1.") for line in asked)


@pytest.mark.parametrize("statements", [[], [MOVE, EDIT]], ids=["alone", "beside a moved row"])
def test_a_question_about_any_other_row_still_fails(trial, statements):
    insert = "INSERT INTO line (tag, basket, place, amount) VALUES ('new', 2, 2, {})"
    trial.sites[1].run(insert.format(9))
    add_again_after(trial, *statements, insert.format(1))
    with pytest.raises(AssertionError, match="has rows of its own"):
        trial.agree()
