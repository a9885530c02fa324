"""`items` with a range of keys and in reverse, and subclasses of str as keys; on a node and through a client."""

from __future__ import annotations

import enum
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.datatypes.registry import everything_under
from crdtsync.errors import InvalidKey
from crdtsync.node import listings


@pytest.fixture(params=["embedded", "remote"])
def store(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    monkeypatch.setattr("crdtsync.client.core.rpcs.PAGE_ITEMS", 7)
    with crdtsync.open(None) as node:
        if request.param == "embedded":
            yield node
            return
        with crdtsync.serve(node) as server, crdtsync.connect(server.address) as client:
            yield client


def random_key(rng: random.Random) -> str:
    return rng.choice(["", "a:", "a:long/shared/stem/"]) + "".join(
        rng.choices("\x01ab:ü\U0010ffff", k=rng.randint(1, 3))
    )


def fill(node: crdtsync.Node, rng: random.Random) -> None:
    for _ in range(150):
        key, choice = random_key(rng), rng.randrange(8)
        if choice < 3:
            node.map(key).update({f"f{number}": rng.random() for number in range(rng.randint(1, 12))})
        elif choice == 3:
            node.orset(key).update(range(rng.choice([1, 30])))
        elif choice == 4:
            node.pncounter(key).increment()
        elif choice == 5:
            node.lwwregister(key).set(rng.choice([None, "x", {}]))
        else:
            node.delete(key)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_random_ranges_agree_with_lookups(tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.core.rpcs.PAGE_ITEMS", 25)
    monkeypatch.setattr(listings, "SLICE", [5, 20, 1000][seed])
    rng = random.Random(seed)
    with crdtsync.open(tmp_path) as node:
        fill(node, rng)
    with crdtsync.open(tmp_path) as node, crdtsync.serve(node) as server:
        fill(node, rng)  # some rows are in the table now, and some in the memtable
        everything = [
            (key, kind, value)
            for key in node.keys("")
            for kind, value in node.bucket("default").lookup([everything_under(key)])[0].items()
        ]
        assert list(node.items()) == everything
        with crdtsync.connect(server.address) as client:
            for number in range(60):
                prefix = rng.choice(["", "a", "a:", "a:long"])
                start, stop = (rng.choice(["", random_key(rng)]) for _ in range(2))
                expected = [
                    item
                    for item in everything
                    if item[0].startswith(prefix) and start <= item[0] and (not stop or item[0] < stop)
                ]
                reader = client if number % 6 == 0 else node
                assert list(reader.items(prefix, start=start, stop=stop)) == expected
                assert list(reader.items(prefix, start=start, stop=stop, reverse=True)) == expected[::-1]


def test_the_last_keys_are_found_without_reading_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    read, original = [], listings.Listing._slice

    def counting(*arguments: Any) -> Any:
        rows, more = original(*arguments)
        read.append(len(rows))
        return rows, more

    monkeypatch.setattr(listings.Listing, "_slice", counting)
    monkeypatch.setattr(listings, "SLICE", 50)
    with crdtsync.open(None) as node:
        node.increment_many([f"order:{number:06}" for number in range(20_000)])
        assert next(node.items(reverse=True)).key == "order:019999"
    assert 0 < sum(read) < 2000


def test_the_kernel_lists_what_the_slow_path_lists(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Over many blocks of the table, with newer rows in the memtable and keys of another bucket behind them."""
    rng = random.Random(5)
    with crdtsync.open(tmp_path) as node:
        node.update_many({f"k{number:04}": {"a": number, "b": {"c": "x" * 50}} for number in range(0, 3000, 2)})
        node.bucket("other").increment_many(["a", "z"])
    with crdtsync.open(tmp_path) as node:
        for number in rng.sample(range(3000), 900):
            key = f"k{number:04}"
            node.delete(key) if number % 3 else node.map(key).pncounter("n").increment()
        node.orset("k1000").add(1)
        found = list(node.items())
        monkeypatch.setattr(listings, "items_read", lambda writer, bucket, low, *_: ([], low))
        assert found == list(node.items()) and len(found) > 1000


def test_a_bad_end_of_a_range_is_refused(store: Any) -> None:
    with pytest.raises(InvalidKey, match="`stop`"):
        store.items(stop=7)


class Name(str, enum.Enum):  # noqa: UP042 - unlike that of a StrEnum, its str() is not its value
    KEY, FIELD, BUCKET = "key", "field", "bucket"


def test_subclasses_of_str_stand_for_their_text(store: Any) -> None:
    bucket = store.bucket(Name.BUCKET)
    bucket.map(Name.KEY).update({Name.FIELD: 1})
    bucket.map(Name.KEY).pncounter(Name.KEY).increment(2)
    bucket.update_many({Name.KEY: {Name.BUCKET: 3}})
    bucket.increment_many([Name.FIELD, "field"])
    assert bucket.get(Name.KEY) == store.bucket("bucket").get("key") == {"field": 1, "key": 2, "bucket": 3}
    assert bucket.map("key")[Name.FIELD] == 1 and bucket.read_many([Name.FIELD]).tolist() == [2]
    assert [item.key for item in bucket.items(Name.KEY, start=Name.FIELD)] == ["key"]
    with store.consumer(Name.KEY, Name.FIELD, bucket=Name.BUCKET) as consumer:
        assert [change.key for change in consumer.next(30)] == ["field"]
        consumer.commit()
    bucket.delete(Name.KEY)
    assert Name.KEY not in bucket and Name.FIELD in bucket
    assert [(name, type(name)) for name in store.buckets()] == [("bucket", str)]
