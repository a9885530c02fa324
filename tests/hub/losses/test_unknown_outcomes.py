"""A delivery without an answer adds to a counter once.  The database's journal shows every value that it has had."""

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.connectors.sqlite.delivery_numbers import SQLiteNumbers
from tests.hub.losses.site import execute, flow

FLOWS, COUNTER = flow("erp") + flow("branch"), '[entities.items]\nfields.price = { merge = "sum" }\n'
ADD_FIVE = "UPDATE items SET price = price + 5"


def start(site):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(FLOWS, entities=COUNTER)
    return erp, branch


def prices(database):
    return [change.after["price"] for change in database.journal if change.table == "items"]


def break_next_commit(monkeypatch, *, is_applied, then=lambda: None):
    """The connection breaks after the hub has sent COMMIT, and so has taken a number."""
    commit = SQLiteNumbers.commit

    def broken(numbers, db):
        monkeypatch.setattr(SQLiteNumbers, "commit", commit)
        send = db.commit

        def lose_connection():
            if is_applied:
                send()
            then()
            raise Unavailable("The connection was lost.")

        monkeypatch.setattr(db, "commit", lose_connection)
        commit(numbers, db)

    monkeypatch.setattr(SQLiteNumbers, "commit", broken)


@pytest.mark.parametrize("has_numbers", [True, False])
@pytest.mark.parametrize("failure", ["before the commit", "in the commit", "after the commit"])
def test_an_increment_is_applied_once_although_its_echo_is_late(site, monkeypatch, failure, has_numbers):
    if not has_numbers:
        monkeypatch.setattr(SQLiteNumbers, "fence", lambda *_: None)
    erp, branch = start(site)
    branch.log_delay = 4
    if failure == "after the commit":
        branch.lose_next_response()
    else:
        break_next_commit(monkeypatch, is_applied=failure == "in the commit")
    execute(erp, ADD_FIVE)
    site.wait(6)
    assert prices(branch) == prices(erp) == [10, 15]
    execute(erp, ADD_FIVE)
    site.until(lambda: prices(branch) == [10, 15, 20])


@pytest.mark.parametrize("is_applied", [True, False])
def test_an_increment_counts_once_although_the_log_is_lost_with_the_answer(site, monkeypatch, is_applied):
    erp, branch = start(site)
    branch.log_delay = 4
    break_next_commit(monkeypatch, is_applied=is_applied)
    execute(erp, ADD_FIVE)
    site.wait(3)
    branch.log_delay = 0
    branch.lose_log()
    site.wait(6)
    assert prices(branch) == prices(erp) == [10, 15]
