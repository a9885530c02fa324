"""A table that came from a database answers SQL as that database does."""

import gzip
import re
import time
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from types import SimpleNamespace
from uuid import UUID

import pytest

from crdtsync.errors import QueryError
from crdtsync.query.descriptions import DESCRIPTIONS, NAMES
from tests.hub.helpers import until
from tests.hub.servers import sample

SHOP = """
    CREATE TABLE product (product_id integer PRIMARY KEY, name varchar(20), price decimal(8, 2));
    CREATE TABLE tag (tag_id integer PRIMARY KEY, label varchar(20));
    CREATE TABLE product_tag (product_id integer, tag_id integer, PRIMARY KEY (product_id, tag_id));
    CREATE TABLE "Stock Level" (quantity int, place varchar(20), product_id int, PRIMARY KEY (product_id, place));
    CREATE TABLE rate (day date, percent decimal(5, 2), note varchar(20), PRIMARY KEY (day, percent));
    CREATE TABLE code (code varchar(9) PRIMARY KEY, note varchar(20));
    CREATE TABLE visit (page varchar(20), seconds integer);
    CREATE TABLE unused (id integer PRIMARY KEY, note varchar(20));
    INSERT INTO product VALUES (2, 'Lamp', 3.60), (10, 'Desk', 120.00), (-1, NULL, NULL);
    INSERT INTO tag VALUES (1, 'sale'), (2, 'new');
    INSERT INTO product_tag VALUES (2, 1), (2, 2), (10, 1);
    INSERT INTO "Stock Level" VALUES (3, 'north/50%', 2), (4, '', 2), (1, '007', 10);
    INSERT INTO rate VALUES ('2026-01-31', 7.70, 'low'), ('2026-01-31', 19, NULL), ('2025-12-01', 2.55, NULL);
    INSERT INTO code VALUES ('007', NULL), ('10', 'ten'), ('9', 'nine'), ('', 'none');
    INSERT INTO visit VALUES ('home', 5), ('home', 5), ('home', 5), ('cart', 1)"""
OF_SHOP = [
    "select product_id, name, price from product order by product_id",
    "select max(product_id), sum(product_id), count(name) from product where product_id < 9",
    'select sum(quantity) from product p join "Stock Level" s on s.product_id = p.product_id where price < 9',
    'select place, quantity from "Stock Level" order by quantity',
    "select name, label from product natural join product_tag natural join tag order by 1, 2",
    "select product_id, count(tag_id) from product left join product_tag using (product_id) group by 1 order by 1",
    "select count(*) from product natural join tag",
    "select count(*) from product where product_id not in (select product_id from product_tag where tag_id = 2)",
    "select day, percent, percent * 2 from rate where day > '2026-01-01' and percent < 10",
    "select sum(percent) from rate",
    "select code from code where code < '9' order by code",
    "select page, count(*), sum(seconds) from visit group by page order by page",
    "select count(*), max(id) from unused",
]
# The names are those of Chinook for PostgreSQL. Its other editions have the same without the underscores.
OF_CHINOOK = """
    select count(*) from playlist_track
    SELECT COUNT(*), MIN(INVOICE_ID), MAX(INVOICE_ID) FROM INVOICE
    select artist_id, name from artist where artist_id between 8 and 12 order by artist_id
    select track_id from track order by track_id desc limit 5 offset 3
    select title from album where album_id = 42
    select name from genre where genre_id in (1, 10, 25) order by genre_id
    select sum(total), round(avg(total), 2), min(total), max(total) from invoice
    select sum(unit_price * quantity) from invoice_line
    select billing_country, sum(total) from invoice group by billing_country order by 2 desc, min(invoice_id) limit 8
    select ar.name, count(*) from artist ar join album al on al.artist_id = ar.artist_id group by ar.artist_id, ar.name order by 2 desc, ar.artist_id limit 9
    select artist_id from artist left join album using (artist_id) where album_id is null order by 1
    select count(*) from album natural join artist
    select count(*) from track natural join genre
    select count(*), sum(total) from invoice natural join customer
    select count(*) from invoice_line natural join track
    select playlist_id, count(track_id) from playlist left join playlist_track using (playlist_id) group by playlist_id order by 1
    select t.name from playlist_track pt join track t on t.track_id = pt.track_id where pt.playlist_id = 17 order by t.track_id
    select count(distinct track_id) from playlist_track
    select track_id from playlist_track group by track_id having count(*) > 4 order by 1
    select e.last_name, m.last_name from employee e left join employee m on m.employee_id = e.reports_to order by e.employee_id
    with recursive chain(id, depth) as (select employee_id, 0 from employee where reports_to is null union all select employee_id, depth + 1 from employee join chain on reports_to = id) select id, depth from chain order by id
    select employee_id, sum(total) from employee join customer on support_rep_id = employee_id join invoice using (customer_id) group by employee_id order by 1
    select g.name, sum(l.unit_price * l.quantity) from invoice_line l, track t, genre g where l.track_id = t.track_id and t.genre_id = g.genre_id group by g.genre_id, g.name order by g.genre_id
    select count(*) from track where track_id not in (select track_id from invoice_line)
    select count(*) from artist a where not exists (select 1 from album where artist_id = a.artist_id)
    select customer_id, (select max(total) from invoice where customer_id = c.customer_id) from customer c order by 1
    select invoice_id, total from invoice where total > (select avg(total) * 3 from invoice) order by 1
    select invoice_id, sum(total) over (partition by customer_id order by invoice_id) from invoice where customer_id < 4 order by 1
    select track_id, rank() over (order by milliseconds desc) from track where album_id = 1 order by 1
    select invoice_id, invoice_date from invoice where invoice_date >= '2025-12-01' order by invoice_id
    select count(*) from track where composer is null and unit_price = 0.99
    select case when milliseconds > 300000 then 'long' else 'short' end, count(*) from track group by 1 order by 1
    select album_id % 7, count(*) from album group by 1 order by 1
    select genre_id from genre union select media_type_id + 100 from media_type order by 1
    select track_id from playlist_track where playlist_id = 16 intersect select track_id from invoice_line order by 1
    select count(*) from invoice i join (select invoice_id, sum(unit_price * quantity) as amount from invoice_line group by invoice_id) l on l.invoice_id = i.invoice_id where abs(amount - total) < 0.001
    select upper(substr(last_name, 1, 1)), length(email), coalesce(company, '-') from customer where customer_id > 50 order by customer_id
    select count(*) from genre cross join media_type
    select count(*) from playlist_track where (playlist_id, track_id) in (select 1, track_id from track where genre_id = 2)
    select count(*) from track where track_id = '100'
"""  # noqa: E501


