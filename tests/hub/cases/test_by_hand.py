"""A hub file that is written by hand gives the same results as that of `hub init`."""

import pytest

from tests.hub.cases.by_hand import file_by_hand
from tests.hub.cases.covering import covering
from tests.hub.cases.dimensions import Setting
from tests.hub.cases.operations import pairs_of
from tests.hub.cases.reports import check
from tests.hub.cases.run import run_on_sqlite
from tests.lengths import long_share

QUICK = [Setting.parse("natural-counter,unseen-21"), Setting.parse("local-trigger,unseen-12")]


def results(run):
    """Return the rows of each pair at each site, and whether a person has been asked about it."""
    rows = {site.name: found for site, found in run.last_rows.items()}
    return {
        str(pair): ({name: found.get(pair.number) for name, found in rows.items()}, pair.number in run.operator.asked)
        for pair in run.pairs
    }


def compare(setting, pairs):
    check(by_hand := run_on_sqlite(setting, pairs, draft=file_by_hand))
    assert results(by_hand) == results(run_on_sqlite(setting, pairs))


@pytest.mark.parametrize("setting", QUICK, ids=str)
def test_two_sites_that_do_the_same_get_the_same_results(setting):
    compare(setting, [pair for pair in pairs_of(setting) if pair.first == pair.second])


@pytest.mark.long
@pytest.mark.parametrize("setting", [*covering(1), *long_share(covering(2))], ids=str)
def test_each_choice_and_every_two_give_the_same_results(setting):
    compare(setting, pairs_of(setting))
