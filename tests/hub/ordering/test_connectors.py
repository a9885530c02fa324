"""`Connector.transaction` and `Result.curable` of the databases."""

from contextlib import closing

import pytest

from crdtsync.hub import Write, config
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import TransactionRefused


def put(id, **data):
    return Write(str(id), {"id": str(id)}, data, data)


def delete(id):
    return Write(str(id), {"id": str(id)}, {}, {}, deleted=True)


@pytest.fixture(params=["postgres", "sqlite"])
def target(request, database):
    return database(request.param)


@pytest.fixture
def connector(target, tmp_path):
    target.run("""
        CREATE TABLE orders (id integer PRIMARY KEY, number text UNIQUE CHECK (number != ''));
        CREATE TABLE lines (id integer PRIMARY KEY, parent integer REFERENCES orders ON DELETE RESTRICT,
            later integer REFERENCES orders DEFERRABLE INITIALLY DEFERRED)""")
    text = f"""
        entities = {{ order = {{}}, line = {{}} }}
        systems.copy = {target.settings}
        flows = [
            {{ system = "copy", entity = "order", direction = "out", resource = "orders" }},
            {{ system = "copy", entity = "line", direction = "out", resource = "lines" }},
        ]"""
    with closing(new_connector(config.parse(text, tmp_path / "hub.toml"), "copy")) as connector:
        yield connector


def outcomes(results):
    return ["curable" if result.curable else result.status for result in results]


def test_writes_take_effect_together_and_a_refusal_undoes_no_other(target, connector):
    orders, lines = connector.flows
    with connector.transaction():
        results = connector.write(orders, [put(1, number="A"), put(2, number="A"), put(3, number=""), put(4)])
        assert outcomes(results) == ["ok", "curable", "rejected", "ok"]
        results = connector.write(lines, [put(1, parent=1), put(2, parent=2), put(3, later=5)])
        assert outcomes(results) == ["ok", "curable", "ok"]
        assert outcomes(connector.write(orders, [delete(1), put(6, number="\ud800")])) == ["curable", "rejected"]
        assert outcomes(connector.write(orders, [put(5)])) == ["ok"]
        assert target.rows("SELECT id FROM orders") == []
    assert target.rows("SELECT id FROM orders ORDER BY id") == [(1,), (4,), (5,)]
    assert target.rows("SELECT id FROM lines ORDER BY id") == [(1,), (3,)]


def test_an_exception_undoes_all_writes(target, connector):
    with pytest.raises(KeyError), connector.transaction():
        connector.write(connector.flows[0], [put(1)])
        raise KeyError
    connector.write(connector.flows[0], [put(2)])
    assert target.rows("SELECT id FROM orders") == [(2,)]


def test_a_deferred_constraint_refuses_the_whole_transaction(target, connector):
    orders, lines = connector.flows
    with pytest.raises(TransactionRefused) as refusal, connector.transaction():
        connector.write(orders, [put(1)])
        connector.write(lines, [put(1, later=2)])
    assert refusal.value.curable and target.rows("SELECT id FROM orders") == []
    assert outcomes(connector.write(lines, [put(1, later=2), put(2)])) == ["curable", "ok"]


def test_each_row_that_a_foreign_key_refuses_is_found_in_a_large_batch(target, connector):
    orders, lines = connector.flows
    connector.write(orders, [put(number) for number in range(0, 40, 2)])
    with connector.transaction():
        writes = [put(number, parent=number) for number in range(20)]
        results = connector.write(lines, [*writes, put(20, parent=None), put(21), delete(22)])
        assert outcomes(results) == ["ok", "curable"] * 10 + ["ok"] * 3
    results = connector.write(orders, [*map(delete, range(0, 40, 2)), put(1)])
    assert outcomes(results) == ["curable"] * 10 + ["ok"] * 11
    assert target.rows("SELECT count(*) FROM orders") == [(11,)]
