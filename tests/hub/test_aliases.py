"""A shop's events find their records by the shop's own ids, in whatever order its webhooks come."""

import pytest

from crdtsync.hub.connector import Event
from crdtsync.hub.kit.alias_scopes import ITSELF, PARTS
from crdtsync.hub.runtime import requests
from tests.hub.clock import clock
from tests.hub.driven import WebShop


@pytest.fixture
def hub(driven):
    return driven(a="in", kinds={"a": WebShop})


def send(hub, version, key, ref="v1", aliases=None, kind="inbox", x=1, **marks):
    clock.sleep(1)
    data = {} if key is None else {"id": key, "x": x}
    hub.a.read(Event("", data, version=version, ref=ref, aliases=aliases or [ref], **marks), kind=kind)


def test_a_deletion_without_a_key_finds_its_record(hub):
    send(hub, 1, "K")
    send(hub, 1, "L", "v2")
    send(hub, 2, None, deleted=True)
    assert list(hub.records) == ["L"]


@pytest.mark.parametrize(
    ("version", "kind", "keys"), [(4, "inbox", []), (5, "inbox", []), (6, "inbox", ["K"]), (4, "poll", ["K"])]
)
def test_a_deletion_that_overtakes_the_creation_stops_only_earlier_webhooks(hub, version, kind, keys):
    send(hub, 5, None, deleted=True)
    send(hub, version, "K", kind=kind)
    assert list(hub.records) == keys


def test_an_event_without_a_key_that_is_no_deletion_stops_nothing(hub):
    send(hub, 5, None)
    send(hub, 4, "K")
    assert list(hub.records) == ["K"]


def test_the_deletion_of_a_product_takes_all_its_variants(hub):
    send(hub, 1, "K", aliases=["v1", "p"])
    send(hub, 1, "L", "v2", ["v2", "p"])
    send(hub, 2, None, None, ["p"], deleted=True)
    assert hub.records == {}


@pytest.mark.parametrize(("scope", "left"), [(ITSELF, ["L"]), (PARTS, ["K"])])
def test_a_scope_limits_a_deletion(hub, scope, left):
    send(hub, 1, "K", "p")
    send(hub, 1, "L", "v2", ["v2", "p"])
    send(hub, 2, None, "p", ["p" + scope], deleted=True)
    assert list(hub.records) == left


def test_a_deletion_spares_a_record_that_another_row_has_taken_over(hub):
    send(hub, 1, "K")
    send(hub, 2, "K", "v2", x=2)
    send(hub, 3, None, deleted=True)
    assert hub.records == {"K": {"x": 2}}


def test_the_deletion_of_a_product_reaches_a_variant_that_was_replaced(hub):
    send(hub, 1, "K", aliases=["v1", "p"])
    send(hub, 2, "K", "v2", ["v2", "p"], x=2)
    send(hub, 3, None, None, ["p"], deleted=True)
    assert hub.records == {}


def test_a_new_key_under_a_known_id_is_a_rename(hub):
    send(hub, 1, "K")
    send(hub, 2, "L")
    assert (list(hub.records), hub.changes[-2].kind) == (["L"], "rename")
    send(hub, 3, None, deleted=True)
    assert hub.records == {}


@pytest.mark.parametrize("version", [2, 3])
def test_a_late_webhook_does_not_bring_the_old_key_back(hub, version):
    send(hub, 1, "K")
    send(hub, 3, "L")
    send(hub, version, "K")
    assert list(hub.records) == ["L"]


def test_a_later_webhook_does_bring_the_old_key_back(hub):
    for version, key in enumerate("KLK", 1):
        send(hub, version, key)
    assert list(hub.records) == ["K"]


@pytest.mark.parametrize("batches", [0, 1, 2])
@pytest.mark.parametrize("late", [2, 3])
def test_a_kill_in_a_rename_lets_no_late_webhook_create_a_second_record(hub, batches, late):
    send(hub, 1, "K")
    hub.is_killed(lambda: send(hub, 3, "L"), after_batches=batches)
    send(hub, late, "K")
    assert len(hub.records) == 1
    send(hub, 3, "L")
    assert list(hub.records) == ["L"]


@pytest.mark.parametrize(("ref", "version", "keys"), [("v1", 2, []), ("v2", 2, ["K"]), ("v1", 3, ["K"])])
def test_a_read_from_the_second_of_a_deletion_does_not_revive_that_row(hub, ref, version, keys):
    send(hub, 1, "K")
    send(hub, 2, None, deleted=True)
    send(hub, version, "K", ref, kind="poll", current=True, x=2)
    assert list(hub.records) == keys


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_request_to_forget_reaches_even_a_deleted_record(hub, is_deleted):
    send(hub, 1, "K")
    if is_deleted:
        send(hub, 2, None, deleted=True)
    send(hub, 3, None, erase=True)
    assert hub.queued == [{"erase": "K", "entity": "item"}]


def test_a_dry_run_asks_for_no_erasure(driven):
    hub = driven(a="in\ndry_run = true", kinds={"a": WebShop})
    send(hub, 1, "K")
    send(hub, 2, "K", erase=True)
    assert hub.queued == []


def test_an_erased_record_takes_no_values_again(hub):
    send(hub, 1, "K")
    requests.erase(hub.pipeline, "item", "K")
    send(hub, 2, "K", x="secret")
    assert hub.records == {}
    assert "x" not in hub.a.link("K").known


def test_a_row_that_the_flow_leaves_out_changes_no_record_with_its_key(driven):
    hub = driven(a="in\nwhere = 'x'", b="out", kinds={"a": WebShop})
    send(hub, 1, "K")
    send(hub, 2, "K", "v2", x=None, type="update")
    assert not hub.merged("K").withdrawn
    send(hub, 3, None, "v2", deleted=True)
    assert hub.records == {"K": {"x": 1}}
