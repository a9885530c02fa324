"""A migration changes the columns by which the hub knows a table's rows, in virtual time."""

import json

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import dialects
from tests.hub.randomised.column_types import AMOUNT, DATE, DATETIME, INTEGER, TAG, VARCHAR
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.events import new_types
from tests.hub.randomised.events.registry import EVENTS
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.questions import SAVED
from tests.hub.randomised.retypings import Retyping
from tests.hub.randomised.schema import Column, Table
from tests.hub.randomised.setups import SQLITE, Setup
from tests.hub.randomised.statements import Delete, Insert
from tests.hub.randomised.trial import trial_of
from tests.hub.randomised.verdicts import PATIENCE
from tests.hub.whole_databases.comparison import columns_of

pytestmark = pytest.mark.long


def test_a_column_that_is_dropped_just_before_a_new_key_is_saved_with_its_table(tmp_path, monkeypatch):
    """The hub first asks whether the column was renamed.  No table changes after the late answer."""
    setup = Setup((SQLITE, SQLITE), is_virtual=True, reshapes=True, asks_about_drops=True)
    with trial_of(Plan(1, setup, ()), tmp_path, None, PATIENCE) as trial:
        trial._prepare(Dice(1))
        table = trial.schema["item"] = Table("item", uniques=[("tag",)], unique_index="by_tag")
        table.add(Column("tag", TAG, is_nullable=False))
        for name in "order", "price":
            table.add(Column(name, AMOUNT))
        trial.migrate(
            [dialects.create_table(table, trial.schema, SQLITE, Dice(1)), dialects.create_unique_index(table)]
        )
        with trial.application.transaction(trial.source) as transaction:
            transaction.run(Insert(table, [{"tag": tag, "price": 5} for tag in ("bed", "desk", "lamp")]))
        trial.agree()
        EVENTS["drop_column"].run(trial, Dice(1))
        EVENTS["add_id_column"].run(trial, Dice(1))
        clock.sleep(15)
        copy, prices, discard = trial.sites[1], [], trial.questions.discard_saved

        def read_and_discard():
            for name in filter(SAVED.search, columns_of(copy.database)):
                prices.extend(copy.run(f"SELECT price FROM {name} WHERE price IS NOT NULL"))
            discard()

        monkeypatch.setattr(trial.questions, "discard_saved", read_and_discard)
        trial.agree()
        assert prices == [(5,)] * 3
        answered = json.loads(trial.hub.command("conflicts", "list", "--status", "resolved").out)
        assert {each["kind"] for each in answered} == {"rename"}


def test_values_that_an_update_converts_just_before_their_type_changes_are_saved_with_their_table(tmp_path):
    """The table is held before the hub reads the UPDATE, so the copy's old table still has the texts."""
    setup = Setup((SQLITE, SQLITE), is_virtual=True, migrates=True, asks_about_drops=True)
    with trial_of(Plan(1, setup, ()), tmp_path, None, PATIENCE) as trial:
        trial._prepare(Dice(1))
        table = trial.schema["item"] = Table("item")
        for column in Column("tag", TAG, is_nullable=False), Column("order", AMOUNT), Column("size", VARCHAR):
            table.add(column)
        trial.migrate([dialects.create_table(table, trial.schema, SQLITE, Dice(1))])
        with trial.application.transaction(trial.source) as transaction:
            transaction.run(Insert(table, [{"tag": "bed", "size": "wide"}]))
        trial.agree()
        dice, to_length = Dice(1), Retyping(VARCHAR, INTEGER, "length({})", is_lost=str.isalpha)
        dice.chance = lambda _: False  # so an UPDATE converts the values
        new_types._convert(trial, dice, table, table.columns["size"], to_length)
        clock.sleep(15)
        copy = trial.sites[1]
        (saved,) = filter(SAVED.search, columns_of(copy.database))
        assert [copy.run(f"SELECT size FROM {name}") for name in (saved, "item")] == [[("wide",)], [(4,)]]
        trial.agree()


@pytest.mark.parametrize("deleted", ["nothing", "all equal rows", "one equal row"])
def test_a_table_whose_type_changes_is_saved_only_if_it_has_just_lost_a_row(tmp_path, deleted):
    """The table is held before the hub reads the DELETE, so the migration may have lost the row."""
    setup = Setup((SQLITE, SQLITE), is_virtual=True, migrates=True, asks_about_drops=True)
    with trial_of(Plan(1, setup, ()), tmp_path, None, PATIENCE) as trial:
        trial._prepare(Dice(1))
        table = trial.schema["item"] = Table("item")
        for column in Column("tag", TAG, is_nullable=False), Column("order", AMOUNT), Column("sold", DATE):
            table.add(column)
        trial.migrate([dialects.create_table(table, trial.schema, SQLITE, Dice(1))])
        with trial.application.transaction(trial.source) as transaction:
            transaction.run(Insert(table, [{"tag": tag} for tag in ("bed", "lamp", "lamp")]))
        trial.agree()
        if deleted != "nothing":
            with trial.application.transaction(trial.source) as transaction:
                assert transaction.run(Delete(table, ["lamp"], is_one_copy=deleted == "one equal row"))
        new_types._convert(trial, Dice(1), table, table.columns["sold"], Retyping(DATE, DATETIME))
        clock.sleep(15)
        copy = trial.sites[1]
        saved = filter(SAVED.search, columns_of(copy.database))
        counts = [copy.run(f"SELECT count(*) FROM {name}") for name in saved]
        assert counts == ([] if deleted == "nothing" else [[(3,)]])
        assert trial.questions._may_save_whole() == bool(counts)
        trial.agree()
