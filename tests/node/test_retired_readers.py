"""A retirement changes nothing for the feed's readers or for the protection of backup chains."""

import pytest

import crdtsync
from crdtsync.errors import FileThere, TokenTooOld
from crdtsync.testing import Cluster
from tests.node.test_retired_tokens import BUCKET, keys_after, retire, write_as_new_actors


@pytest.fixture
def node(tmp_path):
    with crdtsync.open(tmp_path / "node", name="first", listen="127.0.0.1:0", retire_after=0) as opened:
        opened._net().found()
        yield opened


def join(node):
    return crdtsync.open(None, name="second", listen="127.0.0.1:0", join=[node.address], retire_after=0)


def test_a_position_that_lacks_only_markers_resumes_on_a_new_member(node):
    write_as_new_actors(node, range(3))
    token = node.token()
    retire(node)
    retire(node)
    node.lwwregister("later").set(1)
    with join(node) as second:
        assert keys_after(second, token) == ["later"]


def test_a_position_before_a_retired_deletion_is_too_old_for_a_new_member(node):
    write_as_new_actors(node, [0])
    token, store = node.token(), node.local.store
    node.delete("a0")
    store.flush()
    store.gc.collect(BUCKET, store.buckets.clock(BUCKET), 2**62)
    retire(node)
    with join(node) as second, pytest.raises(TokenTooOld):
        keys_after(second, token)


def test_a_watcher_names_the_writer_of_a_row_that_a_retired_actor_wrote_before():
    with Cluster(3, retire_after=0) as cluster:
        first, second, third = cluster
        first.orset("tags").add("x")
        cluster.wait_converged(60)
        store = third.local.store
        marker = store.retirements.propose(BUCKET, store.buckets.clock(BUCKET))
        third.lwwregister("other").set(1)
        cluster.wait_converged(60)
        store.retirements.seal(BUCKET, marker)
        with third.watch("tags") as watcher:
            second.orset("tags").discard("x")
            assert watcher.next(60).node == second.name


def test_force_does_not_overwrite_an_ancestor_that_was_named_by_its_token(node, tmp_path):
    write_as_new_actors(node, range(3))
    retire(node)
    full = node.backup(tmp_path / "full")
    write_as_new_actors(node, [3])
    more = node.backup(tmp_path / "more", since=full.token)
    with pytest.raises(FileThere):
        node.backup(tmp_path / "full", since=more.token, force=True)
