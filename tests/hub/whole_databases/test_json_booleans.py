"""JSON's true and false are not the numbers 1 and 0, although they are equal to them in Python."""

import pytest

from crdtsync.hub.kit import jsontext
from tests.hub.helpers import until
from tests.hub.whole_databases.copying import cases, databases, is_in_step  # noqa: F401
from tests.hub.whole_databases.databases import has, status_of

pytestmark = pytest.mark.long

BOOLEANS = ["true", "false", "[true]", '{"a":[{"b":false}],"c":1}', '{"a": true}']
NUMBERS = ["1", "0", "[1]", '{"a":[{"b":0}],"c":1}', '{"a": 1}']


@cases(
    "sqlite sqlite two ways",
    "sqlite sqlite one way",
    "postgres postgres two ways",
    "postgres sqlite one way",
    "mariadb postgres two ways",
)
def test_a_change_between_a_boolean_and_a_number_is_passed_on(databases, connect, first, options):  # noqa: F811
    source, target = databases
    source.run(f"CREATE TABLE item (sku varchar(9) PRIMARY KEY, body {'jsonb' if first == 'postgres' else 'json'})")
    source.run(*(f"INSERT INTO item VALUES ('{key}', '{text}')" for key, text in enumerate(BOOLEANS)))
    running = connect(source, target, options=options)
    until(lambda: status_of(running)["ready"])

    def change(database, texts):
        database.run(*(f"UPDATE item SET body = '{text}' WHERE sku = '{key}'" for key, text in enumerate(texts)))
        compact = [(text.replace(" ", ""),) for text in texts]
        for each in databases:
            has(each, "SELECT replace(CAST(body AS char(99)), ' ', '') FROM item ORDER BY sku", compact)
        maps = (running.node.map(f"item:{key}").value for key in range(len(texts)))
        assert [(jsontext.dumps(each["body"]).decode(),) for each in maps] == compact

    for database in databases if options else [source]:
        change(database, NUMBERS)
        change(database, BOOLEANS)
    assert is_in_step(running)
