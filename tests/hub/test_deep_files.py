"""`hub check` for a file, a condition or a query that is nested too deeply."""

import pytest

from crdtsync.hub.kit import expressions
from crdtsync.hub.operations.check import check
from tests.hub.helpers import flow, system

DEEP = 3000
START = system("erp") + "[entities.a]\n"
LINE = START.count("\n") + 1


def query(text):
    return f'[entities.d]\nkey = "id"\nsql = "select _key as id from {text}"'


CASES = {
    "lists": f"key = {'[' * DEEP}{']' * DEEP}",
    "lists that can be parsed": f"key = {'[' * 150}{']' * 150}",
    "inline tables": f"rules = {'{a = ' * DEEP}1{'}' * DEEP}",
    "dotted keys": f"rules{'.a' * DEEP} = 1",
    "a table's header": f"[entities.a.rules{'.a' * DEEP}]",
    "a rule in parentheses": f'rules.a = "{"(" * DEEP}x{")" * DEEP}"',
    "a negated rule": f'rules.a = "{"!" * DEEP}x"',
    "a long rule": f'rules.a = "{" || ".join("x" * DEEP)}"',
    "a literal": f'rules.a = "x == `{"[" * DEEP}{"]" * DEEP}`"',
    "a literal that can be parsed": f'rules.a = "x == `{"[" * 500}{"]" * 500}`"',
    "a schema": 'schema = "deep.json"',
    "a schema that can be parsed": 'schema = "less-deep.json"',
    "where": flow("erp", "in", f'where = "{"(" * DEEP}x{")" * DEEP}"', "a"),
    "when": flow("erp", "out", f'deliver = "changes"\nwhen = "{" && ".join(["new.x"] * DEEP)}"', "a"),
    "map": flow("erp", "in", f'map = {{ x = "{"[" * DEEP}x{"]" * DEEP}" }}', "a"),
    "key": flow("erp", "in", f'key = "{"abs(" * DEEP}x{")" * DEEP}"', "a"),
    "a query's condition": query(f"a where {'(' * DEEP}x{')' * DEEP}"),
    "a query's product": query(f"a where {' * '.join('x' * DEEP)}"),
}


@pytest.mark.parametrize("case", CASES)
def test_it_is_one_short_error_with_its_line(tmp_path, case):
    for name, depth in {"deep.json": DEEP, "less-deep.json": 400}.items():
        (tmp_path / name).write_text('{"not": ' * depth + "{}" + "}" * depth)
    (tmp_path / "hub.toml").write_text(START + CASES[case])
    (found,) = check(tmp_path / "hub.toml", connect=False)
    assert found["level"] == "error" and "nested" in found["message"] and len(found["message"]) < 400
    lines = CASES[case].split("\n")
    assert found["where"].endswith(f"hub.toml:{LINE + lines.index(max(lines, key=len))}")


@pytest.mark.long
def test_a_long_condition_that_passes_can_be_evaluated():
    holds = expressions.predicate(" || ".join(f"x == `{number}`" for number in range(400)))
    assert holds({"x": 399}) and not holds({"x": 400})
