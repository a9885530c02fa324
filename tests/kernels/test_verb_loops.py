"""The loops that verbs share give what plain Python does."""

import re

from hypothesis import given
from hypothesis import strategies as st

from crdtsync import kernels
from crdtsync.rows import values
from crdtsync.rows.txn import siblings
from crdtsync.storage.memtable import Memtable

EDGES = [sign * 2**bits + step for sign in (1, -1) for bits in (0, 5, 7, 8, 15, 16, 31, 32, 63, 64) for step in (-1, 0)]
NUMBER = st.sampled_from(EDGES)
ROWKEY = st.tuples(st.sampled_from([b"a", b"ab", b"b"]), st.sampled_from([b"l", b"o1", b"o2", b"mf\0l", b"mg\0l"])).map(
    b"\0".join
)


@given(st.lists(st.none() | st.lists(NUMBER, min_size=3, max_size=3), max_size=6), NUMBER)
def test_movements_after(movements, after):
    payloads = [None if each is None else values.encode(each) for each in movements]
    rows = [(b"%d" % at, kernels.values_set(None, 1, 1, payload)) for at, payload in enumerate(payloads)]
    live = [(row, *each[1:]) for row, each in zip(rows, movements, strict=True) if each is not None]
    within = [(row, amount) for row, at, amount in live if at > after]
    assert kernels.movements_after(rows, after, lambda image: siblings(image)[0]) == (
        [row for row, _ in within],
        sum(amount for _, amount in within),
        len(live),
        max((at for _, at, _ in live), default=None),
    )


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
