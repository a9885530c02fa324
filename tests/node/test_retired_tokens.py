"""Tokens, feed positions and backups keep their meaning when actors are retired. The tests retire them by hand."""

import pytest

import crdtsync
from crdtsync.clocks.tokens import open_token
from crdtsync.errors import ActorsExhausted, TokenLost

BUCKET = "default"


@pytest.fixture
def node(tmp_path):
    with crdtsync.open(tmp_path / "node", retire_after=0, actors_per_part_max=64) as opened:
        opened.local.store.identity.publish(7)
        yield opened


def write_as_new_actors(node, numbers):
    for number in numbers:
        node.local.store.identity.new_actor()
        node.lwwregister(f"a{number}").set(number)
        node.lwwregister(f"b{number}").set(number)


def retire(node):
    store = node.local.store
    store.retirements.seal(BUCKET, store.retirements.propose(BUCKET, store.buckets.clock(BUCKET)))


def keys_after(node, token):
    with node.watch(after=token) as watcher:
        return sorted(change.key for change in iter(lambda: watcher.next(0), None))


@pytest.mark.long
def test_the_number_of_incarnations_is_unlimited_and_tokens_stay_short(node):
    for first in range(0, 200, 50):
        write_as_new_actors(node, range(first, first + 50))
        retire(node)
        assert len(open_token(node.token())[1][BUCKET]) == 1
    assert node.status()["buckets"][BUCKET]["events"] == 408
    with pytest.raises(ActorsExhausted):
        write_as_new_actors(node, range(200, 264))


def test_an_old_token_is_satisfied_only_by_the_events_that_it_names(node):
    write_as_new_actors(node, range(3))
    old, actor = node.token(), node.local.store.identity.actor()
    retire(node)
    node.wait_for(old, timeout=0)
    with pytest.raises(TokenLost):
        node.wait_for(node.sessions.token_of({BUCKET: {actor: 3}}), timeout=30)


def test_feed_positions_from_before_between_and_after_retirements(node):
    tokens = []
    for number in range(3):
        tokens.append(node.token())
        write_as_new_actors(node, [number])
        tokens.append(node.token())
        retire(node)
    expected = [[f"{letter}{n}" for letter in "ab" for n in range(first, 3)] for first in (0, 1, 1, 2, 2, 3)]
    assert [keys_after(node, token) for token in tokens] == expected
    assert keys_after(node, node.token()) == []


def test_a_consumer_resumes_in_the_middle_of_retired_actors(node):
    node.consumer("reader", snapshot=False).close()
    for first in range(0, 30, 3):
        write_as_new_actors(node, range(first, first + 3))
        retire(node)
    seen, longest = [], 0
    while len(seen) < 60:
        with node.consumer("reader", batch_size=1) as consumer:
            batch = consumer.next(0)
            seen += [change.key for change in batch]
            longest = max(longest, len(open_token(batch.changes[-1].token)[1][BUCKET]))
            consumer.commit()
    assert sorted(seen) == sorted(f"{letter}{n}" for n in range(30) for letter in "ab")
    assert longest <= 6


def test_backups_across_a_retirement(node, tmp_path):
    write_as_new_actors(node, range(3))
    retire(node)
    token = node.token()
    node.backup(tmp_path / "full")
    write_as_new_actors(node, [3])
    retire(node)
    assert node.backup(tmp_path / "more", since=token).rows == 3  # two registers and a retirement
    chain = [tmp_path / "full", tmp_path / "more"]
    assert node.restore(chain).rows == 0
    crdtsync.backup.restore(chain, tmp_path / "restored", new_cluster=True)
    with crdtsync.open(tmp_path / "restored", retire_after=0) as restored:
        assert (restored.digest(), restored.clock()) == (node.digest(), node.clock())
