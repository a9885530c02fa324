"""`hub forget` also reaches a branch that changes the row before it hears of the erasure."""

import pytest

from crdtsync.hub.operations.actions import forget
from crdtsync.hub.store.state import ROOT
from tests.hub.clock import clock


@pytest.mark.long
@pytest.mark.parametrize("is_mesh", [False, True], ids=["star", "mesh"])
def test_an_offline_branch_keeps_nothing_of_an_erased_record(chain, is_mesh):
    shops = chain("leeds", "york", is_mesh=is_mesh)
    shops.is_watched = False  # the stock of an empty table has no sum
    store = shops.hubs["office"].pipeline.state
    shops.run("leeds", "update products set name = 'Lovelace'")
    shops.agree()
    shops.cluster.partition(["leeds"])
    for key in "012":
        forget(store, "products", key, wait=0)
    clock.sleep(10)
    shops.run("leeds", "update products set name = 'Ada Lovelace' where id = 0")
    shops.run("leeds", "update products set id = 7 where id = 1", "delete from products where id = 2")
    clock.sleep(1)
    shops.cluster.heal()
    shops.agree()
    clock.sleep(10)
    assert shops.run("leeds", "select * from products") == []
    keys = list(store.bucket.keys(ROOT))
    assert [key for key, row in zip(keys, store.rows.packed("", keys), strict=True) if b"Lovelace" in row] == []
    assert {row["status"] for key in "012" for row in forget(store, "products", key)} == {"erased"}
