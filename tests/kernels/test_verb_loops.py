"""The loops that verbs share give what plain Python does."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdtsync import kernels
from crdtsync.datatypes import ledger
from crdtsync.rows import times, values
from crdtsync.rows.txn import siblings
from crdtsync.storage.memtable import Memtable

EDGES = [sign * 2**bits + step for sign in (1, -1) for bits in (0, 5, 7, 8, 15, 16, 31, 32, 63, 64) for step in (-1, 0)]
NUMBER = st.sampled_from(EDGES)
TIME = st.sampled_from([each for each in EDGES if -(2**63) <= each < 2**63])
ROWKEY = st.tuples(st.sampled_from([b"a", b"ab", b"b"]), st.sampled_from([b"l", b"o1", b"o2", b"mf\0l", b"mg\0l"])).map(
    b"\0".join
)


def rows_of(payloads):
    encoded = [None if each is None else values.encode(each) for each in payloads]
    return [(b"k%d" % at, kernels.values_set(None, 1, 1, payload)) for at, payload in enumerate(encoded)]


def winner(image):
    return siblings(image)[0]


@given(st.lists(st.none() | st.tuples(NUMBER, TIME, NUMBER).map(list), max_size=6), TIME, TIME)
def test_movements_are_summed_and_chosen(movements, after, until):
    rows, total = rows_of(movements), kernels.MovementSum(after, winner)
    live = [(row, *each[1:]) for row, each in zip(rows, movements, strict=True) if each is not None]
    total.feed(rows * 3)
    total.subtract(rows * 2)
    assert total.moved == sum(amount for _, at, amount in live if at > after)
    assert (total.live, total.latest) == (len(live), max([after, *(at for _, at, _ in live)]))
    assert kernels.movements_between(rows, after, until, winner) == [row for row, at, _ in live if after < at <= until]


@given(st.integers(ledger.NEVER, times.SECONDS_MAX * 1_000_000), NUMBER)
def test_movements_are_read(at, amount):
    found = kernels.movements_read(rows_of([None, [0, at, amount]]), 1, winner)
    assert found == [{"id": "1", "amount": amount, "at": times.datetime_of(at)}]


@given(TIME, st.floats(allow_nan=False))
def test_scores_are_read(at, score):
    rows = [*rows_of([None, [at, score]]), (b"k\xff", rows_of([[at, 2.0]])[0][1])]
    assert kernels.rows_scores(rows, 1, {}, None) == [["1", score], [b"\xff", 2.0]]


@pytest.mark.parametrize("row", [(b"k", b""), (b"k", None), None, (b"k", kernels.presence_add(None, 1, 1))])
def test_the_loops_refuse_what_is_no_row_of_values(row):
    for loop in (
        kernels.MovementSum(0, winner).feed,
        lambda rows: kernels.movements_between(rows, 0, 1, winner),
        lambda rows: kernels.movements_read(rows, 0, winner),
        lambda rows: kernels.rows_scores(rows, 0, {}, None),
    ):
        with pytest.raises((TypeError, ValueError)):
            loop([row])


@given(st.lists(ROWKEY, unique=True), ROWKEY | st.sampled_from([b"a", b"a\0"]), ROWKEY | st.just(b"a\1"))
def test_a_memtable_lists_the_keys_of_any_range(keys, start, stop):
    layer, image = Memtable(), kernels.presence_add(None, 1, 1)
    kernels.layer_put(layer, keys, [image] * len(keys), [None] * len(keys))
    assert list(layer.keys(start, stop)) == sorted(key for key in keys if start <= key < stop)


@given(st.lists(st.tuples(ROWKEY, st.booleans()), unique_by=lambda row: row[0]))
def test_rows_names(given_rows):
    live = kernels.presence_add(None, 1, 1)
    rows = sorted((key, live if is_live else kernels.presence_remove(live, 1, 2)) for key, is_live in given_rows)
    assert kernels.rows_names(rows, 0) == sorted({key.split(b"\0")[0] for key, is_live in given_rows if is_live})


@given(st.from_regex(r"[0-9a-f]{23}[0-9a-gA-]{0,2}[-a][0-9a-f]{0,16}[g\u00e9]?", fullmatch=True))
def test_generated_id(id):
    found = re.fullmatch(r"([0-9a-f]{24})-([0-9a-f]{1,15})", id)
    assert kernels.generated_id(id) == (found and (found[1], int(found[2], 16)))
