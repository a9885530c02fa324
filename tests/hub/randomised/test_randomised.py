"""Whatever a seed does, every database ends up like one that has run the same statements without a hub."""

import itertools
import os
import time
from contextlib import ExitStack
from functools import cache

import pytest

from tests.hub.randomised.plan import Plan
from tests.hub.randomised.setups import ID_STEP
from tests.hub.randomised.shrinking import shrunk
from tests.hub.randomised.trial import trial_of
from tests.hub.servers.mysql import MariaDBServer
from tests.lengths import long_share

STEADY_FILE, CHANGING_FILE, MIGRATING = range(60), range(100, 130), range(200, 260)
INTERLEAVED, CONTENDED, DISTANT = range(300, 330), range(10_000, 10_030), range(100_000, 100_030)
INCIDENTS, RESHAPING, SITES = range(200_000, 200_030), range(300_000, 300_030), range(400_000, 400_030)
SEEDS = [*STEADY_FILE, *CHANGING_FILE, *MIGRATING, *INTERLEAVED, *CONTENDED, *DISTANT, *INCIDENTS, *RESHAPING, *SITES]
SUBSETS = range(500_000, 500_030)
SEEDS += SUBSETS
QUICK = (7, 33)
HAVE_FAILED = (257, 329, 1002, 200_010, 300_001, 300_017)  # and have no test of their own
HAVE_FAILED += (300_106, 300_110, 300_115, 300_117, 500_200)
PATIENCE = float(os.environ.get("RANDOMISED_PATIENCE", "120"))
SHRINK_SECONDS = float(os.environ.get("RANDOMISED_SHRINK", "0"))


def numbers(text):
    """Return the numbers in a text such as "7,20-29"."""
    ranges = [part.split("-") for part in text.split(",") if part]
    return [number for ends in ranges for number in range(int(ends[0]), int(ends[-1]) + 1)]


def seeds():
    chosen = numbers(os.environ.get("RANDOMISED_SEEDS", ""))
    later = [*long_share(CHANGING_FILE, at_least=6), *long_share(MIGRATING), *long_share(INTERLEAVED, at_least=2)]
    later += [*long_share(CONTENDED, at_least=9), *long_share(DISTANT, at_least=4)]
    later += [*long_share(INCIDENTS, at_least=4), *long_share(RESHAPING, at_least=3), *long_share(SITES, at_least=4)]
    later += long_share(SUBSETS, at_least=4)
    share = sorted({*QUICK, *STEADY_FILE, *later, *HAVE_FAILED})
    return chosen or [seed if seed in QUICK else pytest.param(seed, marks=pytest.mark.long) for seed in share]


def replay_command(plan):
    steps = "" if plan == Plan.of(plan.seed) else f" RANDOMISED_STEPS={','.join(str(n) for n, _ in plan.steps) or 0}"
    return f"RANDOMISED_SEEDS={plan.seed}{steps} pytest tests/hub/randomised/test_randomised.py"


@pytest.fixture(scope="module")
def interleaving_server():
    """`interleaving_server(offset)` is a MariaDB server with these settings, which it keeps through a restart."""

    @cache
    def start(offset):
        settings = {"server_id": offset, "auto_increment_increment": ID_STEP, "auto_increment_offset": offset}
        return stack.enter_context(MariaDBServer(**settings))

    with ExitStack() as stack:
        yield start


@pytest.fixture
def attempt(request, tmp_path, interleaving_server):
    """`attempt(plan)` runs it in new databases, and returns None or (the error, the trial's report)."""
    folders = (tmp_path / f"run{number}" for number in itertools.count(1))

    def server_of(kind, offset=None):
        return interleaving_server(offset) if offset else request.getfixturevalue(f"{kind}_server")

    def run(plan):
        (folder := next(folders)).mkdir()
        with trial_of(plan, folder, server_of, PATIENCE) as trial:
            try:
                trial.run()
            except Exception as error:
                return error, trial.report(error)
        return None

    return run


@pytest.mark.slow
@pytest.mark.timeout(900 + 2 * SHRINK_SECONDS)
@pytest.mark.parametrize("seed", seeds())
def test_every_database_ends_up_like_the_oracle(seed, attempt):
    plan = Plan.of(seed)
    if steps := numbers(os.environ.get("RANDOMISED_STEPS", "")):
        plan = plan.only(steps)
    if (failure := attempt(plan)) is None:
        return
    deadline = time.monotonic() + SHRINK_SECONDS
    failures = {plan: failure}

    def fails(shorter):
        failures[shorter] = attempt(shorter) if time.monotonic() < deadline else None
        return failures[shorter] is not None and type(failures[shorter][0]) is type(failure[0])

    *_, plan = plan, *shrunk(plan, fails)
    error, report = failures[plan]
    print(report)
    error.add_note(f"Seed {seed}: {plan.setup}. To replay it: {replay_command(plan)}")
    error.add_note("To shrink it for up to ten minutes, add RANDOMISED_SHRINK=600 RANDOMISED_PATIENCE=15.")
    raise error
