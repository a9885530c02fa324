"""The compiler keeps the meaning of SQLite's `select`, and its errors point at the place."""

from __future__ import annotations

import json
import random
import sqlite3
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import QueryError, QueryTooLarge
from tests.query.conftest import column

Pair = tuple[crdtsync.Node, sqlite3.Connection]
FIELDS = {"item": ("dept", "n", "name", "w"), "part": ("dept", "item", "qty"), "order": ("total",)}
TYPES = {"_key": "text", "item": "text", "n": "integer", "qty": "integer"}

SAME_AS_SQLITE = [
    "select * from item",
    "SELECT Name, N FROM item WHERE n > 3 AND NOT dept = 'a' OR w IS NULL;",
    "select distinct dept from item -- a comment",
    "select n + 2 * 3 - -n % 4, n / 2, n << 1 | 1, ~n, n || name, - - n, +n, not n = 3 from item",
    "select 1 = 1 = 1, 2 < 3 = 1, 1 + 2 || 3, 7 between 1 and 9 and 0, 0x1F, 1e2, .5, x'00ff', 'it''s'",
    "select name from item where name like 'n1%' or name glob '*[23]' or name not like '%!_%' escape '!'",
    "select n from item where n not between 2 and 5 and n not in (7, 8) and w notnull and n not in ()",
    "select n isnull, n not null, n is not distinct from 3, n is distinct from 3, n is not 3, w is true from item",
    "select case when n > 5 then 'big' when n > 2 then 'mid' end, case dept when 'a' then 1 else 2 end from item",
    "select dept, count(*), count(distinct n), sum(n), avg(n), min(w), max(name), total(n) from item group by 1",
    "select dept d, count(*) filter (where n > 4) c from item group by d having c > 0 order by c desc, d",
    "select name, max(n * 100 + cast(_key as integer)) from item group by dept",
    "select n * 2 as twice from item where twice > 6 order by twice + 1 desc nulls last, _key limit 5 offset 2",
    "select n as w, w as n from item order by n, w, _key limit 2, 3",
    "select 5 as five, name from item order by five, _key limit 3",
    "select 1 as one, count(*) from item group by one",
    "select name from item order by name collate nocase desc, _key limit 7",
    "select i.name, p.qty from item i join part p on p.item = i._key",
    "select i.*, p.qty from item as i left outer join part as p on p.item = i._key and p.qty > 2",
    "select * from item join part using (dept)",
    "select * from (select dept, n from item) natural join (select dept, qty from part)",
    "select dept, n, qty from item full join part using (dept)",
    'select count(*) from item, part cross join "order"',
    "select name, (select sum(qty) from part where part.item = item._key) from item",
    "select name from item i where exists (select 1 from part where item = i._key and qty > n)",
    "select name from item where _key not in (select item from part) and (dept, n) in (select dept, qty from part)",
    "select _key from item where (n, _key) > (4, '2')",
    "select n from item union select qty from part except select 3 order by n desc",
    "select dept from item intersect select dept from part union all values ('z')",
    "with big(k) as (select _key from item where n > 4), two as (select * from big) select * from two, big",
    "with n(x) as (select 1 union all select x + 1 from n where x < 5) select group_concat(x) from n",
    "select name, rank() over (partition by dept order by n desc), lag(n, 1, -1) over (order by _key) from item",
    "select sum(n) over (w rows between 1 preceding and current row) from item window w as (order by _key)",
    "select count(*) over (order by n range between 1 preceding and 1 following exclude ties) from item",
    "select cast(w as int), cast(n as text), round(w, 1), abs(-n), coalesce(w, n, 0), iif(n, 1, 2) from item",
    "select upper(name), substr(name, 2), instr(name, dept), replace(name, 'n', dept), trim(name, 'n') from item",
    "select date('2026-01-31', '+1 day'), strftime('%Y', '2026-01-31'), printf('%5.2f', 2.5)",
    "select key, value from json_each('[3, 4]') where value > 3",
    "select column2 from (values (1, 'a'), (2, 'b')) where column1 = 2",
    "select 0 a, 0 b union all select 1, 5 union all select 2, 3 order by b limit 2",
    "select dept, count(*) from item group by 1 union select 'all', 20 order by count(*) desc, 1 limit 2",
    "select i.n m from item i union select qty from part order by qty desc limit 2",
    "select i.n m from item i union select qty from part order by i.n desc limit 2",
    "select count(*) from (item i join part p on p.item = i._key) left join item j on j.n = p.qty",
    "select [name], 1 as ชื่อ, 2 as a$b from [item] where [item].[n] = 3",
    "select count(case random() & 1 when 0 then 0 when 1 then 1 end) from item, part",
    "select count(*) from item, part where random() & 7 between 5 and 2",
    'select key, atom, parent is null from json_tree(\'{"a": {"b": 1}}\')',
    "select like('n%', name), glob('N*', name), asinh(n), length(randomblob(4)) from item",
    # `item` in `part` holds digits as text.
    "select count(*) filter (where item > 2), count(*) filter (where item between 1 and 3.5) from part",
    "select count(*) from part p, item i where p.item > i.n",
    "select count(*) from item where (n, _key) > ('4', 2)",
    "select count(*) from item where (dept, _key) in (select dept, qty from part)",
    # `refund` has no records.
    "with r as (select * from refund where total > 0) select count(name), sum(total) from r",
    "select sum(total) total from refund where total > 0 having sum(total) is null order by sum(total)",
    "select name, (select sum(r.total * i.n) from refund r) from item i",
    "select name, (select max(name) from refund) from item",
    "select coalesce(total, 0) total from item left join refund on 1 where total is null",
]
SAME_JSON_AS_SQLITE = [
    'select json_group_array(value) from json_each(\'[{"a": 1}, [2], "[3]", 1.5, null]\')',
    "select json_array(json_extract('{\"a\": {\"b\": 1}}', '$.a'), json_extract('[\"[1]\"]', '$[0]'))",
    "select json_group_array(distinct dept) from (select dept from item order by dept)",
    "select json_group_array(n) filter (where n > 99) from item",
    "select json_group_array(json_array(name, w)) over (order by _key rows 1 preceding) from item order by _key",
    "select json_array(json_group_object(_key, name), json_group_object(name, 1) filter (where 0)) from item",
]


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    """A node, and a plain SQLite database with the same rows."""
    rng, plain = random.Random(7), sqlite3.connect(":memory:")
    choices: dict[str, list[Any]] = {
        "dept": ["a", "b", "c", None],
        "n": [*range(9), None],
        "name": ["n1", "N2", "n_3", "n13", "ü"],
        "w": [0.25, 1.5, 2.75, None],
        "item": [str(number) for number in range(12)],
        "qty": [*range(6)],
        "total": [1, 2],
    }
    with crdtsync.open(None) as node:
        for table, fields in FIELDS.items():
            columns = ", ".join(f"{name} {TYPES.get(name, '')}" for name in ("_key", *fields))
            plain.execute(f'create table "{table}" ({columns})')
            for key in map(str, range(20)):
                record = {name: rng.choice(choices[name]) for name in fields}
                node.map(f"{table}:{key}").update(record)
                plain.execute(f'insert into "{table}" values (?{", ?" * len(fields)})', [key, *record.values()])
        plain.execute("create table refund (name, total)")
        yield node, plain
    plain.close()


