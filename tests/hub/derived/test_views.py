"""A view, step by step and without a hub."""

import random
from contextlib import closing

import pytest

import crdtsync
from crdtsync.query.views.definition import Definition
from crdtsync.query.views.view import View
from tests.hub.derived.queries import QUERIES, TABLES, from_scratch, random_change
from tests.lengths import long_share


def view_of(name):
    key, sql = QUERIES[name]
    return View(Definition(sql, key))


def take_step(view, result):
    if (step := view.step()) is not None:
        assert not step.problems
        for key, row in step.rows.items():
            result.pop(key, None) if row is None else result.update({key: row})
    return step


def finish(view, result):
    """Returns the keys that were computed."""
    return [key for step in iter(lambda: take_step(view, result), None) for key in step.rows]


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, *long_share(range(1, 30))])
def test_each_result_is_that_of_the_query_under_random_changes_and_restarts(seed, monkeypatch):
    monkeypatch.setattr("crdtsync.query.views.view.PARTITIONS_AT_ONCE", 2)
    chance, names = random.Random(seed), [name for name in QUERIES if name != "low"]
    views, results = {name: view_of(name) for name in names}, {name: {} for name in names}
    records, compared = {table: {} for table in TABLES}, set()
    with crdtsync.open(None) as node:
        for _ in range(100):
            changes = {table: {} for table in TABLES}
            for table, key, values in (random_change(chance) for _ in range(chance.randint(1, 4))):
                changes[table][key] = records[table][key] = values
                node.lwwregister(f"{table}:{key}").set(values) if values else node.delete(f"{table}:{key}")
            for name in names:
                restarts = chance.random() < 0.03
                if restarts:
                    views[name].close()
                    views[name] = view_of(name)
                    views[name].adopt(results[name])
                for table in views[name].definition.columns:
                    views[name].apply(table, (records if restarts else changes)[table])
                take_step(views[name], results[name])
                if chance.random() < 0.5:
                    finish(views[name], results[name])
                    assert results[name] == from_scratch(node, *QUERIES[name]), name
                    compared |= {name} if results[name] else set()
    assert compared == set(names)
    for view in views.values():
        view.close()


@pytest.fixture
def pages(monkeypatch):
    """A view with 1,000 products, of which all but two are in one category, and its result."""
    monkeypatch.setattr("crdtsync.query.views.view.PARTITIONS_AT_ONCE", 200)
    with closing(view_of("page")) as view:
        result = {}
        view.apply("category", {"1": {"name": "Tea"}, "2": {"name": "Cups"}})
        view.apply("product", {f"P{n}": {"name": "p", "category": 1 if n > 1 else 2} for n in range(1000)})
        view.apply("stock", {"s": {"sku": "P0", "quantity": 4}})
        assert len(finish(view, result)) == 1000
        yield view, result


def test_only_the_affected_keys_are_computed(pages):
    view, result = pages
    view.apply("stock", {"s": {"sku": "P0", "quantity": 4, "note": "unused"}})
    assert finish(view, result) == []
    view.apply("stock", {"s": {"sku": "P5", "quantity": 4}})
    assert sorted(finish(view, result)) == ["P0", "P5"]
    assert (result["P0"]["stock"], result["P5"]["stock"]) == (None, 4)
    view.apply("stock", {"s": None})
    assert finish(view, result) == ["P5"] and result["P5"]["stock"] is None
    view.apply("category", {"2": {"name": "Mugs"}})
    assert sorted(finish(view, result)) == ["P0", "P1"]


def test_a_wide_change_goes_in_steps_and_a_small_one_overtakes_it(pages):
    view, result = pages
    view.apply("category", {"1": {"name": "Teas"}})
    assert len(take_step(view, result).rows) == 200
    view.apply("stock", {"t": {"sku": "P1", "quantity": 1}})
    assert "P1" in take_step(view, result).rows and view.has_due()
    finish(view, result)
    assert sum(row["category"] == "Teas" for row in result.values()) == 998


@pytest.mark.parametrize("name", [name for name in QUERIES if name != "crossed"])
def test_no_statement_reads_a_whole_table(name):
    chance = random.Random(1)
    with closing(view_of(name)) as view:
        for table, key, values in (random_change(chance) for _ in range(100)):
            if table in view.definition.columns:
                view.apply(table, {key: values})
        for statement in (
            view.definition.last.rows,
            view.definition.last.placement,
            *view.definition.last.reach.values(),
        ):
            plan, parameters = view._workspace.bound(statement, [])
            steps = view._workspace.connection.execute(f"explain query plan {plan.sql}", parameters).fetchall()
            scanned = {plan.names.get(detail.split()[1]) for *_, detail in steps if detail.startswith("SCAN")}
            assert scanned <= {"json_each", "subquery", None}, steps
