"""An expression may have a term for each field of a wide table."""

from decimal import Decimal

import pytest

import crdtsync
from tests.query.conftest import column

NAMES = [f"f{number}" for number in range(200)]


@pytest.fixture(scope="module")
def wide():
    with crdtsync.open(None) as node:
        plain = dict.fromkeys(NAMES, "a")
        node.update_many({"text:1": plain, "text:2": plain | {"f177": "oak"}})
        for table, number in {"whole": int, "float": lambda n: n / 7, "money": lambda n: Decimal(n) / 100}.items():
            node.map(f"{table}:1").update({name: number(at) for at, name in enumerate(NAMES)})
        node.map("large:1").update({name: Decimal(10**10 + at) / 4 for at, name in enumerate(NAMES)})
        yield node


@pytest.mark.long
def test_conditions_and_texts(wide):
    anywhere, everywhere = " or ".join(f"{name} like :word" for name in NAMES), " = 'a' and ".join(NAMES)
    assert column(wide.sql(f"select _key from text where {anywhere}", {"word": "%oak%"})) == ["2"]
    assert column(wide.sql(f"select _key from text where {everywhere} = 'a'")) == ["1"]
    assert column(wide.sql(f"select {' || '.join(NAMES)} from text where _key = '2'")) == ["a" * 177 + "oak" + "a" * 22]


@pytest.mark.parametrize("table", ["whole", "float", "money", "large"])
def test_sums(wide, table):
    record, text = wide.get(f"{table}:1"), "f0"
    expected = record["f0"]
    for at, name in enumerate(NAMES[1:]):
        text += f" + {name}" if at % 3 else f" - {name}"
        expected += record[name] if at % 3 else -record[name]
    assert column(wide.sql(f"select {text} as total from {table} where total is not null")) == [expected]
