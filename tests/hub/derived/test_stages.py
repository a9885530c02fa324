"""Queries that need several stages, without a hub: their results against SQLite's, and what a change computes."""

import random
import sqlite3
from contextlib import ExitStack, closing
from decimal import Decimal

import pytest

from crdtsync.query.views.definition import Definition
from crdtsync.query.views.names import Schema
from crdtsync.query.views.view import View
from tests.hub.derived import chinook
from tests.hub.derived.test_views import finish
from tests.lengths import long_share

SCHEMA = Schema({}, {"a": "id", "b": "id"})
# Over the tables a and b, which have the columns id, x and y.
QUERIES = {
    "total": """select 'all' as k, count(*) as n, count(x) as xs, sum(x) as s, total(y) as t, avg(x) as m,
                min(y) as least from a""",
    "distinct total": "select 1 as k, count(distinct x) as n, sum(distinct y) filter (where x > 1) as s from a",
    "distinct if many": "select 1 as k, count(distinct x) as n from a having count(*) > 2",
    "joined total": "select 1 as k, sum(a.x * b.y) as s from a left join b on b.x = a.y having count(*) > 5",
    "figures": "select 1 as k, (select max(x) from a) as x, exists (select * from b where x = 3) as has",
    "one row's value": "select id as k, x + (select y from b where id = 2) as x from a",
    "above the mean": "select id as k from a, (select avg(x) as mean from a) where x > mean",
    "grouped join": "select a.id as k, g.n from a left join (select x, count(*) as n from b group by x) g on g.x = a.x",
    "groups of groups": "select n as k, count(*) as m from (select count(*) as n from a group by x, y) group by n",
    "with": """with g(x, n) as (select x, sum(y) from b group by 1)
               select a.id as k, g.n, h.n as m from a join g on g.x = a.x left join g h on h.x = a.y""",
    "not in": "select id as k from a where x not in (select x from b where y = 1)",
    "key not in": "select id as k, id not in (select x from b where y = 2) as absent from a",
    "optional key in": """select a.id as k, b.id in (select x from a where y = 1) as is_in
                          from a left join b on b.id = a.x""",
    "in": "select id as k from a where y in (select x from b group by x having count(*) > 1) and x is not 1",
    "nested in": "select id as k, (select count(*) from b where b.x = a.x and y not in (select id from a)) as n from a",
    "window": """select id as k, sum(y) over (partition by x order by id) as s, rank() over (partition by y, x) as r
                 from a""",
    "window in key": "select x || '' as k, max(y) over (partition by x || '') as m from a where x > 0 group by x",
    "first of each": """select x as k, id from (select x, id, row_number() over w as n from a
                        window w as (partition by x order by y desc, id)) where n = 1 and x is not null""",
    "window of groups": """select b.id as k, rank() over (partition by b.y order by sum(a.y)) as r
                           from a join b on b.id = a.x group by b.id""",
    "window of all": "select id as k, rank() over (partition by true order by x) as r from a",
    "later key": "select b.id as k, count(*) as n from a join b on b.x = a.x group by b.id",
    "key between joins": """select c.id as k, count(d.id) as n, sum(a.y) as y
                            from a, b join a c on c.x = b.y left join b d on d.x = a.y
                            where b.x = a.x group by c.id having sum(a.y) > 0""",
    "optional key": "select b.y as k, count(*) as n from a left join b on b.id = a.x where b.y > 0 group by 1",
    "alias of a sum": "select x as k, sum(y) as y from a where x > 0 group by x having sum(y) > 1",
    "alias of its column": "select id as k, x / 2 as x from a group by id having sum(x) > 2",
    "alias of a subquery's": "select id as k, x / 2 as x from (select id, x from a) group by id having sum(x) > 2",
    "alias in a term": """select n as k, count(*) as m
                          from (select x / 2 as x, count(*) as n from a group by x / 2) group by n""",
    "key of two tables": """select coalesce(a.x + b.y, -1) as k, sum(a.y) as s,
                            sum((select count(*) from b c where c.y = b.x)) as n
                            from a left join b on b.id = a.y group by 1""",
    "distinct rows": "select x as k, count(*) as n from (select distinct x, y from a) where x > 0 group by x",
    "distinct groups": "select distinct count(*) as k from a group by x",
    "equal rows": "select 1 as k, count(*) as n from (select a.x from a join b on b.y = a.y)",
}  # fmt: skip


