"""A database goes back to before the hub has set up its local ids."""

import pytest

from crdtsync.hub.operations import actions
from crdtsync.hub.store import state
from tests.hub.helpers import ready, rows, until
from tests.hub.ids.databases import Database, hub_file, letters, until_all, until_names
from tests.hub.ids.test_failures import TABLES, copy

pytestmark = pytest.mark.long

NAMES = ["Ada", "Ben", "Cleo", "Dev", "Eve", "Fay"]


def questions(running, *kinds):
    return [each for each in rows(running, state.OPEN_CONFLICTS) if each["kind"] in kinds]


def answer(running, side, *kinds):
    until(lambda: questions(running, *kinds))
    (conflict,) = questions(running, *kinds)
    actions.resolve(running.pipeline.state, conflict["id"], by="me", reason="It was restored.", side=side)


@pytest.mark.parametrize("name", ["office", "till"])
def test_the_rows_of_a_backup_from_before_the_hub_are_their_records_again(hub, office, till, tmp_path, request, name):
    both, restored = [db.create(*TABLES) for db in (office, till)], request.getfixturevalue(name)
    office.add(*NAMES)
    till.add(*NAMES[1:], NAMES[0])  # a block of pairs, and a single one
    for db in both:
        db.order("Ada", "tea")
    copy(restored.path, tmp_path / "backup")
    running = ready(hub(text := hub_file(*both, tables=TABLES)))
    office("UPDATE customers SET name = 'Ada L' WHERE name = 'Ada'")
    office("DELETE FROM customers WHERE name = 'Ben'")
    till.add("Gil")
    until_names(both, "Ada L", *NAMES[2:], "Gil")
    running.stop()

    copy(tmp_path / "backup", restored.path)
    running = hub(text)
    answer(running, name, "identity")
    answer(running, name, "pairing")
    answer(running, "hub", "held")
    until_names(both, "Ada L", *NAMES[2:], "Gil")
    until_all(both, Database.orders, [("Ada L", "tea")])
    assert letters(running) == rows(running, state.OPEN_CONFLICTS) == []

    restored(f"DROP TABLE crdtsync_{name}_ids")
    restored.add("Hal")
    until(lambda: questions(running, "pairing"))  # the first answer does not hold for this loss


def test_the_question_closes_when_the_table_of_ids_is_put_back(hub, office, till):
    both = [office.create(), till.create()]
    office.add("Ada")
    running = ready(hub(hub_file(*both)))
    until_names(both, "Ada")
    till("ALTER TABLE crdtsync_till_ids RENAME TO backup")
    office.add("Ben")
    until(lambda: questions(running, "pairing"))
    till("ALTER TABLE backup RENAME TO crdtsync_till_ids")
    until_names(both, "Ada", "Ben")
    assert rows(running, state.OPEN_CONFLICTS) == []
