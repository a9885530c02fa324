"""A sample of the cases on SQLite, in which each choice occurs at least once."""

import pytest

from tests.hub.cases.covering import covering
from tests.hub.cases.dimensions import Setting
from tests.hub.cases.operations import pairs_of
from tests.hub.cases.reports import check
from tests.hub.cases.run import run_on_sqlite

BOTH_SITES_COUNT = Setting(table="natural-counter", timing="unseen-21")  # the main job, which the sample might lack


@pytest.mark.slow
@pytest.mark.parametrize("setting", [BOTH_SITES_COUNT, *covering(1)], ids=str)
def test_each_choice_keeps_the_laws(setting):
    check(run_on_sqlite(setting, pairs_of(setting)))


@pytest.mark.slow
@pytest.mark.parametrize("incident", ["lost-answer", "kill"])
def test_a_broken_delivery_of_increments_keeps_the_laws(incident):
    """An incident strikes the first commit.  Among all pairs, that one need not have an increment."""
    setting = Setting(table="natural-counter", timing="unseen-12", incident=incident, moment="between")
    check(run_on_sqlite(setting, [pair for pair in pairs_of(setting) if {*pair[1:]} <= {"nothing", "add", "upsert"}]))
