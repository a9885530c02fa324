"""A value that the hub stores in pieces arrives in full at the other sites."""

import pytest


@pytest.mark.long
@pytest.mark.parametrize("is_mesh", [False, True], ids=["star", "mesh"])
def test_a_new_row_with_a_large_value_arrives_in_full(chain, is_mesh):
    shops = chain("leeds", "york", is_mesh=is_mesh)
    for site in shops.sites:
        shops.run(site, f"insert into orders values ('{site}', 0, hex(randomblob(200000)))")
    shops.assert_right()
    for site in shops.sites:
        assert shops.run(site, "select length(state) from orders") == [(400_000,)] * 3
