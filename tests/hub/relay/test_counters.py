"""The column of a counter that two branches share is dropped and added again."""

import pytest

from crdtsync.hub.operations import actions, views
from tests.hub.clock import clock
from tests.hub.relay.test_restores import answer, await_health

pytestmark = pytest.mark.long

POINTS = "SELECT points FROM customer WHERE code = 'c1'"
DROP, ADD = "ALTER TABLE customer DROP COLUMN points", "ALTER TABLE customer ADD COLUMN points INTEGER DEFAULT 700"
NOTICED = 8  # s


@pytest.fixture
def company(company):
    """Both branches have the customer c1, and each of the three `databases` has given it a point."""
    company = company()
    company.give_condition(2, "branch_id in (1, 2)")
    company.has(2, POINTS, [(0,)])
    company.databases = [company.erp, *company.tills.values()]
    for number in range(3):
        give_points(company, number, 1)
    all_have(company, 3)
    return company


def run(company, numbers, *statements):
    for number in numbers:
        company.databases[number].run(*statements)
    clock.sleep(NOTICED)


def give_points(company, number, amount):
    run(company, [number], f"UPDATE customer SET points = points + {amount} WHERE code = 'c1'")


def add_to_start(company, amount):
    (question,) = views.conflicts_of_hub(company.store, status="open")
    assert question["kind"] == "start"
    actions.resolve(company.store, question["id"], value=question["value"] + amount, by="dana", reason="They count.")


def all_have(company, points):
    for number in range(3):
        company.has(number, POINTS, [(points,)])


@pytest.mark.parametrize("away", [(), (1, 2)], ids=str)
def test_the_hub_asks_about_the_changes_of_branches_that_have_the_column_again_before_the_office(company, away):
    run(company, range(3), DROP)
    company.cut_off(*away)
    for number, amount in (1, 2), (2, 4):
        run(company, [number], ADD)
        give_points(company, number, amount)
    assert away or "Add points in erp too" in " ".join(company.warnings())
    run(company, [0], ADD)
    give_points(company, 0, 1)
    company.cluster.heal()
    clock.sleep(30)
    assert [till.rows(POINTS) for till in company.tills.values()] == [[(702,)], [(704,)]]
    add_to_start(company, 6)
    give_points(company, 1, 10)
    all_have(company, 717)
    await_health(company)


def test_a_branch_goes_on_once_it_has_dropped_the_early_column(company):
    run(company, range(3), DROP)
    run(company, [1], ADD, "UPDATE customer SET email = 'new'")
    run(company, [1], DROP)
    company.has(0, "SELECT email FROM customer WHERE code = 'c1'", [("new",)])
    await_health(company)


def test_a_branch_that_adds_the_column_while_it_is_away_does_not_empty_the_counter_a_second_time(company):
    run(company, range(3), DROP)
    company.cut_off(1)
    run(company, [0], ADD)
    give_points(company, 0, 1)
    give_points(company, 2, 4)
    run(company, [1], ADD)
    company.cluster.heal()
    all_have(company, 705)
    await_health(company)


@pytest.mark.parametrize("own", [[], [DROP, ADD]], ids=["keeps its column", "migrates too"])
def test_a_branch_that_is_away_during_the_whole_migration_loses_no_change(company, own):
    company.cut_off(1)
    run(company, [0], DROP)
    run(company, [0], ADD)
    run(company, [1], *own)
    for number in range(3):
        give_points(company, number, 2**number)
    company.cluster.heal()
    if own:
        clock.sleep(30)
        answer(company, "hub")
        clock.sleep(30)
        assert company.tills[1].rows(POINTS) == [(702,)]
        add_to_start(company, 2)
    all_have(company, 707)
    await_health(company)