def numbers(row: Any) -> tuple[Any, ...]:
    return tuple(int(value) if isinstance(value, bool) else value for value in row)


@pytest.mark.parametrize("query", SAME_AS_SQLITE)
def test_a_query_returns_what_sqlite_returns(pair: Pair, query: str) -> None:
    node, plain = pair
    found, expected = [numbers(row.values()) for row in node.sql(query)], plain.execute(query).fetchall()
    assert expected
    if "limit" not in query and not query.endswith(("desc", ", d")):
        found, expected = sorted(found, key=repr), sorted(expected, key=repr)
    assert found == expected


@pytest.mark.parametrize("query", SAME_JSON_AS_SQLITE)
def test_a_query_builds_the_json_that_sqlite_builds(pair: Pair, query: str) -> None:
    node, plain = pair
    assert column(node.sql(query)) == [json.loads(text) for (text,) in plain.execute(query)]


@pytest.mark.long
def test_a_mangled_query_gets_a_result_or_a_query_error(pair: Pair) -> None:
    node, rng, refused = pair[0], random.Random(1), 0
    words = [word for query in SAME_AS_SQLITE for word in query.replace("(", " ( ").replace(")", " ) ").split()]
    for _ in range(1500):
        parts = rng.choice([each for each in SAME_AS_SQLITE if "x + 1" not in each]).split()
        at = rng.randrange(len(parts))
        parts[at : at + rng.randrange(3)] = rng.sample(words, rng.randrange(3))
        try:
            node.sql(" ".join(parts))
        except QueryError as error:
            assert error.place is not None
            refused += 1
        except QueryTooLarge:
            pass
    assert 500 < refused < 1500


