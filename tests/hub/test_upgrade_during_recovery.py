"""The hub of an earlier release is replaced by this version while it has an open gap, and waits for an answer."""

import json
import shutil
import subprocess

import pytest

from crdtsync.hub.store import state
from tests.hub.test_upgrade_from_release import NEW, PATIENCE, Member, invocation, unpacked
from tests.hub.whole_databases.databases import SQLite
from tests.system.integration.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

VISITS = [(f"v{number:02}",) for number in range(30)]


class Sites:
    """An office and a branch sync their items and visits in both directions."""

    def __init__(self, folder, release):
        self.release, self.hub = release, Member(folder, "a", folder / "hub.toml")
        self.both = self.office, self.branch = SQLite(folder / "office.db"), SQLite(folder / "branch.db")
        self.office.run(
            "CREATE TABLE item (code text PRIMARY KEY, colour text)",
            "INSERT INTO item VALUES ('desk', 'white'), ('lamp', 'white')",
            "CREATE TABLE visit (token text PRIMARY KEY)",
            *(f"INSERT INTO visit VALUES ('{token}')" for (token,) in VISITS),
        )
        options = "--from", self.office.url, "--to", self.branch.url, "--two-way"
        subprocess.run(**invocation(release, "hub", "init", self.hub.file, *options), check=True, capture_output=True)

    def agree_on(self, version, visits, **colours):
        expected = sorted(colours.items()), visits
        until(lambda: contents(self.office) == contents(self.branch) == expected, PATIENCE)
        self.hub.run(version, "verify")
        assert contents(self.office) == contents(self.branch) == expected

    def stored(self, prefix):
        with self.hub.state() as store:
            return [row for _, row in store.rows.items(prefix)]

    def upgrade_with_questions(self, *kinds, afterwards=None):
        """Kill the release's hub once it has asked.  This version must write nothing, and keep the questions.

        `afterwards` are their kinds if it replaces some.
        """
        self.hub.start(self.release)
        self.await_questions(kinds)
        self.hub.command(self.release, "verify")
        asked, before = self.stored(state.OPEN_CONFLICTS), list(map(contents, self.both))
        assert self.stored(state.GAPS)
        self.hub.kill()
        self.hub.start(NEW)
        self.hub.command(NEW, "verify")
        self.await_questions(afterwards or kinds)
        listed = json.loads(self.hub.run(NEW, "conflicts", "list", "-o", "json"))
        assert afterwards or {row["id"] for row in listed} == {row["id"] for row in asked}
        assert list(map(contents, self.both)) == before
        return listed

    def await_questions(self, kinds):
        until(lambda: sorted(row["kind"] for row in self.stored(state.OPEN_CONFLICTS)) == list(kinds), PATIENCE)

    def answer(self, question, side):
        self.hub.run(NEW, "conflicts", "show", question["id"])
        self.hub.run(NEW, "conflicts", "resolve", question["id"], "--side", side, "--reason", "A test.", "--wait", 60)

    def recover_to(self, visits, **colours):
        self.agree_on(NEW, visits, **colours)
        paint(self.office, "desk", "black")
        paint(self.branch, "lamp", "grey")
        self.agree_on(NEW, visits, desk="black", lamp="grey")
        assert self.stored(state.GAPS) == self.stored(state.OPEN_CONFLICTS) == []
        assert "Traceback" not in self.hub.log.read_text()


def contents(database):
    return database.rows("SELECT * FROM item ORDER BY 1"), database.rows("SELECT * FROM visit ORDER BY 1")


def paint(database, code, colour):
    database.run(f"UPDATE item SET colour = '{colour}' WHERE code = '{code}'")


@pytest.fixture(scope="module", params=["0.5.0", "0.6.0", "0.7.0"])
def release(tmp_path_factory, request):
    return unpacked(request.param, tmp_path_factory)


@pytest.fixture
def sites(tmp_path, release, request):
    """The release's hub has made the first copy, and is stopped."""
    sites = Sites(tmp_path, release)
    request.addfinalizer(sites.hub.kill)
    sites.hub.start(release)
    sites.agree_on(release, VISITS, desk="white", lamp="white")
    sites.hub.stop()
    return sites


def work_and_stop(sites):
    sites.hub.start(sites.release)
    paint(sites.office, "desk", "red")
    paint(sites.branch, "lamp", "red")
    sites.agree_on(sites.release, VISITS, desk="red", lamp="red")
    sites.hub.stop()


@pytest.mark.parametrize(("side", "colour"), [("hub", "red"), ("branch", "white")])
def test_after_the_restore_of_a_database(sites, tmp_path, side, colour):
    sites.branch.run(f"VACUUM INTO '{tmp_path / 'backup'}'")
    work_and_stop(sites)
    (tmp_path / "backup").replace(sites.branch.path)
    (question,) = sites.upgrade_with_questions("restore", afterwards=("held",))
    sites.answer(question, side)
    sites.recover_to(VISITS, desk=colour, lamp=colour)


def lose_log_with_edits(sites):
    paint(sites.office, "lamp", "green")
    paint(sites.branch, "lamp", "blue")
    sites.branch.run("DELETE FROM visit WHERE token >= 'v05'", "DELETE FROM crdtsync_branch_changes")


def test_after_the_loss_of_a_log(sites):
    work_and_stop(sites)
    lose_log_with_edits(sites)
    for question in sites.upgrade_with_questions("deletions", "manual", afterwards=("held", "manual")):
        sites.answer(question, "branch")
    sites.recover_to(VISITS[:5], desk="red", lamp="blue")


def test_after_the_restore_of_the_hub(sites, tmp_path):
    """The table with the open gap is compared again, and its question is replaced."""
    shutil.copytree(tmp_path / "a", tmp_path / "backup")
    work_and_stop(sites)
    shutil.rmtree(tmp_path / "a")
    (tmp_path / "backup").rename(tmp_path / "a")
    lose_log_with_edits(sites)
    sites.office.run("DELETE FROM crdtsync_office_changes")  # or the release's questions depend on its order of work
    for question in sites.upgrade_with_questions("deletions", "manual", afterwards=("held", "manual")):
        sites.answer(question, "branch")
    sites.recover_to(VISITS[:5], desk="red", lamp="blue")
