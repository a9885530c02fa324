"""A query shows personal data as a mask, and is refused where the mask would give a wrong answer."""

import json

import msgspec
import pytest

import crdtsync
from crdtsync.errors import QueryError
from crdtsync.hub.store import pii
from crdtsync.query.descriptions import DESCRIPTIONS, NAMES, Column, Description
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


@pytest.fixture(scope="module")
def database():
    """Tables as the hub describes those of a database: `contact` has a composite key."""
    cipher, number, firm = pii.Cipher(bytes(32)), Column("number", "integer"), Column("firm", "integer")
    email, id = Column("email", "text", personal=True), Column("id", "integer")
    tables = {"contact": Description((firm, number, email), (firm, number)), "person": Description((id, email), (id,))}
    with crdtsync.open(None) as node:
        node.lwwregister(NAMES).set(msgspec.msgpack.encode({name: name for name in tables}))
        for name, description in tables.items():
            node.lwwregister(DESCRIPTIONS + name).set(msgspec.msgpack.encode(description))
        for key in ("contact:1/1", "contact:1/2", "person:1", "person:2"):
            node.map(key)["email"] = cipher.seal(f"{key}@example.test", key)
        node.update_many({f"call:{at}": {"f": 1, "n": n} for at, n in enumerate((1, 1, 2))})
        yield node


@pytest.mark.parametrize(
    "query",
    [
        "call join (select * from contact) on firm = f and number = n group by f, n, email",
        "call join (select * from (select firm, number, email from contact)) on firm = f and number = n "
        "group by firm, number, email",
        "call join (select * from contact) c on c._key = f || '/' || n group by f, n, email",
        "call join (select number, email from contact where firm = 1) on number = n group by n, email",
        "call join person p on cast(p._key as integer) = n group by n, email",
        "call join (select cast(_key as integer) k, email from person) on k = n group by k, email",
        "call join (select id, max(email) e from person group by id) on id = n group by n, e",
        "call group by n, (select email from person where _key = n)",
    ],
)
def test_other_ways_to_determine_the_record(database, query):
    assert column(database.sql(f"select count(*) from {query} order by 1")) == [1, 2]


def test_windows_and_subqueries_that_need_no_value(database):
    assert column(database.sql("select count(*) over (partition by _key, email) from person")) == [1, 1]
    query = "select (select distinct email from person where _key = n order by email) from call"
    assert column(database.sql(query)) == ["***"] * 3


@pytest.mark.parametrize(
    "query",
    [
        "select 1 from (select * from contact) group by firm, email",
        "select 1 from contact group by cast(_key as integer), email",
        "select 1 from call join contact c on c._key = f || '/' || n group by f, email",
        "select 1 from call group by f, (select email from person where _key = n)",
        "with c as (select * from contact) select 1 from c a, c b group by a.firm, a.number, b.email",
        "select 1 from person where _key = 1 + abs(random()) % 2 group by email",
        "select count(*) over (partition by firm, email) from contact",
    ],
)
def test_a_part_of_the_key_is_not_enough(database, query):
    with pytest.raises(QueryError, match="personal data"):
        database.sql(query)
