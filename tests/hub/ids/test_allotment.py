"""The series that interleaved databases get."""

from itertools import combinations, product

import pytest

from crdtsync.hub.connectors.series import Series
from crdtsync.hub.rules.ids.interleaving.allotment import allot

UNSET = Series(1, 1)


@pytest.mark.parametrize(
    ("present", "others", "wanted"),
    [
        ([UNSET, UNSET], 0, [(10, 1), (10, 2)]),
        ([(2, 1), (2, 2)], 0, [(2, 1), (2, 2)]),
        ([(2, 1), (4, 2)], 1, [(2, 1), (4, 2), (4, 4)]),
        ([(2, 1), (2, 2)], 1, [(10, 1), (10, 2), (10, 10)]),
        ([UNSET, (5, 1), (5, 1)], 1, [(5, 2), (5, 1), (5, 3), (5, 5)]),
        ([(3, 7), (3, 1)], 0, [(3, 2), (3, 1)]),
    ],
)
def test_servers_keep_their_settings_while_there_is_room(present, others, wanted):
    servers, names = {f"s{n}": Series(*each) for n, each in enumerate(present)}, [f"p{n}" for n in range(others)]
    allotted = allot(servers, names)
    assert [allotted[name] for name in (*servers, *names)] == wanted


def test_no_two_databases_get_one_id():
    settings = [Series(step, offset) for step in (1, 2, 3, 20) for offset in (1, 2, 12)]
    for present in product(settings, repeat=2):
        allotted = allot(dict(zip("ab", present, strict=True)), ["c", "d"])
        ids = [set(range(each.offset, 100, each.step)) for each in allotted.values()]
        assert len(ids) == 4 and all(one.isdisjoint(other) for one, other in combinations(ids, 2))
