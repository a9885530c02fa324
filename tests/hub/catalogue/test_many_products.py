"""What the brake makes of a whole catalogue that is copied to a shop, or deleted there."""

import pytest

from crdtsync.hub.kit import gate_policy
from crdtsync.hub.stages.inbound import brakes
from crdtsync.hub.store import state
from tests.hub.catalogue import events
from tests.hub.catalogue.oracle import PRODUCTS, SIMPLE, Key
from tests.hub.catalogue.site import wait
from tests.hub.catalogue.trial import PATIENCE, POLL_SECONDS
from tests.hub.clock import clock

KEYS = [Key(PRODUCTS, f"sku-{number}") for number in range(12)]

pytestmark = pytest.mark.parametrize("trial", ["shopify"], indirect=True)


@pytest.fixture(autouse=True)
def started(trial, monkeypatch):
    for module in (brakes, gate_policy):
        monkeypatch.setattr(module, "BRAKE_ROWS_MIN", 5)
    trial.begin()


def copy_to_shop(trial):
    for key in KEYS:
        trial.tables.add_product(key.sku, events.new_values(trial, SIMPLE) | {"stock": 100})
    wait(PATIENCE, until=lambda: len(trial.shop.catalogue()) == len(KEYS))
    assert len(trial.shop.catalogue()) == len(KEYS)


def test_simple_products_are_not_taken_for_deleted_parents(trial):
    copy_to_shop(trial)
    for key in KEYS:
        trial.shop.sell(key, 1)
        wait(3)
        assert not list(trial.site.state.bucket.keys(state.GAPS))
    assert not trial.site.complaints()


@pytest.mark.parametrize("is_echoed", [True, False])
def test_the_deletion_of_all_products_waits_for_a_person(trial, is_echoed):
    if not is_echoed:
        clock.stall("poll/shopify")
    copy_to_shop(trial)
    wait(POLL_SECONDS if is_echoed else 2)
    for key in KEYS:
        trial.shop.delete(key)
    clock.stall()
    wait(PATIENCE, until=trial.site.questions)
    assert [(each["kind"], each["entity"]) for each in trial.site.questions()] == [("deletions", "product")]
    assert len(trial.tables.catalogue()) == len(KEYS)
