"""What seeds have found, cut down to a few statements in virtual time.  A fault that is not fixed has to fail."""

from contextlib import ExitStack

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import backups, commands
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.setups import SQLITE, Setup
from tests.hub.randomised.trial import trial_of

pytestmark = pytest.mark.long

SETTLING_SECONDS = 15
ITEMS = "CREATE TABLE item (name text PRIMARY KEY, price int)"


def fault(reason):
    return pytest.mark.xfail(strict=True, raises=AssertionError, reason=reason)


@pytest.fixture
def start(tmp_path):
    """`start(*statements)` runs them in the source, and returns a trial whose hub has made its first copy."""

    def start(*statements, sites=2, **features):
        plan = Plan(1, Setup((SQLITE,) * sites, is_virtual=True, **features), ())
        trial = stack.enter_context(trial_of(plan, tmp_path, None, SETTLING_SECONDS))
        for statement in statements:
            trial.source.run(statement)
        trial.start_hub()
        clock.sleep(3)
        return trial

    with ExitStack() as stack:
        yield start


def rows_of(trial, query):
    """Return what each site has once the hub has had time."""
    clock.sleep(SETTLING_SECONDS)
    return [sorted(site.run(query)) for site in trial.sites]


ECHO_UNREAD = fault(
    "A database is restored before the hub has read the echo of a delivery. The hub repeats that delivery unasked, "
    "so the answer that all are to follow the restored database leaves the row out."
)


@pytest.mark.parametrize("pause", [pytest.param(0, marks=ECHO_UNREAD), 3])
def test_all_follow_a_restored_database_also_in_a_row_that_has_just_reached_it(start, pause):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', 1), ('desk', 1)")
    source, copy = trial.sites
    backup = backups.dump(source)
    source.run("UPDATE item SET price = 2 WHERE name = 'lamp'")
    clock.sleep(3)
    copy.run("UPDATE item SET price = 2 WHERE name = 'desk'")
    clock.virtual.run_until(lambda: source.run("SELECT sum(price) FROM item") == [(4,)], 5)
    clock.sleep(pause)
    backups.restore(source, backup, in_place=False)
    clock.sleep(SETTLING_SECONDS)
    for question in trial.hub.conflicts():
        trial.hub.resolve(question, "source")
    assert rows_of(trial, "SELECT * FROM item") == [[("desk", 1), ("lamp", 1)]] * 2


DELETED_KEY = fault(
    "A copy that becomes two-way has a new row under the key of a record that was deleted long ago. The hub cannot "
    "tell it from a deletion that was never delivered, and deletes and saves the row."
)


@pytest.mark.parametrize("name", [pytest.param("lamp", marks=DELETED_KEY), "desk"])
def test_a_row_that_only_a_copy_has_is_new_when_that_becomes_two_way(start, name):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', 1)", starts_two_way=False)
    source, copy = trial.sites
    source.run("DELETE FROM item")
    clock.sleep(3)
    copy.run(f"INSERT INTO item VALUES ('{name}', 2)")
    commands.edit_with_init(trial, "--to", "copy", "--two-way")
    commands.reload(trial)
    assert rows_of(trial, "SELECT * FROM item") == [[(name, 2)]] * 2


@pytest.mark.parametrize("pause", [0, 10])
def test_a_table_without_a_key_gets_a_reference_to_generated_ids(start, pause):
    trial = start(
        "CREATE TABLE shelf (id integer PRIMARY KEY, name text)",
        "CREATE TABLE note (words text)",
        "INSERT INTO shelf VALUES (1, 'top')",
        "INSERT INTO note VALUES ('old')",
    )
    trial.source.run("ALTER TABLE note ADD shelf integer REFERENCES shelf (id)")
    clock.sleep(pause)
    trial.source.run("INSERT INTO note VALUES ('new', 1)")
    query = "SELECT words, name FROM note LEFT JOIN shelf ON id = shelf"
    assert rows_of(trial, query) == [[("new", "top"), ("old", None)]] * 2
    assert not trial.hub.conflicts()
