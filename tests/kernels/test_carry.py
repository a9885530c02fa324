"""The carry, which a fold adds to a cell's base: its value, its joins, and how it passes validation."""

from __future__ import annotations

from itertools import combinations

import pytest

from crdtsync import kernels
from crdtsync.rows.images import cell_carry
from crdtsync.storage.sync.equivocation import contradiction
from tests.kernels.histories import IDS
from tests.laws import check_join_laws

COUNT_MAX = 2**63 - 1
OWNER, RESETTER, MARKER, LATER_MARKER = range(4)


def versions(reset_first: bool) -> dict[str, bytes]:
    """Return versions of one cell that is worth 4, with or without an earlier reset."""
    cell = kernels.cell_add(None, OWNER, 1, 3, 0)
    first = kernels.cell_reset(cell, RESETTER, 1) if reset_first else cell
    plain = kernels.cell_add(first, OWNER, 2, 5 if reset_first else 2, 1)
    carried, recreated = cell_carry(plain, MARKER, 3, 100, 30), kernels.cell_add(None, OWNER, 9, 7, 0)
    return {
        "older": first, "plain": plain, "carried": carried,
        "more": cell_carry(plain, LATER_MARKER, 3, 1100, 30),
        "late": kernels.cell_add(plain, OWNER, 3, 1, 0), "reset": kernels.cell_reset(plain, RESETTER, 2),
        "reset after": kernels.cell_reset(carried, RESETTER, 2), "recreated": recreated,
        "recreated and carried": cell_carry(recreated, LATER_MARKER, 4, 20, 0),
    }  # fmt: skip


@pytest.mark.parametrize("reset_first", [False, True])
@pytest.mark.parametrize(
    ("one", "other", "value"),
    [
        ("carried", "older", 74), ("carried", "plain", 74), ("carried", "late", 75), ("carried", "more", 1074),
        ("carried", "reset", 0), ("more", "reset after", 0), ("late", "reset after", 1), ("carried", "recreated", 7),
        ("reset", "recreated and carried", 27), ("carried", "recreated and carried", 27),
    ],
)  # fmt: skip
def test_value_of_a_join(reset_first: bool, one: str, other: str, value: int) -> None:
    rows = versions(reset_first)
    assert kernels.row_cell_value(kernels.row_repair(rows[one], rows[other], IDS)) == value


@pytest.mark.parametrize("reset_first", [False, True])
def test_joins_obey_the_laws_and_raise_no_alarm(reset_first: bool) -> None:
    rows = list(versions(reset_first).values())
    check_join_laws(lambda x, y: kernels.row_repair(x, y, IDS), rows)
    assert {contradiction(*pair) for pair in combinations(rows, 2)} == {""}


def test_a_base_below_what_a_reset_saw_is_a_contradiction() -> None:
    honest, lying = (kernels.cell_reset(kernels.cell_add(None, OWNER, 1, p, 0), RESETTER, 1) for p in (5, 4))
    assert "two contents" in contradiction(honest, kernels.cell_add(lying, OWNER, 2, 9, 0))


def test_a_carry_changes_the_digest() -> None:
    rows, key = versions(False), b"k\0p\0\0\0\0"
    assert len({kernels.rows_digest([(key, rows[name])]) for name in ("plain", "carried", "more")}) == 3


def test_a_carry_is_bounded_and_needs_a_live_cell_of_another_actor() -> None:
    cell = kernels.cell_add(None, OWNER, 1, COUNT_MAX, 0)
    full = cell_carry(cell, MARKER, 1, COUNT_MAX, 0)
    assert kernels.row_cell_value(full) == 2 * COUNT_MAX
    with pytest.raises(OverflowError):
        cell_carry(full, MARKER, 2, 1, 0)
    for image, actor in ((cell, OWNER), (kernels.cell_reset(cell, RESETTER, 1), MARKER)):
        with pytest.raises(ValueError, match="another actor's live cell"):
            cell_carry(image, actor, 2, 1, 0)
    with pytest.raises(ValueError, match="not after the row's context"):
        cell_carry(full, MARKER, 1, 0, 1)
