"""The list of tables, with the names that people know them by."""

import pytest

from crdtsync.access import guard_of
from crdtsync.access.policy import Rule
from tests.web.hub_world import hub_world, token_for
from tests.web.serving import served


def test_a_bucket_without_a_hub_has_its_prefixes(node):
    node.map("note:1").update({"text": "Hello"})
    with served(node) as api:
        plain = {"name": "note", "own_name": "note", "derived": False, "key": [], "personal": [], "places": {}}
        assert api.get("tables").json()["items"] == [plain | {"purposes": []}]


@pytest.mark.long
def test_a_caller_learns_only_of_the_tables_that_it_may_read(node, tmp_path):
    with hub_world(node, tmp_path) as world, served(node, hub=world.hub) as api:

        def tables():
            found = api.get("tables", params={"bucket": "shop"}).json()["items"]
            return [(table["name"], table["key"], table["personal"]) for table in found]

        node.bucket("shop").map("note:1").update({"text": "Hello"})
        assert tables() == [("product", ["id"], []), ("customer", ["id"], ["email"]), ("note", [], [])]
        guard_of(node).registry.allow("catalog", [Rule("read", "", "product:")])
        api.headers["Authorization"] = f"Bearer {token_for(node, 'alice', 'catalog')}"
        assert tables() == [("product", ["id"], [])]
