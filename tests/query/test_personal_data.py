"""A query shows personal data as a mask, and is refused where the mask would give a wrong answer."""

import json

import pytest

import crdtsync
from crdtsync.errors import QueryError
from crdtsync.hub.store import pii
from tests.query.conftest import column

EMAILS = {"1": "ada@example.test", "2": "bo@example.test", "3": None}


def add_customers(node):
    cipher = pii.Cipher(bytes(32))
    for key, email in EMAILS.items():
        node.map(f"customer:{key}").update({"email": email and cipher.seal(email, key), "city": "Graz"})
    node.update_many({"sale:1": {"customer": 1, "email": EMAILS["1"]}, "sale:2": {"customer": 1}})


@pytest.fixture(scope="module")
def customers():
    with crdtsync.open(None) as node:
        add_customers(node)
        yield node


@pytest.mark.parametrize(
    "query",
    [
        "select city from customer where email = 'bo@example.test'",
        "select city from customer where 'x' in (city, email)",
        "select city from customer where lower(email) like '%@example.test'",
        "select city from customer where (city, email) = ('Graz', 'x')",
        "select email as e from customer where e != ''",
        "select count(*) from customer group by email",
        "select email, count(*) from customer group by 1",
        "select count(distinct email) from customer",
        "select distinct city, email from customer",
        "select email from customer union select 'x'",
        "select email from customer order by email",
        "select email from customer order by city, email, _key",
        "select city from customer order by email collate nocase",
        "select length(email) from customer",
        "select substr(email, 1, 2) from customer",
        "select cast(email as integer) from customer",
        "select case email when 'x' then 1 end from customer",
        "select rank() over (partition by email) from customer",
        "select 1 from customer join sale using (email)",
        "select 1 from sale where email in (select email from customer)",
        "select 1 from sale where (1, email) in (select 1, email from customer)",
        "with named as (select city || ' ' || email as line from customer) select 1 from named where line > 'G'",
        "select 1 from (select * from customer) where coalesce(email, '') = ''",
        "select 1 from customer c left join sale s on s.customer = c._key group by s.customer, c.email",
        "select 1 from customer c join sale s on s.customer = c._key or s._key = '2' group by s.customer, c.email",
        "select 1 from customer c, customer d group by c._key, c.email || d.email",
        "select 1 from (select city, email from customer) group by city, email",
        "select 1 from (select _key, email e from customer union all select '1', email from customer) group by _key, e",
    ],
)
def test_a_query_that_needs_the_value_is_refused(customers, query):
    with pytest.raises(QueryError, match="personal data"):
        customers.sql(query)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("select count(email) from customer", [2]),
        ("select _key from customer where email is null", ["3"]),
        ("select _key from customer order by _key desc, email", ["3", "2", "1"]),
        ("select email e from customer where _key = '1' order by e collate nocase", ["***"]),
        ("select coalesce(lower(email), 'none') from customer order by _key", ["***", "***", "none"]),
        ("select city || ': ' || email from customer where email is not null", ["Graz: ***"] * 2),
        ("select case when _key = '1' then email else '' end from customer order by _key", ["***", "", ""]),
        ("select email from customer where _key = '1' union all select 'x'", ["***", "x"]),
        ("select json_object('to', email) from customer where _key = '1'", [{"to": "***"}]),
        ("select count(*) from customer c join sale s on s.customer = c._key group by c._key, c.email", [2]),
        ("select count(*) from (select distinct c.* from customer c join sale s on s.customer = c._key)", [1]),
        ("select count(*) from customer where iif(email is null, null, '***') like '%*'", [2]),
    ],
)
def test_a_query_that_only_shows_or_counts_it_is_answered(customers, query, expected):
    assert column(customers.sql(query)) == expected


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("from sale s join customer c on c._key = s.customer group by s.customer, c.email", [2]),
        ("from sale s left join customer c on c._key = s.customer group by s._key, c.email", [1, 1]),
        ("from sale s, customer c where s.customer = c._key group by c._key, c.city || ' ' || lower(c.email)", [2]),
        ("from sale join (select _key customer, email e from customer) using (customer) group by customer, e", [2]),
        ("from (with c as (select * from customer) select distinct _key, email from c)", [3]),
        ("from customer where _key = '2' group by email", [1]),
    ],
)
def test_it_may_be_grouped_by_beside_columns_that_determine_its_record(customers, query, expected):
    assert column(customers.sql(f"select count(*) {query}")) == expected


def test_a_copy_that_an_earlier_release_has_saved_is_not_compared_either(tmp_path):
    with crdtsync.open(tmp_path) as node:
        add_customers(node)
        node.sql("select 1 from customer")
    file = tmp_path / "query/state.json"
    state = json.loads(file.read_text())
    del state["marks_personal"]
    for copy in state["copies"]:
        del copy["table"]["description"]
        for field in (field for _, _, fields in copy["table"]["shapes"] for field in fields):
            field[1] &= (1 << 18) - 1  # the kinds that it had
    file.write_text(json.dumps(state))
    with crdtsync.open(tmp_path) as node, pytest.raises(QueryError, match="personal data"):
        node.sql("select 1 from customer where email = 'bo@example.test'")
