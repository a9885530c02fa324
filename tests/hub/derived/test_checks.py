"""The queries and settings that a hub file is refused for."""

import subprocess
import sys

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import parse
from tests.hub.derived.queries import entity
from tests.hub.helpers import flow, system

START = f'[hub]\npii_key = "{"A" * 43}="\n[entities.a]\n[entities.b.fields]\nemail = {{ pii = true }}\n'
FIRST_LINE = 10  # of the query


@pytest.mark.parametrize(
    ("rest", "reason"),
    [
        (", b.x from a join b on b.x > a.x", "No `=` between two columns links b"),
        ("from a where exists (select 1 from b where b.x > a.x)", "No `=` between two columns links b"),
        ("from a where lower(x) not in (select x from b)", "Make the value a column of a subquery"),
        ("from a where x in (select x, y from b)", "Select one"),
        ("from a where x not in (select email from b)", "b.email is personal data"),
        ("from a where x = (select x from b order by y limit 1)", "Use min() or max()"),
        (", (select group_concat(x) from b) as xs from a", "Add `group by`"),
        (", (select y || max(x) from b) as y from a", "where x = (select max(x)"),
        (", g.n from a join (select count(*) as n from b group by x) g on g.n > a.x", "links g"),
        (", g.m from a join (select x from b) g on g.x = a.x", "g has no column 'm'"),
        (", g.x from a join (select x from b group by x collate nocase) g on g.x = a.x", "Use lower()"),
        (", group_concat(g.x) as xs from a join (select x from b order by y) g on g.x = a.x group by 1", "be lost"),
        (", rank() over (partition by x) as r, rank() over (partition by y) as s from a", "Compute it in a subquery"),
        ("from a left join b on b.x = a.x or b.y = a.y", "No `=` between two columns links b"),
        ("from a right join b on b.x = a.x", "Use `left join`"),
        ("from a join b using (x)", "on a.x = b.x"),
        (", x from a join b on b.x = a.x", "which table has 'x'"),
        (", b.Email from a join b on b.x = a.x", "b.Email is personal data"),
        ("from a where exists (select 1 from b where x = a.x and email like 'a%')", "b.email is personal data"),
        (", a.* from a", "Name them"),
        ("from a limit 5", "depends on all others"),
        (", rank() over (order by x) as place from a", "no `partition by`"),
        ("from a where x > date('now', '-1 day')", "although no record does"),
        ("from a where x > current_date", "although no record does"),
        ("from a where x = ?", "Nothing gives this parameter"),
        ("from a join c on c.x = a.x", "'c' is not an entity"),
        ("from a join eu.b on b.x = a.x", "another bucket"),
        ("from json_each('[]') j left join b a on a.x = j.value", "Begin with an entity"),
        (", x + 1 from a", "needs a name of its own"),
        (", summ(x) as total from a", "Did you mean sum()"),
        ("from a where where", "Expected a value"),
    ],
)
def test_a_query_is_refused_with_the_reason_and_the_line(rest, reason):
    with pytest.raises(ConfigError) as caught:
        parse(START + entity("d", '"id"', f"select a._key as id\n{rest}"))
    assert f"hub.toml:{FIRST_LINE + 1}: The query of d" in caught.value.message and reason in caught.value.message


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (entity("d", '"id"', "select x as id, count(*) as n from a group by y"), "does not group by its key"),
        (entity("d", '"id"', "select x as id, max(y) as n from a"), "does not group by its key"),
        (entity("d", '"id"', "select x as id from a union select x from b"), "`union`"),
        (entity("d", '"id"', "select x as id from a where sum(x) > 1"), "isuse of aggregate"),
        (entity("d", '"id"', "select x from a"), "no column 'id' for the key"),
        (entity("d", "[]", "select x from a"), "Add `key`"),
        (entity("d", "[]", "select sum(x) as s from a"), "select 'all' as id"),
        (
            entity("d", '"x"', "select x from a") + system("erp") + flow("erp", "in", 'key = "a b"', "a"),
            "not a JMESPath",
        ),
        (entity("d", '"x"', "select x from e") + entity("e", '"x"', "select x from d"), "derived from itself"),
        (entity("d", '"x"', "select x from a") + 'fields = { y = "sum" }', "can only have a `type`"),
        (entity("d", '"x"', "select x from a") + 'ids = "local"', "`ids` does not apply"),
        (entity("d", '"x"', "select x from a") + system("erp") + flow("erp", "both", entity="d"), "Only its query"),
        (entity("d", '"id"', "select a.id from a") + system("erp") + flow("erp", "in", entity="a"), "Write _key"),
    ],
)
def test_an_entity_is_refused(text, reason):
    with pytest.raises(ConfigError, match=reason):
        parse(START + text)


@pytest.mark.long
def test_a_hub_without_derived_entities_does_not_load_their_code():
    code = """if True:
        import sys, crdtsync, crdtsync.hub as hub
        with crdtsync.open(None) as node, hub.run(node, hub.parse("[entities.a]")):
            assert not [name for name in sys.modules if "query.views" in name or "hub.derived" in name]
    """
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)
