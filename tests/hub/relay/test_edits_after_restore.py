"""A restored hub has forgotten a delivery, and finds its values in the table.  Edits there come after those values."""

import pytest

from crdtsync.hub.operations import views
from crdtsync.hub.records.merged import HELD
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.test_restores import answer, await_health

TABLES = (
    "CREATE TABLE visit (branch_id INTEGER, note TEXT)",
    "CREATE TABLE task (code TEXT PRIMARY KEY, branch_id INTEGER, note TEXT, done INTEGER)",
)
NOTES = "SELECT note FROM visit UNION ALL SELECT note FROM task"
OFFICE, BRANCH = 0, 1


def forget_delivery(company, author, *statements):
    """Restore both nodes from backups in which the author's rows have yet to reach the other database."""
    company.cut_off(BRANCH)
    database(company, author).run(*statements)
    clock.sleep(3)
    backups = {name: company.cluster.backup(name) for name in ("office", "branch1")}
    company.cluster.heal()
    company.has(1 - author, NOTES, database(company, author).rows(NOTES))
    clock.sleep(3)
    company.hubs[BRANCH].stop()
    company.restore_office(backups["office"])
    company.cluster.restore("branch1", backups["branch1"])


def database(company, number):
    return company.tills[number] if number else company.erp


@pytest.mark.parametrize("author", [BRANCH, pytest.param(OFFICE, marks=pytest.mark.long)])
def test_later_edits_are_in_no_conflict_with_the_forgotten_delivery(company, author):
    company = company(1, statements=TABLES)
    forget_delivery(
        company,
        author,
        "INSERT INTO visit VALUES (1, 'old'), (1, 'old')",
        "INSERT INTO task VALUES ('changed', 1, 'old', 0), ('deleted', 1, 'old', 0), ('held', 1, 'old', 0)",
    )
    database(company, 1 - author).run("UPDATE task SET done = 1 WHERE code = 'held'")
    company.start_office()
    company.start(BRANCH)
    until(lambda: views.questions(company.store), 60, every=1)
    answer(company, "branch1" if author else "erp")
    company.has(1 - author, "SELECT sum(done) FROM task", [(0,)])
    await_health(company)
    database(company, 1 - author).run(
        "UPDATE visit SET note = 'new'",
        "UPDATE task SET note = 'new' WHERE code <> 'deleted'",
        "DELETE FROM task WHERE code = 'deleted'",
    )
    clock.sleep(5)
    conflicts = [(row["key"], row["field"]) for row in views.conflict_log(company.store) if row["kind"] != HELD]
    assert not conflicts, conflicts
    company.has(author, NOTES, [("new",)] * 4)
    await_health(company)