def records_of(database, table, key):
    cursor = database.execute(f"select * from {table}")
    rows = [dict(zip((each[0] for each in cursor.description), row, strict=True)) for row in cursor]
    decimals = [{name: Decimal(f"{row[name]:.2f}") for name in ("Total", "UnitPrice") if name in row} for row in rows]
    return {"/".join(str(row[name]) for name in key): row | more for row, more in zip(rows, decimals, strict=True)}


class Followed:
    """Views of the tables of an SQLite database."""

    def __init__(self, database, keys, definitions):
        self.database, self.keys, self.definitions = database, keys, definitions
        self.records = {table: records_of(database, table, key) for table, key in keys.items()}
        self.views, self.results = {}, {name: {} for name in definitions}
        for name in definitions:
            self.start(name)

    def start(self, name):
        if name in self.views:
            self.views[name].close()
        view = self.views[name] = View(self.definitions[name])
        view.adopt(self.results[name])
        for table in view.definition.columns:
            view.apply(table, self.records[table])

    def take(self, table):
        before, now = self.records[table], records_of(self.database, table, self.keys[table])
        self.records[table] = now
        changed = {key: now.get(key) for key in before | now if before.get(key) != now.get(key)}
        for view in self.views.values():
            if table in view.definition.columns:
                view.apply(table, changed)

    def compare(self, name):
        view, result = self.views[name], self.results[name]
        before = set(result)
        computed = finish(view, result)
        expected = chinook.answer(self.database, view.definition.key, view.definition.text)
        assert {key: chinook.comparable(row) for key, row in result.items()} == expected, name
        assert len(set(computed)) == len(computed) and set(computed) <= before | set(result), name  # no row flickers
        return bool(expected)

    def close(self):
        for view in self.views.values():
            view.close()
        self.database.close()


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, *long_share(range(1, 5))])
def test_each_result_is_that_of_sqlite_under_random_changes_and_restarts(seed, monkeypatch):
    monkeypatch.setattr("crdtsync.query.views.view.WINDOW_ROWS_AT_ONCE", 3)
    chance, database, with_rows = random.Random(seed), sqlite3.connect(":memory:"), set()
    database.executescript(
        "create table a (id integer primary key, x, y); create table b (id integer primary key, x, y)"
    )
    definitions = {name: Definition(sql, ["k"], SCHEMA) for name, sql in QUERIES.items()}
    with closing(Followed(database, {"a": ["id"], "b": ["id"]}, definitions)) as followed:
        for turn in range(80 if seed else 15):
            with_rows |= {name for name in QUERIES if (turn == 0 or chance.random() < 0.6) and followed.compare(name)}
            if chance.random() < 0.3:
                followed.start(chance.choice(list(QUERIES)))
            for _ in range(chance.randint(1, 3)):
                table, row = chance.choice("ab"), [chance.randrange(8), *chance.choices([None, 1, 1, 2, 2, 3, 4], k=2)]
                database.execute(f"replace into {table} values (?, ?, ?)", row)
                if chance.random() < 0.25:
                    database.execute(f"delete from {table} where id = ? or ?", [row[0], chance.random() < 0.1])
                followed.take(table)
    assert with_rows == set(QUERIES)


@pytest.mark.long
def test_an_analysts_entities_on_chinook():
    chance, database = random.Random(1), sqlite3.connect(":memory:")
    database.executescript(chinook.script())
    keys = {table: [f"{table}Id"] for table in (*chinook.CHANGES, "Playlist")}
    keys["PlaylistTrack"] = ["PlaylistId", "TrackId"]
    schema = Schema({name: name for name in keys}, {name: key[0] for name, key in keys.items() if len(key) == 1})
    definitions = {name: Definition(sql, key, schema) for name, (key, sql) in chinook.ENTITIES.items()}
    with closing(Followed(database, keys, definitions)) as followed:
        assert all(map(followed.compare, definitions))
        for _ in range(30):
            for table in dict.fromkeys(chinook.change_at_random(database, chance) for _ in range(10)):
                followed.take(table)
            for name in definitions:
                followed.compare(name)


