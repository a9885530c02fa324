"""Which values can be a column's own form of a written one."""

from datetime import UTC, datetime
from decimal import Decimal

import pytest

from crdtsync.hub.mapping.sameness import is_sqlite_form, is_stored_form


def at(second, microsecond):
    return datetime(2026, 1, 1, 0, 0, second, microsecond, UTC)


@pytest.mark.parametrize("found", [at(5, 0), at(6, 0), at(5, 600_000), at(5, 654_000)], ids=str)
def test_a_time_may_be_rounded_or_cut_to_any_precision(found):
    assert is_stored_form(found, at(5, 654_321))


@pytest.mark.parametrize("found", [at(5, 773_323), at(5, 800_000), at(7, 0)], ids=str)
def test_another_time_is_no_rounding_however_close_it_is(found):
    assert not is_stored_form(found, at(5, 654_321))


def test_sqlite_rounds_only_the_digits_that_a_double_lacks():
    assert is_sqlite_form(Decimal("0.1234567890123457"), Decimal("0.12345678901234567891"))
    assert not is_sqlite_form(Decimal("0.12"), Decimal("0.123"))
