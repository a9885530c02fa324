"""Values come out of a query as they went into the store, and decimals are exact."""

from __future__ import annotations

import random
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import ROUND_HALF_UP, Decimal, localcontext
from typing import Any
from uuid import UUID

import pytest

import crdtsync
from crdtsync.errors import QueryError
from crdtsync.hub.store import pii
from crdtsync.query import decimals
from tests.query.conftest import column

D = Decimal
VALUES = {
    "none": None,
    "yes": True,
    "int": -(2**63),
    "float": 0.1 + 0.2,
    "text": "a\0'ü",
    "bytes": b"\x00\xff",
    "decimal": D("12.50"),
    "wide": D("12345678901234567890.000000000000000001"),
    "tiny": D("1E-400"),
    "date": date(2026, 1, 31),
    "time": time(23, 59, 1),
    "local": datetime(2026, 1, 31, 10, 0, 0, 5),
    "utc": datetime(2026, 1, 31, 10, tzinfo=UTC),
    "duration": timedelta(days=1, microseconds=5),
    "uuid": UUID(int=7),
    "nested": {"$odd": [1, D("0.10"), {"on": date(2026, 1, 1)}], "b": b"x"},
}


def test_values_keep_their_type(node: crdtsync.Node) -> None:
    node.map("t:1").update(VALUES)
    (row,) = node.sql("select * from (select * from t)")
    assert {name: repr(row[name]) for name in VALUES} == {name: repr(value) for name, value in VALUES.items()}
    for name, value in VALUES.items():
        assert column(node.sql(f'select count(*) from t where "{name}" is ?', [value])) == [1], name


def test_values_keep_their_type_inside_json_that_a_query_builds(node: crdtsync.Node) -> None:
    node.map("t:1").update(VALUES)
    pairs = ", ".join(f"'{name}', \"{name}\"" for name in VALUES)
    assert column(node.sql(f"select json_group_array(json_object({pairs})) from t")) == [[VALUES]]


def test_counters_ledgers_and_sets_read_as_their_values(node: crdtsync.Node) -> None:
    record = node.map("product:1")
    record.pncounter("sold").increment(3)
    record.ledger("stock").post("delivery-1", 12)
    record.orset("tags").update(["b", "a"])
    node.pncounter("visits:home").increment(7)
    assert node.sql("select * from product") == [{"_key": "1", "sold": 3, "stock": 12, "tags": ["a", "b"]}]
    assert column(node.sql("select t.value from product, json_each(tags) t")) == ["a", "b"]
    assert node.sql("select * from visits") == [{"_key": "home", "_value": 7}]


def test_datetimes_compare_as_moments_also_with_text(node: crdtsync.Node) -> None:
    berlin = timezone(timedelta(hours=1))
    node.update_many({"e:1": {"at": datetime(2026, 1, 2, 0, 30, tzinfo=berlin)}})
    node.update_many({"e:2": {"at": datetime(2026, 1, 1, 23, 45, tzinfo=UTC)}})
    assert column(node.sql("select _key from e order by at")) == ["1", "2"]
    assert column(node.sql("select _key from e where at > '2026-01-01T23:40:00Z'")) == ["2"]
    assert column(node.sql("select _key from e where at < ?", ["2026-01-02T00:40+01:00"])) == ["1"]
    assert column(node.sql("select distinct date(at) from e")) == ["2026-01-01"]


def test_the_type_of_a_column_follows_the_records_that_exist(node: crdtsync.Node) -> None:
    node.update_many({"t:1": {"on": date(2026, 1, 1)}, "t:2": {"on": "soon", "note": "x"}})
    assert column(node.sql('select "on" from t order by _key')) == ["2026-01-01", "soon"]
    node.delete("t:2")
    assert node.sql("select * from t") == [{"_key": "1", "on": date(2026, 1, 1)}]


def test_personal_data_is_masked_in_results_and_conditions(node: crdtsync.Node) -> None:
    sealed = pii.Cipher(bytes(32)).seal("ada@example.com", "customer:1/email")
    node.map("customer:1").update({"email": sealed, "address": {"lines": [sealed]}})
    assert node.sql("select email, address from customer") == [{"email": pii.MASK, "address": {"lines": [pii.MASK]}}]
    assert node.sql("select _key from customer where address like '%pii%'") == []
    with pytest.raises(crdtsync.errors.QueryError, match="personal data"):
        node.sql("select _key from customer where email like 'pii%'")


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("sum(price)", "46.50"),
        ("sum(price * stock)", "299.60"),
        ("sum(price * 1.19)", "55.3350"),
        ("avg(price)", "15.50"),
        ("max(price) / 3", "9.9666666667"),
        ("round(min(price) * 0.01, 2)", "0.05"),
        ("coalesce(sum(price) filter (where stock < 0), 0)", "0.00"),
        ("-min(price) % 2", "-0.50"),
        ("floor(max(price)) + abs(-min(price))", "33.50"),
        ("cast('0.1' as decimal) + 0.2", "0.3"),
        ("cast(2.675 as decimal(10, 2))", "2.68"),
        ("min(price) + 0.000000000000000000001", "4.500000000000000000001"),
        ("sum(price * 9000000000000000000)", "418500000000000000000.00"),
    ],
)
def test_calculations_with_decimals_are_exact(shop: crdtsync.Node, expression: str, expected: str) -> None:
    assert repr(column(shop.sql(f"select distinct {expression} from product"))) == repr([D(expected)])