@pytest.fixture(autouse=True)
def pausing_queries(monkeypatch):
    """The threads of queries sleep, also when the hub is on the virtual clock."""
    for module in ("engine", "readers"):
        monkeypatch.setattr(f"crdtsync.query.{module}.time", SimpleNamespace(**vars(time)))


def comparable(rows):
    """SQLite has floats for decimals, and text for dates."""

    def plain(value):
        if isinstance(value, float | Decimal):
            return round(float(value), 6)
        return str(value) if isinstance(value, date) else value

    return [tuple(map(plain, row)) for row in rows]


def answer(running, query):
    return [tuple(row.values()) for row in running.node.sql(query)]


def becomes(running, query, rows):
    with suppress(AssertionError):  # the last line says more
        until(lambda: answer(running, query) == rows)
    assert answer(running, query) == rows


def open_shop(database, connect, kind="sqlite", options=()):
    source = database(kind, "main")
    source.run(*SHOP.split(";"))
    running = connect(source, database("sqlite"), options=options)
    for table in ("product", "tag", "product_tag", '"Stock Level"', "rate", "code", "visit"):
        becomes(running, f"select count(*) from {table}", source.run(f"select count(*) from {table}"))
    return source, running


@pytest.mark.parametrize(
    "kind", ["sqlite", *(pytest.param(each, marks=pytest.mark.long) for each in ("postgres", "mariadb"))]
)
def test_answers_are_those_of_the_database(database, connect, kind):
    source, running = open_shop(database, connect, kind)
    for query in OF_SHOP:
        assert comparable(answer(running, query)) == comparable(source.run(query)), query
        assert running.node.sql(query).warnings == ()
    for table in (
        "PRODUCT",
        "public.product" if kind == "postgres" else "main.product" if kind == "sqlite" else "Product",
    ):
        assert repr(answer(running, f"select price from {table} where product_id = 2")) == "[(Decimal('3.60'),)]"
    assert running.node.sql('select * from "stock level"').columns == ("quantity", "place", "product_id", "_key")
    assert running.node.sql("select * from unused").columns == ("id", "note", "_key")
    assert "INDEX (product_id)" in str(answer(running, "explain select name from product where product_id = 2"))
    assert ("unused",) in answer(running, "show tables")
    assert answer(running, "describe Product") == [
        ("product_id", "integer", 0, True, False),
        ("name", "text", 0, False, False),
        ("price", "decimal", 2, False, False),
    ]


