"""The office keeps copies of its rows while branches may be merging without it."""

import pytest

from crdtsync.hub.runtime import concurrency
from tests.hub.clock import clock
from tests.hub.whole_databases.databases import status_of

pytestmark = pytest.mark.long


def is_warned(shops):
    return any("a copy of every changed row" in each for each in status_of(shops.hubs["office"])["warnings"])


@pytest.mark.parametrize("is_mesh", [True, False])
def test_the_status_says_that_they_pile_up(chain, monkeypatch, is_mesh):
    monkeypatch.setattr(concurrency, "WARNING_SECONDS", 10)
    shops = chain("leeds", "york", is_mesh=is_mesh)
    shops.cluster.partition(["office"])
    shops.check_out("office")
    clock.sleep(20)
    assert is_warned(shops) == is_mesh
    shops.cluster.heal()
    clock.sleep(15)
    assert not is_warned(shops)
