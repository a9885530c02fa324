"""The cases on PostgreSQL and MariaDB: a fixed share, and in the full campaign every two choices on each."""

from itertools import combinations

import pytest

from tests.hub.cases.covering import covering
from tests.hub.cases.dimensions import CHOICES, Setting
from tests.hub.cases.operations import REPEATS, is_repeat, pairs_of
from tests.hub.cases.reports import check
from tests.hub.cases.servers import Servers
from tests.lengths import LONG_PERCENT

pytestmark = pytest.mark.long

CAMPAIGN = [*covering(2, "postgres"), *covering(2, "mariadb")]
SHARE_SIZE = 36


def share():
    """Take, again and again, the setting that adds the most choices, and then the most pairs of them."""
    left = {setting: ({*setting}, {*combinations(setting, 2)}) for setting in CAMPAIGN}
    choices, pairs = set(), set()
    for _ in range(SHARE_SIZE):
        setting = max(left, key=lambda each: (len(left[each][0] - choices), len(left[each][1] - pairs)))
        own_choices, own_pairs = left.pop(setting)
        choices, pairs = choices | own_choices, pairs | own_pairs
        yield setting


@pytest.fixture(scope="module")
def servers():
    with Servers() as started:
        yield started


def test_the_share_has_every_choice():
    assert {choice for setting in share() for choice in setting} == {"postgres", "mariadb"}.union(*CHOICES.values())


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("setting", CAMPAIGN if LONG_PERCENT == 100 else list(share()), ids=str)
def test_the_servers_keep_the_laws(setting, servers):
    check(servers.run(setting, pairs_of(setting)))


@pytest.mark.timeout(600)
@pytest.mark.parametrize("engine", ["postgres", "mariadb"])
@pytest.mark.parametrize("text", ["unseen-12,kill,after", "local-counter,unseen-21,sites"])
def test_a_change_that_both_sites_have_made_counts_once(text, engine, servers):
    setting = Setting.parse(f"{text},{engine}")
    check(servers.run(setting, [*REPEATS, *(pair for pair in pairs_of(setting) if is_repeat(setting, pair))]))
