"""The office gets a column with a default while a branch edits that column."""

import pytest

from crdtsync.hub.recovery.gaps import Gaps
from crdtsync.hub.safety.verification.verifier import Verifier
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle

pytestmark = pytest.mark.long


@pytest.mark.parametrize("has_null", [True, False], ids=["after a null", "first"])
@pytest.mark.parametrize("default", ["'red'", "(1.0)"])
def test_a_default_that_an_echo_shows_first_loses_to_an_offline_edit(chain, monkeypatch, default, has_null):
    shops = chain("leeds", "york")
    if not has_null:
        shops.cluster.partition(["leeds"])
    shops.run("leeds", "alter table products add colour text")
    clock.sleep(15)
    shops.cluster.partition(["leeds"])
    shops.run("leeds", "update products set colour = 'blue' where id = 1")
    clock.sleep(2)
    with monkeypatch.context() as patch:
        patch.setattr(Verifier, "_is_ready", lambda *_: False)
        patch.setattr(Gaps, "holds_writes", lambda *_: False)  # as until the stream has noticed the migration
        shops.run("office", f"alter table products add colour text default {default}")
        clock.sleep(5)
        shops.run("york", "update products set name = 'Coffee'")
        until(lambda: shops.run("office", "select distinct name from products") == [("Coffee",)])
        settle(*shops.hubs.values())
    shops.run("york", "alter table products add colour text")
    shops.cluster.heal()
    shops.agree()
    filled = default.strip("'()")
    assert dict(shops.run("office", "select id, colour from products")) == {0: filled, 1: "blue", 2: filled}
    assert shops.conflicts() == []
