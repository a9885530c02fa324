"""A node that is cut off renames records, and its successor works on them before it has read those renames."""

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.store.logs.copies import Copies
from tests.devtools.hub_sim.test_stored_plans import assert_passes, load

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", ["successor-removes-a-place", "successor-moves-renamed-rows"])
def test_the_places_of_both_nodes_are_joined(name):
    assert_passes(load(name))


def test_an_edit_that_the_successor_has_read_follows_the_record_to_its_new_key():
    assert_passes(load("successor-reads-an-edit-of-a-renamed-row"))


@pytest.mark.parametrize("name", ["successor-creates-a-renamed-row", "successor-copies-a-renamed-row"])
def test_a_row_that_the_successor_has_created_under_the_old_key_is_moved(name):
    assert_passes(load(name))


def test_the_renames_count_that_the_successor_has_yet_to_repeat():
    assert_passes(load("successor-repeats-some-renames"))


@pytest.mark.parametrize("name", ["successor-reads-an-edit-of-a-renamed-row", "successor-repeats-some-renames"])
def test_a_join_that_fails_at_its_end_can_start_again(monkeypatch, name):
    note_joined, attempts = Copies.note_joined, []

    def fail_once(copies, fork):
        attempts.append(fork)
        if len(attempts) == 1:
            raise Unavailable("The disk is full.")
        note_joined(copies, fork)

    monkeypatch.setattr(Copies, "note_joined", fail_once)
    assert_passes(load(name))
    assert len(attempts) > 1
