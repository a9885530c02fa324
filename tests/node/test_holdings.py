"""Every way to use a bucket on an embedded node raises a typed error unless the node holds the bucket."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import BucketLoading, BucketNotHeld, BucketReadOnly
from tests.client.conftest import DEADLINE
from tests.client.split import Split
from tests.security.support import edge_pair, node_pair, settings, write
from tests.system.integration.waiting import until

Calls = dict[str, Callable[[], Any]]


@pytest.fixture
def split() -> Iterator[Split]:
    with ExitStack() as stack:
        yield Split(stack, a=["keep", "moves"], b=["keep", "moves", "other"])


def calls_on(node: crdtsync.Node, name: str) -> tuple[Calls, Calls]:
    """Return reads and writes of a bucket, on handles that are created now."""
    bucket = node.bucket(name)
    counter, register, flag = bucket.pncounter("n"), bucket.lwwregister("r"), bucket.flag("f")
    record, tags = bucket.map("m"), bucket.orset("s")

    def batch(**options: Any) -> None:
        with bucket.batch(**options):
            counter.increment()
            register.set(2)

    ids = (f"{node.name}-{number}" for number in range(1000))
    writes: Calls = {
        "register": lambda: register.set(1), "flag": flag.enable, "set": lambda: tags.add("x"),
        "record": lambda: record.update({"a": 1}), "field": lambda: record.__setitem__("a", 2),
        "records": lambda: bucket.update_many({"m2": {"a": 1}}), "batch": batch,
        "request id": lambda: batch(request_id=next(ids)), "bulk": lambda: bucket.increment_many(["x", "y"]),
        "delete": lambda: bucket.delete("absent"), "expire": lambda: bucket.expire("m2", 3600),
        "ledger": lambda: bucket.ledger("l").post(next(ids), 1), "consumer": lambda: bucket.consumer(next(ids)),
        "counter": counter.increment,
    }  # fmt: skip
    reads: Calls = {
        "register": lambda: register.value, "flag": lambda: flag.value, "map": lambda: record.value,
        "field": lambda: record["a"], "get": lambda: bucket.get("r"), "get_many": lambda: bucket.get_many(["r"]),
        "in": lambda: "r" in bucket, "len": lambda: len(tags), "contains": lambda: "x" in tags,
        "elements": lambda: list(tags), "exists": lambda: tags.exists, "ttl": lambda: bucket.ttl("m2"),
        "keys": lambda: list(bucket.keys()), "items": lambda: list(bucket.items()),
        "read_many": lambda: bucket.read_many(["x"]), "columns": lambda: list(bucket.columns()),
        "clock": bucket.clock, "digest": bucket.digest, "token": bucket.token,
        "watch": lambda: bucket.watch().close(), "consumers": lambda: node.consumers(bucket=name),
        "counter": lambda: counter.value,
    }  # fmt: skip
    return reads, writes


def outcomes(calls: Calls) -> set[str]:
    """Return "ok" or the error's class if all calls agree, and otherwise the outcome of each."""
    found = {}
    for name, call in calls.items():
        try:
            call()
            found[name] = "ok"
        except (BucketNotHeld, BucketReadOnly) as error:
            found[name] = type(error).__name__
    return set(found.values()) if len(set(found.values())) == 1 else {f"{n}: {it}" for n, it in found.items()}


def test_handles_follow_a_bucket_through_a_drop_and_a_reload(split: Split) -> None:
    reads, writes = calls_on(split["a"], "moves")
    for _ in range(3):  # later rounds take the fast paths, and fill their caches
        assert outcomes(writes) == outcomes(reads) == {"ok"}
    total = reads["counter"]()

    split.isolate("a")
    split.begin("a", "keep")
    assert (outcomes(reads), outcomes(writes)) == ({"ok"}, {"BucketNotHeld"})

    split.heal()
    split.settle()
    assert outcomes(reads) == outcomes(writes) == {"BucketNotHeld"}
    assert (split["a"].buckets(), split["b"].bucket("moves").get("n")) == ([], total)

    split.isolate("a")
    split.begin("a", "keep", "moves")
    assert outcomes(reads) == outcomes(writes) == {"BucketLoading"}

    split.heal()
    split.settle()
    assert reads["counter"]() == total
    assert outcomes(reads) == {"ok"}
    writes["counter"]()
    assert reads["counter"]() == total + 1


def test_error_names_the_holders_and_is_counted(split: Split) -> None:
    with pytest.raises(BucketNotHeld, match=r"a does not hold bucket 'other'\. Members that hold it: b") as caught:
        split["a"].bucket("other").get("k")
    assert (caught.value.bucket, caught.value.holders) == ("other", ("b",))
    with pytest.raises(BucketNotHeld, match="No other member holds it"):
        split["a"].gcounter("k").increment()
    assert split["a"].status()["counters"]["bucket_not_held"] == 2


