"""A record is due in a table that has a quarantined row under its key."""

import pytest

from crdtsync.hub.operations import letters, views
from crdtsync.hub.operations.verify import verify
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.subsets.test_moves import CARDS
from tests.hub.subsets.test_restored_hub import open_with_removed_card
from tests.hub.whole_databases.sites import has

pytestmark = pytest.mark.long
ROWS = "SELECT * FROM card ORDER BY name"


def ids(chain, kind):
    return [each["id"] for each in views.dead_letters(chain.store) if each["kind"] == kind]


@pytest.mark.parametrize("has_subset", [True, False])
@pytest.mark.parametrize(
    ("remedy", "others"),
    [("DELETE FROM card", []), ("UPDATE card SET name = 'd', code = 8", [("d", 8, 1)])],
    ids=["delete", "another key"],
)
def test_a_new_record_is_a_dead_letter_until_the_invalid_row_makes_way(chain, has_subset, remedy, others):
    office, leeds, _ = chain.prepare(["sqlite"] * 3, CARDS[0])
    chain.replace("[entities.card]\n", '[entities.card]\nfields.code = { type = "integer" }\n')
    if not has_subset:
        chain.replace('subset = "branch_id = 1"\n', "")
    chain.start()
    has(leeds, ROWS, [])
    chain.await_rest()
    leeds.run("INSERT INTO card VALUES ('c', 'many', 1)")
    until(lambda: ids(chain, "event"))
    office.run("INSERT INTO card VALUES ('c', 7, 1)")
    until(lambda: ids(chain, "delivery"), 5)
    leeds.run(remedy)
    for each in leeds, office:
        has(each, ROWS, [("c", 7, 1), *others])
    until(lambda: not ids(chain, "delivery"))


def test_a_row_whose_letter_was_dropped_neither_replaces_the_record_nor_blocks_it_silently(chain):
    office, leeds = open_with_removed_card(chain)
    leeds.run("INSERT INTO card VALUES ('c', 8, 1)")
    until(lambda: ids(chain, "event"))
    letters.drop(chain.store, ids(chain, "event"))
    clock.sleep(10)
    verify(chain.store, wait=60)
    assert office.run(ROWS) == [("c", 7, 3)]
    letters.drop(chain.store, ids(chain, "event"))
    office.run("UPDATE card SET branch_id = 1")
    until(lambda: ids(chain, "delivery"), 5)
    leeds.run("DELETE FROM card")
    for each in leeds, office:
        has(each, ROWS, [("c", 7, 1)])


def test_a_row_that_is_read_during_the_return_adds_nothing_to_a_counter(chain):
    office, leeds = open_with_removed_card(chain)
    settle(chain.running)
    clock.stall("stream/leeds")
    leeds.run("INSERT INTO card VALUES ('c', 8, 1)")
    office.run("UPDATE card SET branch_id = 1")
    clock.sleep(1)  # the hub repeats the refused write meanwhile, so it never gets idle
    clock.stall()
    clock.sleep(5)
    assert office.run(ROWS) == [("c", 7, 1)]
    assert any("replaces its code with the record's total" in each for each in chain.letters())
    letters.replay(chain.store, ids(chain, "event"), wait=0)
    has(leeds, ROWS, [("c", 7, 1)])
    assert chain.is_in_step()
