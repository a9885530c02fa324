"""Seeds on real servers and with real processes, which alone have other dialects, locks and protocols."""

from contextlib import ExitStack
from functools import cache
from types import SimpleNamespace

import pytest

from tests.hub.randomised import backups, verdicts
from tests.hub.randomised.events.restores import restore_database
from tests.hub.randomised.kept_plans import KEPT_PLANS
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.setups import ID_STEP, MARIADB, POSTGRES, Setup
from tests.hub.randomised.trial import trial_of
from tests.hub.servers.mysql import MariaDBServer
from tests.lengths import long_share

SEEDS = range(400)
QUICK = (16,)
SHRINK_SECONDS = verdicts.shrink_seconds(0)
FILE = "tests/hub/randomised/test_servers.py"

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900 + 2 * SHRINK_SECONDS)]


def seeds():
    for seed in sorted({*QUICK, *long_share(SEEDS, at_least=8)}):
        yield pytest.param(seed, marks=[pytest.mark.long] * (seed not in QUICK))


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
def server_of(request, interleaving_server):
    def server_of(kind, offset=None):
        return interleaving_server(offset) if offset else request.getfixturevalue(f"{kind}_server")

    return server_of


@pytest.mark.parametrize("seed", verdicts.chosen_seeds() or list(seeds()))
def test_every_database_ends_up_like_the_oracle(seed, server_of, tmp_path):
    plan, selection = Plan.of(seed, is_virtual=False), f"RANDOMISED_SEEDS={seed} pytest {FILE}"
    verdicts.require_success(plan, tmp_path, selection, server_of, shrink_for=SHRINK_SECONDS)


@pytest.mark.long
@pytest.mark.parametrize("plan", KEPT_PLANS, ids=lambda plan: f"kept{plan.seed}")
def test_a_plan_that_has_found_a_fault_passes(plan, server_of, tmp_path):
    selection = f"pytest {FILE} -m long -k kept{plan.seed}"
    verdicts.require_success(plan, tmp_path, selection, server_of, shrink_for=SHRINK_SECONDS)


@pytest.mark.long
@pytest.mark.parametrize("kinds", [(POSTGRES, MARIADB), (MARIADB, POSTGRES)], ids="-".join)
def test_the_operator_advances_a_restored_branch_past_the_ids_that_have_left_its_subset(kinds, server_of, tmp_path):
    setup = Setup(kinds, has_subsets=True, has_incidents=True, is_interleaved=True)
    plan = Plan.with_events(1, setup, ["create_divided_tables", "start_hub"])
    with trial_of(plan, tmp_path, server_of, verdicts.PATIENCE) as trial:
        trial.run()
        branch = trial.sites[1]

        def add_client(tag, shop):
            row = f"'{tag}', id, 5 FROM shop WHERE tag = '{shop}'"
            for site in (branch, trial.oracle):
                site.run(f"INSERT INTO client (tag, shop_id, points) SELECT {row}")

        trial.backups |= {site: backups.dump(site) for site in (branch, trial.oracle)}
        add_client("leaves", shop=3)
        restore_database(trial, SimpleNamespace(chance=lambda _: False))  # the hub runs, and nobody else writes
        trial.agree()
        add_client("stays", shop=1)
        ((left,),) = trial.source.run("SELECT id FROM client WHERE tag = 'leaves'")
        ((new,),) = branch.run("SELECT id FROM client WHERE tag = 'stays'")
        assert int(new) > int(left)
        trial.agree()
