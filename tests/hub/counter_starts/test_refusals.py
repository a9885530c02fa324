"""Only a CHECK or a type's range makes a refused increment a conflict."""

import pytest

from crdtsync.hub.operations import letters
from crdtsync.hub.store import state
from tests.hub.counter_starts.sites import all_have, sell
from tests.hub.helpers import rows, until

REFUSE = "CREATE TRIGGER closed BEFORE UPDATE ON stock BEGIN SELECT raise(ABORT, 'period closed'); END"


def test_the_refusal_of_a_trigger_is_a_dead_letter_that_can_be_replayed(sites):
    east, west = sites.after_sales(sites.stocked())
    west.run(REFUSE)
    sell(east, 1, 1)
    until(lambda: rows(sites.running, state.DEAD_LETTERS))
    (letter,) = rows(sites.running, state.DEAD_LETTERS)
    assert "period closed" in letter["reason"] and not sites.questions()
    west.run("DROP TRIGGER closed")
    letters.replay(sites.store, [letter["id"]])
    all_have([east, west], [96, 100, 100])
    until(lambda: not rows(sites.running, state.DEAD_LETTERS))


@pytest.mark.long
@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_a_total_beyond_a_check_or_a_range_is_a_conflict(sites, kind):
    both = sites.after_sales(sites.stocked(kind, type="smallint CHECK (quantity >= 0)"))
    sites.stop()
    for more, each in enumerate(both):  # equal changes would also raise the question whether they are one
        sell(each, 1, 90 + more)
        sell(each, 2, -30_000 - more)
    sites.start()
    until(lambda: [row["kind"] for row in sites.questions()] == ["oversold"] * 2)
    assert not rows(sites.running, state.DEAD_LETTERS)
