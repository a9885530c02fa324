"""The fast check of a row table accepts intact files, and none that py-lmdb's verifier rejects."""

import random

import pytest
from lmdb import verify

from crdtsync.storage.integrity import quick_verify
from crdtsync.storage.table.lmdb_file import cut_unused_end, open_environment
from tests.lengths import cases

PAGE = 4096


def write_table(path, seed, rounds, check=lambda: None):
    """Write and delete keys and values of all sizes, in three databases of which one stays empty."""
    rng = random.Random(seed)
    with open_environment(str(path), 1 << 28) as env:
        databases = [env.open_db(name) for name in (b"rows", b"log", b"empty")]
        for _ in range(rounds):
            with env.begin(write=True) as txn:
                # Each key once, as in a checkpoint. py-lmdb's verifier rejects a value that shrank in its transaction.
                for number in rng.sample(range(200), rng.choice([3, 150])):
                    database = rng.choice(databases[:2])
                    key = b"%d" % number + b"k" * (number % 7) ** 3 * 2
                    if rng.random() < 0.3:
                        txn.delete(key, db=database)
                    else:
                        txn.put(key, bytes(rng.choices([0, 20, 4080, 4081, 9000], [9, 30, 1, 1, 1])[0]), db=database)
            check()
    cut_unused_end(str(path))


def test_a_table_is_accepted_after_every_commit(tmp_path):
    path, results = tmp_path / "table", []
    write_table(path, 1, 30, lambda: results.append(quick_verify.is_intact(path)))
    assert results == [True] * 30


def test_a_free_list_on_overflow_pages_is_read(tmp_path):
    path = tmp_path / "table"
    with open_environment(str(path), 1 << 28) as env:
        rows = env.open_db(b"rows")
        for value in (bytes(1000 * PAGE), b"", b"x"):
            with env.begin(write=True) as txn:
                txn.put(b"key", value, db=rows)
    assert quick_verify.is_intact(path)


@pytest.mark.parametrize("size", [0, 100, PAGE, 2 * PAGE, 5 * PAGE + 1])
def test_a_truncated_table_is_not_accepted(tmp_path, size):
    path = tmp_path / "table"
    write_table(path, 2, 6)
    path.write_bytes(path.read_bytes()[:size])
    assert not quick_verify.is_intact(path)


@pytest.mark.long
def test_no_corrupt_table_is_accepted(tmp_path):
    path, rng, outcomes = tmp_path / "table", random.Random(3), []
    write_table(path, 3, 6)
    intact = path.read_bytes()
    for _ in range(cases(900)):
        data, start = bytearray(intact), PAGE * rng.randrange(len(intact) // PAGE)
        if rng.random() < 0.1:
            other = PAGE * rng.randrange(len(intact) // PAGE)
            data[start + 8 : start + PAGE] = intact[other + 8 : other + PAGE]
        else:  # headers and offsets are at the start of a page, and nodes at its end
            at = rng.choice([rng.randrange(24), rng.randrange(160), PAGE - rng.randint(1, 200)])
            data[start + at] ^= 1 << rng.randrange(8)
        path.write_bytes(data)
        accepted = quick_verify.is_intact(path)
        assert not accepted or verify.verify(str(path), subdir=False) == []
        outcomes.append(accepted)
    assert 0.1 < sum(outcomes) / len(outcomes) < 0.9