def test_no_increment_slips_in_after_a_full_member_begins_a_drop() -> None:
    with ExitStack() as stack:
        split = Split(stack, a=[], b=[])
        counter, done, running = split["a"].bucket("hot").gcounter("n"), [0], threading.Event()
        assert split["a"].local.store.core.writer.admits is None  # no check on the fast paths

        def increment() -> None:
            with pytest.raises(BucketNotHeld):
                while True:
                    counter.increment()
                    done[0] += 1
                    running.set()

        writer = threading.Thread(target=increment, daemon=True)
        writer.start()
        assert running.wait(DEADLINE)
        split.hold("a", "cold")
        writer.join(DEADLINE)
        assert (writer.is_alive(), split["b"].bucket("hot").gcounter("n").value) == (False, done[0])


def test_readers_in_progress_fail_instead_of_reporting_deletions(split: Split) -> None:
    node, bucket = split["a"], split["a"].bucket("moves")
    start, behind, everything = bucket.token(), bucket.watch(), node.watch(bucket=None)
    bucket.increment_many([f"k{number:04}" for number in range(2500)])
    idle, backlog, keys = bucket.watch(), bucket.watch(after=start), bucket.keys()
    consumer = bucket.consumer("c", batch_size=10)
    assert next(keys) == "k0000" and consumer.next(0) and backlog.next(0)
    split.hold("a", "keep")
    for reader in (idle, behind, backlog, everything, consumer):
        with pytest.raises(BucketNotHeld):
            reader.next(DEADLINE)
    with pytest.raises(BucketNotHeld):
        list(keys)
    with split["b"].bucket("moves").watch(after=behind.token) as resumed:
        assert len({change.key for change in iter(lambda: resumed.next(0), None)}) == 2500


def test_token_sets_no_condition_on_other_buckets(split: Split) -> None:
    split["b"].bucket("other").gcounter("n").increment()
    split["b"].bucket("keep").gcounter("n").increment()
    split["a"].wait_for(split["b"].token(), DEADLINE)
    assert split["a"].bucket("keep").get("n") == 1


def test_keys_expire_in_one_bucket_while_another_is_being_dropped(split: Split) -> None:
    node = split["a"]
    split.isolate("a")
    node.bucket("moves").lwwregister("k").set(1, ttl=0.2)
    split.begin("a", "keep")
    node.bucket("keep").lwwregister("k").set(1, ttl=0.2)
    until(lambda: node.status()["buckets"]["keep"]["expired_keys"] == 1, what="the expiry")
    assert node.bucket("moves").get("k") is None


def test_backup_records_its_patterns_and_merges_only_into_a_holder(split: Split, tmp_path: Path) -> None:
    split.isolate("a")
    for name in ("keep", "other"):
        split["b"].bucket(name).gcounter("n").increment()
    assert split["b"].backup(tmp_path / "b").holds == ("keep", "moves", "other")
    with pytest.raises(BucketNotHeld, match="'other'"):
        split["a"].restore(tmp_path / "b")
    assert split["a"].bucket("keep").get("n") is None
    split.begin("a", "keep", "moves", "other")
    with pytest.raises(BucketLoading):
        split["a"].restore(tmp_path / "b")


def test_directory_opened_without_a_network_keeps_its_buckets(tmp_path: Path) -> None:
    with (
        crdtsync.open(None, name="a", listen="127.0.0.1:0") as full,
        crdtsync.open(tmp_path, name="b", listen="127.0.0.1:0", join=full.address, buckets=["mine"]) as part,
    ):
        full.bucket("theirs").gcounter("n").increment()
        part.bucket("mine").gcounter("n").increment()
    with crdtsync.open(tmp_path) as alone:
        assert alone.bucket("mine").get("n") == 1
        with pytest.raises(BucketNotHeld):
            alone.bucket("theirs").get("n")


def test_status_lists_patterns_with_too_few_holders(split: Split) -> None:
    split["a"].bucket("keep").gcounter("n").increment()
    placement = split["a"].status()["placement"]
    assert placement["under_replicated"] == {"other": ["b"]}
    assert placement["buckets"] == {"keep": {"access": "held", "holders": ["a", "b"]}}
    split.hold("a", "keep", "moves", "o*")
    assert split["a"].status()["placement"]["under_replicated"] == {"o*": ["a"]}


def test_edge_node_reads_but_does_not_write_a_read_only_bucket(tmp_path: Path) -> None:
    server_files = settings(write(tmp_path / "a", node_pair("a")))
    edge_files = settings(write(tmp_path / "e", edge_pair("e", "till")))
    roles: Any = {"till": {"read": ["catalog"], "write": ["own"]}}
    with crdtsync.open(None, listen="127.0.0.1:0", edge_roles=roles, **server_files) as server:
        assert outcomes(calls_on(server, "catalog")[1]) == {"ok"}
        with crdtsync.open(None, role="edge", join=server.address, buckets=["catalog", "own"], **edge_files) as edge:
            edge.bucket("own").gcounter("n").increment()
            reads, writes = calls_on(edge, "catalog")
            assert (outcomes(reads), outcomes(writes)) == ({"ok"}, {"BucketReadOnly"})
            reads, writes = calls_on(edge, "other")
            assert outcomes(reads) == outcomes(writes) == {"BucketNotHeld"}