@pytest.mark.parametrize(
    ("query", "place", "says"),
    [
        ("select nmae from product", (1, 8), "No record of product has the field 'nmae'. Nothing was changed. Did you"),
        ("select name\nfrom product\nwhere price >", (3, 14), "at the end: Expected a value"),
        ("select name from product p where product.stock", (1, 42), "has no table 'product'"),
        ("select name from product a, product b", (1, 8), "Several columns are called 'name'"),
        ("select 1,\n  lenght(name) from product", (2, 3), "Did you mean length()?"),
        ("select 1, substr(name) from product", (1, 11), "Wrong number of arguments"),
        ("select name from product where sum(stock) > 1", (1, 32), "Misuse of aggregate"),
        ("select 'open", (1, 8), "not closed"),
        ("select name, from product", (1, 14), "Expected a value"),
        ("select name from product order by 2", (1, 35), "columns 1 to 1"),
        ("select 1 union select 1, 2", (1, 16), "different numbers of columns"),
        ("select * from product where name = ?", (1, 36), "has no value"),
        ("select * from product where name = Mug", (1, 36), "Text goes in single quotes"),
        ("select 1; select 2", (1, 11), "second statement"),
        ('select * from product where name = "Mug"', (1, 36), "Text goes in single quotes"),
        ("select count(*) n from product where n > 1", (1, 38), "in `having`"),
        ("select 1 from product where json_group_array(1)", (1, 29), "json_group_array()"),
        ("with a as (select * from b), b as (select 1) select * from a", (1, 26), "defined further down"),
        ("select * from product union select * from invoice", (1, 29), "Name the columns"),
        ("select 1 from product a left join (product b join product c)", (1, 35), "only at the start"),
        ("select 1, now()", (1, 11), "datetime('now')"),
        ("select left(name, 2) from product", (1, 8), "substr("),
        ("select name[1] from product", (1, 12), "This is not SQL"),
        ("", (1, 1), "Expected `select`"),
        ("select " + "(" * 5000 + "1" + ")" * 5000, (1, 1), "nested too deeply"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_an_error_points_at_its_place(shop: crdtsync.Node, query: str, place: tuple[int, int], says: str) -> None:
    with pytest.raises(QueryError) as caught:
        shop.sql(query)
    assert caught.value.place == place
    assert says in str(caught.value)


def test_a_query_that_doubles_at_every_level_is_refused(node: crdtsync.Node) -> None:
    with pytest.raises(QueryError, match="too complex"):
        node.sql("select " + "cast(_key = " * 40 + "1" + " as integer)" * 40 + " from product")


def test_parameters_are_bound_and_never_read_as_sql(shop: crdtsync.Node) -> None:
    assert shop.sql("select _key from product where name = ?", ["x' or '1' = '1"]) == []
    assert shop.sql("select ?2 a, ?1 b, ?2 c", ["one", "two"]) == [{"a": "two", "b": "one", "c": "two"}]
    assert column(shop.sql("select name from product where stock > :n and :n > 0", {"n": 5})) == ["Mug"]
    chosen = "select name from product where _key in (select value from json_each(?)) order by 1"
    assert column(shop.sql(chosen, [["B-1", "A-2"]])) == ["Mug", "Rake"]


@pytest.mark.parametrize(
    "given",
    ["abc", None, [1, 2], [], {"a": 1}, [object()], [float("nan")], ["\ud800"]],
    ids=lambda given: type(given).__name__,
)
def test_parameters_that_do_not_fit_are_refused(node: crdtsync.Node, given: Any) -> None:
    with pytest.raises(QueryError):
        node.sql("select ?", given)


def test_an_id_that_is_a_number_joins_with_a_key_through_either_index(node: crdtsync.Node) -> None:
    node.update_many({"artist:1": {"name": "AC/DC"}, "artist:01": {"name": "another"}, "artist:x": {"name": "none"}})
    node.update_many({"album:7": {"artist": 1}, "album:8": {"artist": 0}})
    node.index("album", "artist")
    forwards = "select name from album left join artist on artist._key = album.artist order by 1"
    backwards = "select album._key from artist left join album on artist._key = album.artist order by 1"
    assert (column(node.sql(forwards)), column(node.sql(backwards))) == ([None, "AC/DC"], [None, None, "7"])
    assert "SEARCH artist USING INDEX (_key)" in str(node.sql(f"explain {forwards}"))
    assert "SEARCH album USING INDEX (artist)" in str(node.sql(f"explain {backwards}"))
    for test in ("_key in (select artist from album)", "_key in (1, 'y')", "_key = 1"):
        assert column(node.sql(f"select name from artist where {test}")) == ["AC/DC"]
    assert column(node.sql("select _key from album where artist in (select _key from artist)")) == ["7"]


def test_an_id_that_is_a_decimal_joins_with_a_key_through_either_index(node: crdtsync.Node) -> None:
    node.update_many({"artist:10": {"name": "AC/DC"}, "album:7": {"artist": Decimal(10)}})
    node.index("album", "artist")
    for first, second, index in (("album", "artist", "_key"), ("artist", "album", "artist")):
        query = f"select name from {first} cross join {second} on artist._key = album.artist"
        assert column(node.sql(query)) == ["AC/DC"]
        assert (
            column(node.sql(f"explain {query}"))[1].replace("COVERING ", "") == f"SEARCH {second} USING INDEX ({index})"
        )


def test_a_list_in_place_of_one_item_of_in_is_an_error(shop: crdtsync.Node) -> None:
    with pytest.raises(QueryError, match="json_each"):
        shop.sql("select name from product where _key in (?)", [["A-1", "A-2"]])


def test_text_that_is_compared_with_a_column_of_numbers_is_read_as_one(shop: crdtsync.Node) -> None:
    assert column(shop.sql("select name from product where stock < ? order by 1", ["5"])) == ["Kettle", "Rake"]
    assert column(shop.sql("select name from product where price in ('4.5', 'x')")) == ["Mug"]
    assert column(shop.sql("select name from product where price < '4.50000000000000000001'")) == ["Mug"]


def test_names_of_tables_and_fields(node: crdtsync.Node) -> None:
    node.update_many({"order:1": {"Total": 1, "total": 2, 'a"b': 3, "": 4, "_key": 5}, "Order:1": {"total": 6}})
    node.bucket("eu").update_many({"shop:order:7": {"total": 8}})
    assert node.sql("select * from order") == [{"_key": "1", "": 4, "Total": 1, 'a"b': 3, "total": 2}]
    assert node.sql('select Total, total, "a""b", "" from order') == [{"Total": 1, "total": 2, 'a"b': 3, "": 4}]
    assert node.sql('select o.total, e.total from Order o, eu."shop:order" e') == [{"total": 6, "total_2": 8}]
    assert column(node.bucket("eu").sql("select _key from shop")) == ["order:7"]


def test_a_field_that_no_record_has_is_null_in_quotes_or_in_an_empty_table(shop: crdtsync.Node) -> None:
    assert column(shop.sql('select count(*) from product where "deleted_at" is null')) == [3]
    assert column(shop.sql('select count("deleted_at") from (select * from product)')) == [0]
    assert column(shop.sql('select (select sum(b."rate" * a.stock) from product b) from product a')) == [None] * 3
    rows = shop.sql("select name, sum(total) from invoice group by name")
    assert (rows, rows.columns) == ([], ("name", "sum(total)"))
