"""A flow that delivers every change sends nothing of a person without consent, and withdraws what it has sent once."""

import pytest

from crdtsync.hub.operations import actions
from tests.hub.changes.support import HOOK, hub_file, sent
from tests.hub.helpers import ready
from tests.hub.idleness import settle


@pytest.fixture
def running(hub, systems):
    entity = '[entities.item]\nconsent = "agreed"\n[entities.item.fields]'
    return ready(hub(hub_file('purpose = "marketing"').replace("[entities.item.fields]", entity)))


def change(running, systems, **values):
    systems["erp"].put("K", **values)
    settle(running)


def names(running, systems):
    """Return the name in each write, or None for a deletion."""
    return [after and after["name"] for _, _, after in sent(running, systems)]


def test_a_withdrawal_is_one_deletion_without_values_and_a_new_consent_a_creation(running, systems):
    for name, agreed in ("a", False), ("b", True), ("c", False), ("d", False), ("e", True):
        change(running, systems, name=name, agreed=agreed)
    assert names(running, systems) == ["b", None, "e"]
    writes = systems["hook"].writes
    assert [write.transition.kind for write in writes] == ["create", "delete", "create"]
    assert not any(write.transition.before or write.erase for write in writes)


def test_the_deletion_of_a_record_that_was_never_sent_does_not_name_it(running, systems):
    change(running, systems, name="a", agreed=False)
    systems["erp"].delete("K")
    assert names(running, systems) == []


@pytest.mark.parametrize("obstacle", ["outage", "pause"])
def test_a_change_that_has_waited_is_not_sent_after_a_withdrawal(running, systems, obstacle):
    change(running, systems, name="a", agreed=True)
    systems["hook"].down = obstacle == "outage"
    if obstacle == "pause":
        actions.pause(running.pipeline.state, HOOK)
    change(running, systems, name="b")
    change(running, systems, agreed=False)
    systems["hook"].down = False
    actions.resume(running.pipeline.state, HOOK)
    assert names(running, systems) == ["a", None]
