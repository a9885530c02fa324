"""Whatever a seed does, every SQLite file ends up like one that has run the same statements without a hub."""

import pytest

from tests.hub.randomised import verdicts
from tests.hub.randomised.known_faults import ECHO_UNREAD, expected
from tests.hub.randomised.plan import Plan
from tests.lengths import long_share

SEEDS = range(100, 2100)
QUICK = (116, 118, 132, 135)
FAILING = {121: ECHO_UNREAD}
SHRINK_SECONDS = verdicts.shrink_seconds(120)


def seeds():
    for seed in sorted({*QUICK, *long_share(SEEDS, at_least=60)}):
        marks = [pytest.mark.long] * (seed not in QUICK) + ([expected(FAILING[seed])] if seed in FAILING else [])
        yield pytest.param(seed, marks=marks)


@pytest.mark.slow
@pytest.mark.timeout(300 + 2 * SHRINK_SECONDS)
@pytest.mark.parametrize("seed", verdicts.chosen_seeds() or list(seeds()))
def test_every_database_ends_up_like_the_oracle(seed, tmp_path):
    selection = f"RANDOMISED_SEEDS={seed} pytest tests/hub/randomised/test_virtual_time.py"
    seconds = 0 if seed in FAILING and not verdicts.chosen_seeds() else SHRINK_SECONDS
    verdicts.require_success(Plan.of(seed, is_virtual=True), tmp_path, selection, shrink_for=seconds)
