"""Whatever a seed does, every SQLite file ends up like one that has run the same statements without a hub."""

import pytest

from tests.hub.randomised import verdicts
from tests.hub.randomised.plan import Plan
from tests.lengths import long_share

SEEDS = range(100, 2100)
QUICK = (116, 118, 132, 135)
FOUND = (9520574, 9520616, 9521724, 9530612, 9540677)  # these have found faults that no other test shows
SHRINK_SECONDS = verdicts.shrink_seconds(120)


def seeds():
    for seed in sorted({*QUICK, *FOUND, *long_share(SEEDS, at_least=60)}):
        yield pytest.param(seed, marks=[pytest.mark.long] * (seed not in QUICK))


@pytest.mark.slow
@pytest.mark.timeout(300 + 2 * SHRINK_SECONDS)
@pytest.mark.parametrize("seed", verdicts.chosen_seeds() or list(seeds()))
def test_every_database_ends_up_like_the_oracle(seed, tmp_path):
    selection = f"RANDOMISED_SEEDS={seed} pytest tests/hub/randomised/test_virtual_time.py"
    verdicts.require_success(Plan.of(seed, is_virtual=True), tmp_path, selection, shrink_for=SHRINK_SECONDS)
