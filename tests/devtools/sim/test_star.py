"""The simulator's faults in a star, where only the founder has an open port."""

import pytest
from msgspec.structs import replace

from crdtsync.devtools.sim.plan import chosen
from crdtsync.devtools.sim.runner import run

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seed", range(60))
def test_a_star_converges_and_keeps_every_promise(seed: int) -> None:
    plan = chosen(seed, features=["retirement"] if seed % 2 else [])
    assert not run(seed, plan=replace(plan, star=True)).problem
