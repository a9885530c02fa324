"""What `hub plan` says about a change that a start would not follow."""

import re

from tests.hub.continuity.test_changes import ONLY_CUSTOMERS, copied


def test_a_database_with_local_ids_cannot_have_another_name(sites):
    both, _, _ = copied(sites, two_way=True, tables=ONLY_CUSTOMERS)
    renamed = re.sub(r'(systems\.|system = ")branch', r"\1depot", (both.folder / "hub.toml").read_text())
    assert "It is the database that had the name branch" in str(both.plan(renamed)["questions"])
