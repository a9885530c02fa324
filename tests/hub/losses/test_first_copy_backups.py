"""A backup or a standby can have the hub's mark, and still lack rows of the first copy."""

import pytest

from tests.hub.losses.site import execute, flow, rows

NUMBERED = "CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT UNIQUE, price INTEGER)"
FLOWS = flow("erp") + flow("branch")
LAMP, RUG = (9, "Lamp i", 100), (9, "Rug", 5)


@pytest.fixture
def pair(site):
    erp, branch = site.database("erp", NUMBERED), site.database("branch", NUMBERED)
    lamps = (f"({id}, 'Lamp {letter}', 100)" for id, letter in enumerate("abcdefgh", 1))
    execute(erp, "INSERT INTO items VALUES " + ", ".join(lamps))
    erp.page_rows = 4
    return erp, branch


def entities(ids="shared"):
    return f'[entities.items]\nids = "{ids}"\n'


def restore(site, database, backup, statement, ids="shared"):
    """Let the first copy end, and load a dump.  That brings no slot, so no log has the statement."""
    site.time.may_step = lambda task: True
    site.wait(15)
    site.stop()
    assert LAMP in rows(site.network["erp"]) and LAMP in rows(site.network["branch"])
    database.restore(backup, as_dump=True)
    execute(database, statement)
    site.start(FLOWS, entities=entities(ids))
    site.wait(10)


@pytest.mark.parametrize("ids", ["shared", "local"])
@pytest.mark.parametrize("slow", ["scan/erp", "out/branch"])
def test_a_new_row_in_a_copy_that_was_backed_up_during_its_first_copy_overwrites_nothing(site, pair, slow, ids):
    erp, branch = pair
    execute(erp, f"INSERT INTO items VALUES {LAMP}")
    site.launch(FLOWS, entities=entities(ids))
    site.time.may_step = lambda task: not (task.name.startswith(slow) and site.record("1"))
    site.wait(15)
    assert LAMP not in rows(branch)
    restore(site, branch, branch.back_up(), f"INSERT INTO items VALUES {RUG}", ids)
    assert LAMP in rows(erp) and RUG in rows(branch) and site.conflicts()


def test_a_new_row_in_a_source_that_was_backed_up_during_its_backfill_overwrites_nothing(site, pair):
    erp, branch = pair
    site.launch(FLOWS, entities=entities())
    site.time.may_step = lambda task: not (task.name in ("scan/erp", "stream/erp") and site.record("1"))
    site.wait(3)
    backup = erp.back_up()
    execute(erp, f"INSERT INTO items VALUES {LAMP}")
    site.time.may_step = lambda task: task.name != "stream/erp"  # the backfill meets the row before the log does
    site.until(lambda: site.record("9"))
    restore(site, erp, backup, f"INSERT INTO items VALUES {RUG}")
    assert LAMP in rows(branch) and RUG in rows(erp) and site.conflicts()


def test_a_new_row_in_a_standby_that_lacks_the_end_of_the_backfill_overwrites_nothing(site, pair):
    erp, branch = pair
    site.launch(FLOWS, entities=entities())
    site.time.may_step = lambda task: not (task.name in ("scan/erp", "stream/erp") and site.record("1"))
    site.wait(3)
    execute(erp, f"INSERT INTO items VALUES {LAMP}")
    site.time.may_step = lambda task: task.name not in ("stream/erp", "identity/erp")
    site.until(lambda: LAMP in rows(branch))
    erp.fail_over(lost=1)
    execute(erp, f"INSERT INTO items VALUES {RUG}")
    site.time.may_step = lambda task: task.name != "stream/erp"  # the standby gets marks before its gap is noticed
    site.wait(15)
    site.time.may_step = lambda task: True
    site.wait(15)
    assert LAMP in rows(branch) and RUG in rows(erp) and site.conflicts()


@pytest.mark.parametrize("name", ["erp", "branch"])
def test_a_backup_from_after_a_slow_first_copy_has_no_row_doubled_that_was_changed_since(site, pair, name):
    execute(pair[0], f"INSERT INTO items VALUES {LAMP}")
    site.launch(FLOWS, entities=entities())
    site.time.may_step = lambda task: not (task.name == "scan/erp" and site.record("1"))
    site.wait(90)
    site.time.may_step = lambda task: True
    site.wait(15)
    database = site.network[name]
    restore(site, database, database.back_up(), "UPDATE items SET name = 'Rug', price = 5 WHERE id = 9")
    site.answer("merge")
    site.until(lambda: rows(pair[0]) == rows(pair[1]) and not site.status())
    assert RUG in rows(database) and len(rows(database)) == 9
