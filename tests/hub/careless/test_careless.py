"""Whatever the administrator does, every system ends up right, and no row that should exist is ever deleted."""

import os
from contextlib import ExitStack, closing

import pytest

from tests.hub.careless.databases import Host, Postgres, Sqlite
from tests.hub.careless.hub import Hub, hub_file
from tests.hub.careless.schedule import Schedule
from tests.hub.careless.stores import Cache, Search
from tests.hub.careless.trial import Trial
from tests.hub.servers.redis import redis_server  # noqa: F401
from tests.lengths import long_share

ALWAYS = {3: False, 17: True, 37: False}  # by seed: whether it makes its mistakes, which restart the hub


def seeds():
    """(seed, whether it makes its mistakes)."""
    if not (chosen := os.environ.get("CARELESS_SEEDS")):
        others = [(seed, True) for seed in range(100) if not ALWAYS.get(seed)]
        return [*ALWAYS.items(), *long_share(others, at_least=1)]  # each takes about a minute
    ranges = [part.split("-") for part in chosen.split(",")]
    return [(seed, True) for ends in ranges for seed in range(int(ends[0]), int(ends[-1]) + 1)]


@pytest.fixture(scope="module")
def hosts():
    with closing(Host()) as erp, closing(Host()) as mirror:
        yield {"erp": erp, "mirror": mirror}


def test_the_seeds_that_always_run_have_every_action_of_a_round():
    def actions(seeds):
        return {step.action for seed in seeds for step in Schedule(seed, makes_mistakes=False).steps()}

    assert actions(ALWAYS) == actions(range(100))


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("seed", "makes_mistakes"), seeds())
def test_every_system_ends_up_right(seed, makes_mistakes, tmp_path, hosts, redis_server, opensearch_server):  # noqa: F811
    schedule, systems = Schedule(seed, makes_mistakes=makes_mistakes), {}
    with ExitStack() as stack:
        for name, kind in schedule.kinds.items():
            database = Postgres(name, hosts[name]) if kind == "postgres" else Sqlite(name, tmp_path)
            systems[name] = stack.enter_context(closing(database))
        systems["cache"] = stack.enter_context(closing(Cache(redis_server)))
        systems["search"] = stack.enter_context(closing(Search(opensearch_server, tmp_path.name.lower())))
        hub = Hub(tmp_path, hub_file(schedule, systems))
        stack.callback(hub.kill)
        Trial(schedule, systems, hub).run()
