"""A two-way copy without a key drops a column before its source does, and both are edited in between."""

import re

import pytest

from tests.hub.clock import clock
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.sites import has, site
from tests.hub.whole_databases.test_lossy_migrations import answer
from tests.hub.whole_databases.test_lost_columns import DROP, KEYLESS, MAPPED, both_keep, start

pytestmark = pytest.mark.long

__all__ = ["database", "site"]

DELETE = "DELETE FROM item WHERE id = {}".format
DELETE_ONE = "DELETE FROM item WHERE rowid = (SELECT min(rowid) FROM item WHERE id = 2)"
A, B = (1, "a"), (2, "b")


@pytest.mark.parametrize(
    ("in_copy", "in_source", "expected"),
    [
        pytest.param([DELETE(1)], [], [B, B], id="deletion"),
        pytest.param([DELETE_ONE], [], [A, B], id="one of two"),
        pytest.param(["UPDATE item SET name = 'x' WHERE id = 1"], [], [(1, "x"), B, B], id="update"),
        pytest.param([DELETE(1), "INSERT INTO item VALUES (1, 'a')"], [], [A, B, B], id="inserted again"),
        pytest.param([DELETE(1)], [DELETE(2), "INSERT INTO item VALUES (3, 'c', 3)"], [(3, "c")], id="both"),
        pytest.param([], ["DELETE FROM item WHERE size = 3"], [A, B], id="one of two in the source"),
        pytest.param([], ["INSERT INTO item VALUES (1, 'a', 9)"], [A, A, B, B], id="equal row in the source"),
        pytest.param([DELETE(1)], ["INSERT INTO item VALUES (1, 'a', 9)"], [A, B, B], id="deletion and equal row"),
        pytest.param([DELETE_ONE], ["INSERT INTO item VALUES (2, 'b', 9)"], [A, B, B], id="one of two and equal row"),
    ],
)
def test_all_changes_count_once_the_source_has_dropped_the_column_too(site, hub, in_copy, in_source, expected):
    source, target = start(site, hub, KEYLESS, both_migrate=True)
    source.run("INSERT INTO item VALUES (2, 'b', 3)")
    has(target, "SELECT count(*) FROM item", [(3,)])
    target.run(DROP, *in_copy)
    clock.sleep(20)
    source.run(*in_source, DROP)
    both_keep(site, expected)


def test_a_person_is_asked_if_the_copy_has_deleted_all_rows(site, hub):
    source, target = start(site, hub, KEYLESS, both_migrate=True)
    target.run(DROP, "DELETE FROM item")
    clock.sleep(20)
    source.run(DROP)
    answer(site, "source")
    both_keep(site, [])


def test_a_deletion_counts_in_a_copy_that_is_compared_only_after_a_gap(site, hub):
    flows = re.sub(r"(?m)^map = .*$", 'key = "*"', MAPPED) + "follow_renames = true\nverify = false\n"
    source, target = start(site, hub, KEYLESS, flows, both_migrate=True)
    target.run(DROP, DELETE(1))
    clock.sleep(20)
    source.run(DROP)
    both_keep(site, [B])
