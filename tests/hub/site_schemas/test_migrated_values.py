"""What the links of a model's rows prove about the values that a migration has given to a column."""

from types import SimpleNamespace

import pytest

from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.rules.migrations.column_notes import ColumnNote
from crdtsync.hub.stages.outbound.migrated_values import PREPARATION_SECONDS, MigratedValues
from crdtsync.hub.store.links.edit import EXISTS, INITIAL, NEVER, Edit
from crdtsync.hub.store.links.link import Link, Written

NOTICED = 1_000_000.0  # when the hub has noticed the migration
ROUTE = SimpleNamespace(mapper=SimpleNamespace(fields=SimpleNamespace(unseal=dict)))  # it has no personal data


def row(edit=None, created=1.0, **link):
    edits = {EXISTS: Edit(created, True, None, NEVER)} | ({"price": edit} if edit else {})
    return Link(1, {EXISTS: True, "price": edit and edit.value}, edits, **link)


def with_column(value):
    return Edit(INITIAL, value, None, NEVER)


def update(value, old=None, time=NOTICED, after=INITIAL):
    return Edit(time, value, old, after)


def values_of(links):
    values = MigratedValues(None, ROUTE)
    values._links = links
    return values


def note(*, nullable=True, dialect="postgres", **fields):
    column = Column("price", "integer", nullable=nullable, dialect=dialect)
    return ColumnNote("", "added", "item", "price", NOTICED, column, **fields)


FILLS = {
    "all rows have got it with the column": ([row(with_column(5))] * 2, 5),
    "they have got different ones": ([row(with_column(5)), row(with_column(6))], None),
    "an update has given it to all": ([row(update(5))] * 2, 5),
    "an update has left a row empty": ([row(update(5)), row(update(5)), row()], None),
    "an update of the only row": ([row(update(5))], None),
    "a row was edited since": ([row(with_column(5)), row(update(7, old=6))], None),
    "a row was edited twice": ([row(with_column(5)), row(update(7, old=6, after=NOTICED))], 5),
    "a later row has another": ([row(with_column(5)), row(with_column(6), created=NOTICED + 1)], 5),
    "the hub has written another": ([row(with_column(5)), row(written={"price": Written(6, 6)})], 5),
}


@pytest.mark.parametrize("case", FILLS)
def test_a_new_row_gets_only_a_value_that_all_earlier_rows_have_got(case):
    links, value = FILLS[case]
    assert values_of(links).fill(note(), may_be_derived=False) == value


@pytest.mark.parametrize(
    ("edit", "column", "may_be_derived", "value"),
    [
        (with_column(5), {}, True, 5),
        (with_column(5), {"dialect": "sqlite"}, True, None),
        (with_column(5), {"dialect": "sqlite"}, False, 5),
        (update(5), {"nullable": False}, False, 5),
        (update(5), {"nullable": False}, True, None),
    ],
)
def test_the_value_of_a_single_row_counts_only_if_it_was_hardly_computed(edit, column, may_be_derived, value):
    assert values_of([row(edit)]).fill(note(**column), may_be_derived=may_be_derived) == value


@pytest.mark.parametrize(
    ("times", "unlogged_share", "is_computed"),
    [
        ([0, 0, 0], 0, True),
        ([0, 0], 0, False),
        ([-1000, -2000, -3000], 0, False),
        ([-PREPARATION_SECONDS - 1] * 3, 0, False),
        ([1000] * 3, 0, False),
        ([], 0.6, True),
        ([], 0.5, False),
    ],
)
def test_a_conversion_has_computed_values_if_most_of_four_rows_have_changed_with_it(times, unlogged_share, is_computed):
    links = [row(update(500, old=5, time=NOTICED + time)) for time in times] + [row(with_column(5))] * (4 - len(times))
    conversion = note(former=Column("price", "float"), unlogged_share=unlogged_share)
    assert values_of(links).is_computed(conversion) == is_computed
