"""The node of an office or of a site goes back to an earlier state, while both databases sell."""

import shutil

import pytest

from crdtsync.hub.operations import actions, views
from crdtsync.hub.recovery.restored_hub import OUTDATED
from crdtsync.hub.rules.presence import is_away
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.invitations.office import succeed
from tests.hub.invitations.test_removal import QUANTITY, await_status, sell, stop
from tests.hub.whole_databases.databases import SQLite, has

pytestmark = pytest.mark.long


@pytest.fixture
def till(tmp_path):
    return SQLite(tmp_path / "leeds.db")


@pytest.fixture
def site(office, till):
    running = office.run_site(office.invite())
    has(till, QUANTITY, [(100,)])
    sell(till, 1)
    has(office.database, QUANTITY, [(99,)])
    return running


def both_sell(office, till):
    sell(till, 2)
    sell(office.database, 7)


def both_have(office, till, quantity):
    until(lambda: office.database.rows(QUANTITY) == till.rows(QUANTITY) == [(quantity,)], 60)


def answer_and_correct(office, till, quantity):
    """Each database has kept its own sales.  The operator takes the office's row, and enters the site's sale again."""
    store = office.hub.pipeline.state
    until(lambda: views.questions(store), 60)
    (question,) = views.questions(store)
    assert (office.database.rows(QUANTITY), till.rows(QUANTITY)) == ([(quantity + 2,)], [(quantity + 7,)])
    actions.resolve(store, question["id"], side=question["sides"][0]["system"], by="test", reason="Checked.")
    both_have(office, till, quantity + 2)
    sell(till, 2)
    both_have(office, till, quantity)


@pytest.mark.parametrize("name", ["office", "leeds"])
def test_a_lost_directory_is_restored_as_the_command_advises(office, site, till, tmp_path, name):
    (office if name == "office" else site).node.backup(tmp_path / "backup")
    both_sell(office, till)
    both_have(office, till, 90)
    office.stop() if name == "office" else stop(site)
    both_sell(office, till)
    shutil.move(tmp_path / name, tmp_path / "lost")
    advice = succeed("backup", "restore", tmp_path / "backup", tmp_path / name, "--name", name).out
    if name == "office":
        assert "once with --new-cluster" in advice
        office.start(new_cluster=True)
        answer_and_correct(office, till, 81)
    else:
        assert "put its folder site/ back" in advice
        shutil.copytree(tmp_path / "lost/site", tmp_path / "leeds/site")
        office.run_site(None)
    both_have(office, till, 81)
    await_status(office.hub, "healthy")


def test_an_office_from_a_snapshot_undoes_no_sale_while_it_reaches_no_site(office, site, till, tmp_path):
    office.stop()
    shutil.copytree(office.directory, tmp_path / "snapshot")
    stop(site)
    site = office.run_site(None)  # without its office
    both_sell(office, till)
    office.start()
    both_have(office, till, 90)
    office.stop()
    stop(site)
    both_sell(office, till)
    shutil.rmtree(office.directory)
    shutil.move(tmp_path / "snapshot", office.directory)

    store = office.start().store
    until(lambda: [flow for flow, _ in store.rows.items(OUTDATED)] == ["leeds.stock.stock"], 60)
    until(lambda: is_away(office.hub.config, store, "leeds"), 60)
    clock.sleep(4)
    assert office.database.rows(QUANTITY) == [(83,)]

    office.run_site(None)
    answer_and_correct(office, till, 81)
