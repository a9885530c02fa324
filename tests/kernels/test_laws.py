"""The join obeys the semilattice laws and matches the reference model on reachable states."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtsync import kernels
from crdtsync.kernels import CELL, LATEST, PRESENCE, VALUES
from tests.kernels.histories import IDS, KINDS, History, Step, steps
from tests.laws import check_any_order, check_join_laws
from tests.lengths import cases

kinds = pytest.mark.parametrize("kind", KINDS, ids=["presence", "values", "latest", "cell"])


@kinds
@given(steps=steps(40))
@settings(max_examples=cases(150))
def test_every_step_matches_the_model(kind: int, steps: list[Step]) -> None:
    history = History(kind).play(steps)
    history.heal()
    first = history.replicas[0]
    for other in history.replicas[1:]:
        assert history.digest(other) == history.digest(first)
        assert visible_state(other.images) == visible_state(first.images)


def visible_state(images: dict[bytes, bytes]) -> dict[bytes, Any]:
    """Return what readers see of each live row. Contexts may differ even between converged replicas."""
    read = {
        PRESENCE: kernels.row_live_dots,
        VALUES: lambda image: (kernels.row_live_dots(image), kernels.row_payloads(image)),
        LATEST: kernels.row_latest,
        CELL: lambda image: (kernels.row_cell(image)[1:], kernels.row_cell_value(image)),
    }
    return {key: read[kernels.row_kind(image)](image) for key, image in images.items() if not kernels.row_dead(image)}


@kinds
@given(steps=steps(), data=st.data())
@settings(max_examples=cases(60))
def test_join_obeys_the_semilattice_laws(kind: int, steps: list[Step], data: st.DataObject) -> None:
    history = History(kind).play(steps)
    for states in history.states.values():
        some = data.draw(st.lists(st.sampled_from(states), min_size=1, max_size=5))
        check_join_laws(lambda x, y: kernels.row_repair(x, y, IDS), some)


@kinds
@given(steps=steps(), data=st.data())
@settings(max_examples=cases(60))
def test_any_order_and_repetition_gives_equal_bytes(kind: int, steps: list[Step], data: st.DataObject) -> None:
    history = History(kind).play(steps)
    for states in history.states.values():
        numbers = list(range(len(states)))
        again = st.permutations(numbers + data.draw(st.lists(st.sampled_from(numbers), max_size=5)))
        orders = data.draw(st.lists(again, min_size=2, max_size=3))
        check_any_order(lambda x, y: kernels.row_repair(x, y, IDS), states, orders)


@kinds
@given(steps=steps())
@settings(max_examples=cases(60))
def test_updates_inflate(kind: int, steps: list[Step]) -> None:
    for before, after in History(kind).play(steps).updates:
        assert kernels.row_repair(before, after, IDS) == after
        assert kernels.row_repair(after, before, IDS) == after
        assert kernels.row_join(before, after, {}, IDS) == after
        assert kernels.row_join(after, before, {}, IDS) is None


@kinds
@given(steps=steps())
@settings(max_examples=cases(60))
def test_rows_covered_by_the_version_vector_change_nothing(kind: int, steps: list[Step]) -> None:
    for states in History(kind).play(steps).states.values():
        for image in states:
            clock = dict(kernels.row_context(image))
            assert kernels.row_covered(image, clock)
            assert kernels.row_join(None, image, clock, IDS) is None
            assert kernels.row_join(image, image, {}, IDS) is None
            actor = next(iter(clock))
            assert not kernels.row_covered(image, clock | {actor: clock[actor] - 1})


@given(steps=steps())
@settings(max_examples=cases(100))
def test_conflict_is_symmetric_and_means_concurrent(steps: list[Step]) -> None:
    for states in History(LATEST).play(steps).states.values():
        for x in states[-4:]:
            for y in states[-4:]:
                _, x_actor, x_seq, _, _ = kernels.row_latest(x)
                _, y_actor, y_seq, _, _ = kernels.row_latest(y)
                seen = (
                    dict(kernels.row_context(x)).get(y_actor, 0) >= y_seq
                    or dict(kernels.row_context(y)).get(x_actor, 0) >= x_seq
                )
                assert kernels.row_conflict(x, y) is kernels.row_conflict(y, x) is (not seen)