def test_decimals_as_text_and_inside_json(node: crdtsync.Node) -> None:
    lines = [{"price": D("0.10"), "n": 3}, {"price": D("0.20"), "n": 1}]
    node.map("order:1").update({"total": D("0.50"), "lines": lines})
    assert column(node.sql("select total || ' EUR' from order")) == ["0.50 EUR"]
    query = "select sum((value ->> 'price') * (value ->> 'n')) total, sum(value ->> 'n') n from order, json_each(lines)"
    assert repr(node.sql(query)) == repr([{"total": D("0.5000"), "n": 4}])


def test_a_recursive_query_keeps_decimals_exact(node: crdtsync.Node) -> None:
    query = "with n(i, x) as (select 0, 1 union all select i + 1, x * ? from n where i < 30) select max(x) from n"
    with localcontext(prec=100):
        assert column(node.sql(query, [D("1.1")])) == [D("1.1") ** 30]


def test_a_calculation_that_cannot_be_exact_is_refused(node: crdtsync.Node) -> None:
    with pytest.raises(QueryError, match="more than 1000 digits"):
        node.sql("select ? + 1", [D("1E+999999")])


def random_decimal(rng: random.Random, digits: int, places: int) -> Decimal:
    return D(f"{rng.randrange(-(10**digits), 10**digits)}E-{rng.randint(0, places)}")


@pytest.mark.parametrize(("digits", "places"), [(3, 2), (9, 6), (15, 4), (17, 2), (19, 0), (30, 18)])
def test_random_decimals_agree_with_python(node: crdtsync.Node, digits: int, places: int) -> None:
    rng = random.Random(digits)
    pool = [random_decimal(rng, rng.randint(1, digits), places) for _ in range(60)]
    pairs: list[tuple[Any, Any]] = [(rng.choice([*pool, 7]), rng.choice(pool)) for _ in range(200)]
    node.update_many({f"t:{number:03}": {"a": a, "b": b} for number, (a, b) in enumerate(pairs)})
    node.index("t", "a")
    first, limit, cent = [a for a, _ in pairs], pool[0], D("0.01")
    with localcontext(prec=200):
        running = [sum(first[max(0, at - 2) : at + 1]) for at in range(len(first))]
        expected = {
            "select a from t order by a": sorted(first),
            "select distinct a from t order by 1 desc": sorted(set(first), reverse=True),
            "select a * b - a from t order by a * b - a": sorted(a * b - a for a, b in pairs),
            "select sum(a * b + 0.1) from t": [sum(a * b + D("0.1") for a, b in pairs)],
            "select sum(distinct a) from t": [sum(set(first))],
            "select min(a) + max(b) from t": [min(first) + max(b for _, b in pairs)],
            "select count(*) from t where a < b": [sum(a < b for a, b in pairs)],
            "select count(*) from t where a + b - b = a": [len(pairs)],
            f"select count(*) from t where a >= {limit:f}": [sum(a >= limit for a in first)],
            f"select count(*) from t where a in ({limit:f}, 7)": [sum(a in (limit, 7) for a in first)],
            "select round(b, 2) from t order by _key": [b.quantize(cent, ROUND_HALF_UP) for _, b in pairs],
            "select sum(a) over (order by _key rows 2 preceding) from t": running,
        }
    for query, values in expected.items():
        assert column(node.sql(query)) == values, query
    assert column(node.sql("select count(*) from t where a < ?", [limit])) == [sum(a < limit for a in first)]


def test_sort_keys_sort_like_their_numbers() -> None:
    rng = random.Random(3)
    numbers = sorted([*(random_decimal(rng, rng.randint(1, 25), 25) for _ in range(500)), D(0), D("Inf"), D("-Inf")])
    keys = [decimals.sort_key(number) for number in numbers]
    assert keys == sorted(keys)
    assert [decimals.from_cell(key) for key in keys] == numbers


def test_results_convert_to_arrow(shop: crdtsync.Node) -> None:
    arrow = pytest.importorskip("pyarrow")
    shop.map("product:C").update({"stock": "many"})
    table = shop.sql("select name, price, stock from product order by _key").to_arrow()
    assert table.schema.field("price").type == arrow.decimal128(4, 2)
    assert table["price"].to_pylist() == [D("29.90"), D("4.50"), D("12.10"), None]
    assert table["stock"].to_pylist() == ["4", "40", "0", '"many"']
    assert shop.sql("select name from product where 0").to_arrow().column_names == ["name"]


def test_results_convert_to_pandas(shop: crdtsync.Node) -> None:
    pytest.importorskip("pandas")
    shop.update_many({"product:C": {"stock": 2**62 + 1}, "product:D": {"name": "Hoe"}})
    frame = shop.sql("select price, stock from product order by _key").to_pandas()
    assert (frame["price"][0], frame["stock"][3]) == (D("29.90"), 2**62 + 1)
    assert list(shop.sql("select name from product where 0").to_pandas().columns) == ["name"]
