"""A restore meets a second feature of a site: a node of its own, or a subset."""

import json

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import backups, commands
from tests.hub.randomised.test_findings import SETTLING_SECONDS, rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

SALES = "CREATE TABLE sale (tag text PRIMARY KEY, shop int, size int)"


def count_sizes(trial, subset=""):
    document = commands.read_file(trial)
    document["entities"]["sale"].setdefault("fields", {})["size"] = {"merge": "sum", "start": "shared"}
    document["systems"]["copy"] |= {"subset": subset} if subset else {}
    trial.hub.stop()
    commands.write_file(trial, document)
    trial.start_hub()
    clock.sleep(5)


@pytest.mark.parametrize(("sites", "seller", "is_cut"), [(2, 0, True), (2, 1, True), (3, 0, False), (3, 1, True)])
def test_restored_nodes_count_a_new_row_once_although_each_reads_it_alone(start, sites, seller, is_cut):
    trial = start(SALES, "INSERT INTO sale VALUES ('old', 1, 1)", sites=sites, has_nodes=True, has_outages=True)
    count_sizes(trial)
    trial.hub.back_up()
    trial.start_hub()
    clock.sleep(5)
    trial.sites[seller].run("INSERT INTO sale VALUES ('new', 1, 2)")
    clock.sleep(5)
    trial.sites[seller].run("UPDATE sale SET size = size + 1 WHERE tag = 'new'")
    clock.sleep(5)
    trial.hub.restore()
    trial.start_hub()
    clock.sleep(1)
    for line in trial.lines.values() if is_cut else ():
        line.cut()
    clock.sleep(10)
    trial.mend_lines()
    clock.sleep(SETTLING_SECONDS)
    assert rows_of(trial, "SELECT size FROM sale WHERE tag = 'new'") == [[(3,)]] * sites
    for site in trial.sites:
        site.run("UPDATE sale SET size = size + 1 WHERE tag = 'new'")
    assert rows_of(trial, "SELECT size FROM sale WHERE tag = 'new'") == [[(3 + sites,)]] * sites
    trial.sites[0].run("UPDATE sale SET tag = 'renamed' WHERE tag = 'new'")
    assert rows_of(trial, "SELECT size FROM sale WHERE tag = 'renamed'") == [[(3 + sites,)]] * sites
    assert not trial.hub.conflicts()


@pytest.mark.parametrize(("answer", "shop"), [("copy", 1), ("hub", 2)])
def test_the_question_about_a_restored_branch_previews_the_rows_that_had_left_its_subset(start, answer, shop):
    trial = start(
        SALES,
        "CREATE TABLE item (tag text PRIMARY KEY, sale text NOT NULL REFERENCES sale (tag))",
        "INSERT INTO sale VALUES ('moves', 1, 1), ('stays', 1, 1)",
        "INSERT INTO item VALUES ('a', 'moves'), ('b', 'stays')",
    )
    office, branch = trial.sites
    count_sizes(trial, subset="shop = 1")
    backup = backups.dump(branch)
    office.run("UPDATE sale SET shop = 2, size = size + 4 WHERE tag = 'moves'")
    assert rows_of(trial, "SELECT tag FROM item") == [[("a",), ("b",)], [("b",)]]
    backups.restore(branch, backup, in_place=False)
    clock.sleep(SETTLING_SECONDS)
    questions, shown = trial.hub.conflicts(), []
    for question in questions:
        sides = json.loads(trial.hub.command("conflicts", "show", question["id"]).out)["sides"]
        results = next(side["results"] for side in sides if side["system"] == answer)
        shown += [(each["record"], each["field"], each["value"]) for each in results]
    assert sorted(shown) == [("sale:moves", "shop", shop), ("sale:moves", "size", 5)]
    for question in questions:
        trial.hub.resolve(question, answer)
    row = [("a", shop, 5)]
    query = "SELECT item.tag, shop, size FROM item LEFT JOIN sale ON sale.tag = sale WHERE item.tag = 'a'"
    assert rows_of(trial, query) == [row, row if shop == 1 else []]
    branch.run("UPDATE sale SET size = size + 1")
    assert rows_of(trial, "SELECT size FROM sale")[0] == [(2,), (6 if shop == 1 else 5,)]
    assert not trial.hub.conflicts()


def test_a_branchs_deletion_of_a_row_that_the_restored_office_has_forgotten_is_asked_about(start):
    trial = start(SALES, "INSERT INTO sale VALUES ('old', 1, 1)", has_nodes=True, has_outages=True)
    office, branch = trial.sites
    trial.hub.back_up()
    trial.start_hub()
    office.run("INSERT INTO sale VALUES ('new', 1, 2)")
    assert rows_of(trial, "SELECT tag FROM sale") == [[("new",), ("old",)]] * 2
    trial.hub.restore()
    branch.run("DELETE FROM sale WHERE tag = 'new'")
    trial.start_hub()
    clock.sleep(SETTLING_SECONDS)
    (question,) = trial.hub.conflicts()
    assert trial.hub.command("conflicts", "resolve", question["id"], "--side=copy", "--reason", "test").code == 0
    assert rows_of(trial, "SELECT tag FROM sale") == [[("old",)]] * 2
