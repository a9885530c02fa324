"""Two sites that are 80 ms apart make pgbench's transfers at once.  None fails, and all balances end right."""

import time

import pytest

from tests.hub.ordering.banks import banks_in, pgbench
from tests.lengths import long_cases

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

SECONDS = long_cases(120, at_least=20)
ROUND_TRIP = 0.08


def move_apart(banks):
    """Make the first copy at no distance, and let the hub finish it."""
    banks.connect()
    banks.check(0)
    banks.line.round_trip = ROUND_TRIP


def report_backlog(banks):
    time.sleep(SECONDS - 1)
    counts = [site.database.run("SELECT count(*) FROM pgbench_history")[0][0] for site in banks.sites]
    print(f"A second before the end, the sites have {counts} transfers.")


def test_pgbench(request, tmp_path):
    with banks_in(["postgres"] * 2, request, tmp_path) as banks:
        pgbench(banks.sites[0], "--initialize", "--quiet")
        move_apart(banks)
        banks.check(banks.run_pgbench(SECONDS, report_backlog))


@pytest.mark.parametrize("kind", ["mariadb", "mysql"])
def test_the_same_transfers(request, tmp_path, kind):
    with banks_in([kind] * 2, request, tmp_path) as banks:
        banks.create_tables()
        move_apart(banks)
        banks.check(banks.run_transfers(SECONDS, report_backlog))