@pytest.fixture
def loaded():
    """`loaded(sql, a=..., b=...)` gives a view whose key is k, and its result."""
    with ExitStack() as stack:

        def load(sql, **tables):
            view, result = stack.enter_context(closing(View(Definition(sql, ["k"], SCHEMA)))), {}
            for table in view.definition.columns:
                view.apply(table, tables[table])
            finish(view, result)
            return view, result

        yield load


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [
        *("total", "grouped join", "key not in", "in", "window", "later key"),
        *(name for name in ("distinct total", "not in", "window of groups", "with")),
    ],
)
def test_the_work_for_a_change_does_not_grow_with_the_tables(loaded, name, monkeypatch):
    monkeypatch.setattr("crdtsync.query.views.totals.BUCKETS", {"(fine bucket)": 1 << 16, "(coarse bucket)": 32})

    def instructions(size):
        rows = {str(n): {"id": n, "x": n // 2, "y": n // 2} for n in range(size)}
        view, result = loaded(QUERIES[name], a=rows, b=rows)
        counted = []
        for values in ({"x": 7, "y": 9}, {"x": 8, "y": 2}):  # the first also compiles
            counted.clear()
            view._workspace.connection.set_progress_handler(lambda: counted.append(1), 10)
            for table in view.definition.columns:
                view.apply(table, {"20": {"id": 20, **values}})
            finish(view, result)
        return len(counted)

    assert instructions(1600) < 2.5 * instructions(200)


@pytest.mark.long
def test_a_total_of_floats_does_not_depend_on_earlier_changes(loaded):
    chance, sql = random.Random(2), "select 1 as k, sum(x) as s from a"
    rows = {str(n): {"x": chance.random() * 10 ** chance.randrange(12)} for n in range(300)}
    view, result = loaded(sql, a={})
    for key in chance.sample(list(rows), 30):
        view.apply("a", {key: rows[key]})
        finish(view, result)
    view.apply("a", rows)
    finish(view, result)
    assert result == loaded(sql, a=rows)[1]


def test_decimals_stay_exact_through_the_stages(loaded):
    rows = {str(n): {"x": Decimal("12345678901234567.10")} for n in range(3)}
    _, result = loaded("select 1 as k, sum(x) as s, avg(x) as mean from a", a=rows)
    assert result["1"] == {"k": 1, "s": Decimal("37037036703703701.30"), "mean": Decimal("12345678901234567.10")}


def test_a_failure_in_an_earlier_stage_holds_the_result_until_it_is_corrected(loaded):
    view, result = loaded("select 1 as k, sum(x ->> 0) as s from a", a={"1": {"x": "[1]"}, "2": {"x": "[2]"}})
    view.apply("a", {"1": {"x": "["}, "2": {"x": "[5]"}})
    held = view.step()
    assert not held.rows and "Malformed JSON" in "".join(held.problems.values())
    assert (view.step(), view.step_again(""), view.has_due()) == (None, None, False)
    view.apply("a", {"1": {"x": "[2]"}})
    assert view.has_due() and view.step().partitions == list(held.problems)
    finish(view, result)
    assert result["1"]["s"] == 7


def test_computing_the_earlier_stages_again_repairs_them(loaded, monkeypatch):
    view, result = loaded("select 1 as k, sum(x) as s from a", a={"1": {"x": 1}})
    with monkeypatch.context() as patch:
        patch.setattr("crdtsync.query.views.computation.Computation._mark_linked", lambda *_: None)
        view.apply("a", {"1": {"x": 2}})
    assert finish(view, result) == []
    differing = 0
    for count in view.inner_steps_again():
        differing += count
        finish(view, result)
    assert (differing, result["1"]["s"]) == (1, 2)