@pytest.mark.long
@pytest.mark.parametrize("options", [[], ["--two-way"]], ids=["one way", "two ways"])
def test_a_link_table_follows_its_changes(database, connect, options):
    source, running = open_shop(database, connect, options=options)
    links = "select product_id, tag_id from product_tag order by 1, 2"
    with running.node.live(links) as live:
        assert len(live.next(0)) == 3
        source.run(
            "DELETE FROM product_tag WHERE tag_id = 2", "UPDATE product_tag SET tag_id = 2 WHERE product_id = 10"
        )
        becomes(running, links, [(2, 1), (10, 2)])
        assert len(live.next(0)) == 2
    source.run("ALTER TABLE product_tag ADD COLUMN weight integer", "INSERT INTO product_tag VALUES (2, 3, 5)")
    becomes(running, 'select tag_id, "weight" from product_tag where product_id = 2 order by 1', [(1, None), (3, 5)])


@pytest.mark.long
def test_queries_from_before_the_columns_keep_their_answers(database, connect, hub):
    _, running = open_shop(database, connect)
    running.stop()
    for key in [NAMES, *running.node.keys(DESCRIPTIONS)]:  # as an earlier release has left the state
        running.node.lwwregister(key).clear()
    with pytest.raises(QueryError):
        running.node.sql("select product_id from product")
    running.node.update_many({"sale:1": {"product_id": 10}, "PRODUCT:1": {"name": "Another table"}})
    queries = [
        "select _key, name from product where _key > 5 or _key = 10 order by _key",
        "select product_id, name from sale join product p on p._key = product_id",
        "select (select name from product where _key = product_id) from sale",
        "select _key, price as product_id from product where product_id > 100",
        "select sum(crdtsync_copies), count(*) from visit",
        "select name from PRODUCT",
        "select * from product union all select _key, 'Gift', 0 from sale order by 1",
        "with p(id, title, cost) as (select * from product) select id, title from p order by 1",
        "select * from code union all select * from rate order by 1",
        "select product_id from sale, product where price > 100",
    ]
    before = [answer(running, query) for query in queries]
    assert all(before)
    running = hub(running.config)
    becomes(running, "select count(*) from product_tag", [(3,)])
    assert answer(running, "select max(product_id) from product") == [(10,)]
    assert [answer(running, query) for query in queries] == before
    assert "without the columns of keys" in running.node.sql(queries[-1]).warnings[0]


@pytest.mark.long
def test_naming_the_key_does_not_give_a_subquery_the_outer_column(database, connect):
    _, running = open_shop(database, connect)
    running.node.update_many({"sale:1": {"product_id": 10}, "sale:2": {"product_id": 2}})
    cheap = "select _key from sale where product_id in (select product_id from product where {})"
    assert answer(running, cheap.format("price < 9")) == answer(running, cheap.format("_key = '2'")) == [("2",)]
    names = "select (select name from product where product_id = s.product_id) from sale s order by _key"
    assert answer(running, names) == [("Desk",), ("Lamp",)]


@pytest.mark.long
def test_keys_of_other_types(database, connect):
    source, number = database("postgres"), UUID(int=7)
    source.run(
        "CREATE SCHEMA sales",
        "CREATE TABLE sales.mark (u uuid, at timestamptz, yes boolean, raw bytea, PRIMARY KEY (u, at, yes, raw))",
        f"INSERT INTO sales.mark VALUES ('{number}', '2026-03-01 12:00:00+02', true, '\\x2f00')",
    )
    running = connect(source, database("sqlite"), options=["--tables", "sales.*"])
    row = (number, datetime.fromisoformat("2026-03-01T10:00:00Z"), True, b"/\0")
    becomes(running, "select u, at, yes, raw from sales.mark where at = '2026-03-01T11:00:00+01:00' and yes", [row])


@pytest.mark.long
@pytest.mark.parametrize("kind", ["sqlite", "postgres"])
def test_chinook(database, connect, kind):
    source, file = database(kind, "main"), sample(f"chinook/{'postgresql' if kind == 'postgres' else kind}.sql.gz")
    script, queries = gzip.decompress(file.read_bytes()).decode("utf-8-sig"), OF_CHINOOK.strip().splitlines()
    tables = "album artist customer employee genre invoice invoice_line media_type playlist playlist_track track"
    counts = [f"select count(*) from {table}" for table in tables.split()]
    if kind == "postgres":
        source.run(script.partition("\\c chinook_serial;")[2])
    else:
        with source.cursor() as cursor:
            cursor.executescript(script)
        counts, queries = ([re.sub(r"(?<=\w)_", "", query) for query in each] for each in (counts, queries))
    running, rows = connect(source, target := database("sqlite")), list(map(source.run, counts))
    until(lambda: all(target.rows(query) == count for query, count in zip(counts, rows, strict=True)), 240)
    for query in (*counts, *queries):
        assert comparable(answer(running, query)) == comparable(source.run(query)), query
