"""The compiled array literals of the PostgreSQL writer against their reference.  No server runs."""

from datetime import UTC, timedelta, timezone
from decimal import Decimal
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests import laws

pytest.importorskip("psycopg2")

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.postgres import rowsets
from crdtsync.hub.connectors.postgres.relations import Column
from crdtsync.hub.kit import jsontext

COLUMNS = {
    "id": Column(False, False, "text", None, True, None),
    "count": Column(True, False, "bigint", int, True, None),
    "price": Column(True, False, "numeric", Decimal, True, None),
    "code": Column(True, False, "varchar(3)", None, True, 3),
    "document": Column(True, False, "jsonb", jsontext.loads, True, None),
    "list": Column(True, False, "text[]", None, False, None),
    "total": Column(True, True, "numeric", Decimal, True, None),
}
TEXTS = st.text(max_size=5) | st.text("a'\"\\\n\0é{,}", max_size=5) | st.just("\\'" * 400)
ZONES = st.sampled_from([None, UTC, timezone(timedelta(hours=-2))])
VALUES = st.one_of(
    TEXTS,
    st.sampled_from([None, True, False, 0, -(2**63), 2**63, b"a", timedelta(1), [1], Decimal("-NaN1")]),
    st.dictionaries(TEXTS, TEXTS, max_size=2),
    st.integers(),
    st.floats(),
    st.decimals(),
    st.datetimes(timezones=ZONES),
    st.dates() | st.times() | st.uuids(),
)
NAMES = st.lists(st.sampled_from(list(COLUMNS)), unique=True, max_size=3)


def literal(text):
    """As a connection with standard_conforming_strings quotes it."""
    quoted = text.replace("'", "''").replace("\\", "\\\\")
    return f" E'{quoted}'" if "\\" in text else f"'{quoted}'"


def row_sets(keys, rows):
    writes = [Write(key, {"id": key}, row, row) for key, row in zip(keys, rows, strict=True)]
    db, table = SimpleNamespace(literal=literal), SimpleNamespace(columns=COLUMNS)
    return list(rowsets.row_sets(db, table, ["id"], writes, list(range(len(rows))), rows))


@settings(max_examples=laws.cases(300), deadline=None)
@given(st.data(), st.lists(NAMES, min_size=1, max_size=2), st.lists(TEXTS, max_size=4))
def test_a_column_gets_the_same_sql_if_the_compiled_pass_declines_it(data, shapes, keys):
    shaped = st.one_of([st.fixed_dictionaries(dict.fromkeys(names, VALUES)) for names in shapes])
    rows = [data.draw(shaped) for _ in keys]
    found = row_sets(keys, rows)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rowsets, "array_literals", lambda *_: None)
        assert found == row_sets(keys, rows)


def test_ordinary_values_need_no_python(monkeypatch):
    monkeypatch.delattr(rowsets, "_array")
    (found,) = row_sets(["a'", 'b"'], [{"count": -1, "price": Decimal("1.50")}, {"price": None, "count": 20}])
    arrays = r"""  E'{"a''","b\\""}'::text[], '{-1,20}'::bigint[], '{1.50,null}'::numeric[]"""
    assert found.relation == f"unnest('{{0,1}}'::int[],{arrays}) v (n, c0, c1, c2)"


def test_text_that_is_not_unicode_is_refused():
    with pytest.raises(UnicodeError):
        row_sets(["a"], [{"code": "\ud800"}])
