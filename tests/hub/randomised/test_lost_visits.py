"""A number that becomes a counter after an outage gets all its visits back."""

from contextlib import ExitStack

import pytest

from tests.hub.clock import clock
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.events.nodes import AWAY_SECONDS
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.setups import SQLITE, Setup
from tests.hub.randomised.trial import trial_of

pytestmark = pytest.mark.long


@pytest.fixture
def after_outage(tmp_path):
    """Return a function that starts a trial in which both sites have visited the row `hot1` while the line was cut."""

    def start(*, is_mesh):
        setup = Setup((SQLITE, SQLITE), is_virtual=True, is_contended=True, has_nodes=True, is_mesh=is_mesh)
        trial = stack.enter_context(trial_of(Plan(1, setup, ()), tmp_path, None, 20))
        trial._prepare(Dice(1))
        trial.contention.create_tables(Dice(1))
        trial.agree()
        trial.lines[trial.sites[1]].cut()
        clock.sleep(AWAY_SECONDS)
        for site in trial.source, *trial.sites:
            trial.contention.visit(site, "hot1")
            clock.sleep(0.5)
        return trial

    with ExitStack() as stack:
        yield start


@pytest.mark.parametrize("is_mesh", [False, True], ids=["star", "mesh"])
def test_the_visits_of_an_outage_add_up(after_outage, is_mesh):
    after_outage(is_mesh=is_mesh).agree()


def test_a_missing_visit_fails(after_outage):
    trial = after_outage(is_mesh=True)
    trial.oracle.run("UPDATE accounts SET visits = visits + 1 WHERE tag = 'hot1'")
    with pytest.raises(AssertionError, match="in accounts, hot1: visits is"):
        trial.agree()
