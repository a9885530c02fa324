"""Three sites make pgbench's transfers at once, while the hub is killed and the line to one of them fails.

The file is that of `hub init --counters`.  At its full size, each test has ten kills in five minutes.
"""

import time

import pytest

from tests.hub.ordering.banks import banks_in, pgbench
from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE
from tests.lengths import long_cases

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

SECONDS, KILLS = long_cases(300, at_least=20), long_cases(10, at_least=2)


def disturb(banks):
    """Kill the hub at regular times.  The line fails between two kills, and is down until after the next."""

    def kill_hub():
        banks.hub.kill()
        banks.hub.start()

    began, pause = time.monotonic(), SECONDS / (KILLS + 1)
    steps = [(number + 1, kill_hub) for number in range(KILLS)]
    steps += [(KILLS // 2 - 0.5, banks.line.cut), (KILLS // 2 + 0.5, banks.line.heal)]
    for pauses, step in sorted(steps):
        time.sleep(max(0, began + pauses * pause - time.monotonic()))
        step()


def test_pgbench_at_three_sites_has_no_failure_and_ends_right(request, tmp_path):
    with banks_in([POSTGRES] * 3, request, tmp_path) as banks:
        pgbench(banks.sites[0], "--initialize", "--quiet")
        banks.connect()
        banks.check(banks.run_pgbench(SECONDS, disturb))


def test_transfers_between_three_kinds_of_database_end_right(request, tmp_path):
    with banks_in([POSTGRES, MARIADB, SQLITE], request, tmp_path) as banks:
        banks.create_tables()
        banks.connect()
        banks.check(banks.run_transfers(SECONDS, disturb))
