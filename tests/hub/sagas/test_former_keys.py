"""The hub has read a change of key, but cannot rename the record."""

import pytest

from crdtsync.hub.records.work import Layout
from crdtsync.hub.stages.sagas import pruning
from crdtsync.hub.store.former_keys import FORMER_KEYS
from tests.hub.clock import clock

pytestmark = pytest.mark.long


@pytest.fixture
def without_renames(monkeypatch):
    """As if other nodes ran some of the systems, so that a changed key becomes a deletion and a creation."""
    monkeypatch.setattr(Layout, "moves_records", property(lambda layout: False))


@pytest.mark.parametrize("keys", [[2], [4, 2]], ids=["one change", "two changes"])
def test_an_order_that_the_hub_cannot_rename_is_held_whatever_else_changes(site, services, without_renames, keys):
    site.start()
    site.place(1)
    site.reaches(1, "completed")
    site.hub.stop()
    site.erp.run(*(f"UPDATE orders SET id = {key}, cents = 700" for key in keys))
    site.place(3)
    site.start()
    assert "has had the key" in site.reaches(2, "held")["reason"]
    site.reaches(3, "completed")
    assert set(services.payments.done) == {"1", "3"}


def test_a_draft_that_the_hub_cannot_rename_starts_its_saga(site, services, without_renames, monkeypatch):
    monkeypatch.setattr(pruning, "DAY", 10)
    monkeypatch.setattr(pruning, "KEPT_SECONDS", 30)
    site.start()
    site.place(1, status="draft")
    site.edit(1, "id = 2, status = 'placed'")
    site.reaches(2, "completed")
    assert len(list(site.store.rows.items(FORMER_KEYS))) == 1
    clock.sleep(45)
    assert (set(services.payments.done), list(site.store.rows.items(FORMER_KEYS))) == ({"2"}, [])
