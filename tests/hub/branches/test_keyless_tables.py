"""The office sees only the last of a branch's changes to a row without a key."""

import pytest

from tests.hub.branches.chain import TABLES
from tests.hub.clock import clock

pytestmark = pytest.mark.long

ADD = "insert into log values ({})".format
UPDATE = "update log set id = {1} where id = {0}".format
DELETE = "delete from log where id = {}".format
DELETE_ONE = "delete from log where rowid = (select min(rowid) from log where id = {})".format

# What leeds does, what the other site does, the answer, and the rows.  All start with the rows 1, 2 and 2.
STORIES = {
    "equal inserts": ([ADD(3), ADD(3)], [ADD(3)], "both", [1, 2, 2, 3, 3, 3]),
    "both add a copy": ([ADD(2), ADD(2)], [ADD(2)], "both", [1, 2, 2, 2, 2, 2]),
    "both remove a copy": ([DELETE_ONE(2)], [DELETE_ONE(2)], "both", [1]),
    "a copy meets a deletion": ([ADD(1)], [DELETE(1)], "leeds", [1, 1, 2, 2]),
    "updates meet a deletion": ([UPDATE(1, 5), UPDATE(5, 6)], [DELETE(1)], "other", [2, 2]),
    "a deletion meets an update": ([DELETE(1)], [UPDATE(1, 5)], "leeds", [2, 2]),
    "the same updates": ([UPDATE(1, 5), UPDATE(5, 6)], [UPDATE(1, 5), UPDATE(5, 6)], None, [2, 2, 6]),
    "different rows": ([DELETE_ONE(2), DELETE_ONE(2), ADD(2), ADD(2), ADD(2)], [UPDATE(1, 5)], None, [2, 2, 2, 5]),
}


@pytest.mark.parametrize("other", ["office", "york"])
@pytest.mark.parametrize("story", STORIES)
def test_the_changes_of_an_offline_branch_meet_those_of_another_site(chain, monkeypatch, story, other):
    monkeypatch.setitem(TABLES, "log", "id integer")
    offline, online, side, rows = STORIES[story]
    shops = chain("leeds", "york")
    shops.run("office", ADD(1), ADD(2), ADD(2))
    shops.agree()
    shops.cluster.partition(["leeds"])
    for site, statements in ("leeds", offline), (other, online):
        for statement in statements:
            shops.run(site, statement)
            clock.sleep(1)
    shops.cluster.heal()
    if side:
        shops.answer(other if side == "other" else side)
    shops.assert_right()
    assert [id for (id,) in shops.run("leeds", "select id from log order by id")] == rows
    shops.run("leeds", DELETE(rows[-1]))
    shops.assert_right()
