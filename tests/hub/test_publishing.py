"""Each event of a page has its own entry in the change log, with its system, its transaction and its old values."""

import pytest

from tests.hub.driven import in_transaction


@pytest.fixture
def hub(driven):
    """The union keeps its records expanded, so they are merged once for a page."""
    return driven("fields = { x = 'lww', y = 'lww', top = 'max', tags = 'union' }", rows={"K": {"x": 1, "y": 1}})


def logged(hub):
    return [(each.kind, each.old, each.new) for each in hub.changes[1:]]


def test_each_update_of_a_page_has_its_entry(hub):
    events = [in_transaction(hub.a.put("K", **values))[0] for values in ({"x": 2}, {"y": 2}, {"x": 1})]
    hub.a.read()
    assert logged(hub) == [
        ("update", {"x": 1}, {"x": 2}),
        ("update", {"y": 1}, {"y": 2}),
        ("update", {"x": 2}, {"x": 1}),
    ]
    assert [(each.transaction, each.time) for each in hub.changes[1:]] == [(e.transaction, e.time) for e in events]


def test_a_creation_has_the_values_of_the_insert(hub):
    hub.a.read(hub.a.put("L", x=1, y=1), hub.a.put("L", x=2))
    assert logged(hub) == [("create", {}, {"x": 1, "y": 1}), ("update", {"x": 1}, {"x": 2})]


def test_a_deletion_has_the_values_that_the_row_last_had(hub):
    hub.a.read(hub.a.put("K", x=2), hub.a.delete("K"))
    assert logged(hub) == [("update", {"x": 1}, {"x": 2}), ("delete", {"x": 2, "y": 1}, {})]


def test_an_edit_that_would_have_lost_is_not_logged_before_a_deletion(hub):
    hub.b.read(hub.b.put("K", top=9))
    hub.a.read(hub.a.put("K", top=5), hub.a.delete("K"))
    assert logged(hub)[1:] == [("delete", {"x": 1, "y": 1, "top": 9}, {})]


def test_edits_that_lose_have_no_entries(hub):
    page = hub.a.put("K", x=2), hub.a.put("K", x=3, y=2)
    hub.b.read(hub.b.put("K", x=3))
    hub.a.read(*page)
    assert hub.history[1:] == [("update", "b", {"x": 3}), ("update", "a", {"y": 2})]


def test_a_transaction_without_an_entry_of_its_own_is_named(hub):
    first, second = (in_transaction(hub.a.put("K", tags=tags))[0] for tags in (["p"], ["p", "q"]))
    hub.a.read()
    last = hub.changes[-1]
    assert (last.transaction, last.other_transactions) == (second.transaction, [("a", first.transaction)])


def test_a_services_edit_is_not_logged_as_that_of_the_event_which_it_is_merged_with(hub):
    hub.node.map("item:K")["y"] = 2
    hub.a.read(*in_transaction(hub.a.put("K", x=2)))
    found = {each.system: (each.new, bool(each.transaction)) for each in hub.changes[1:]}
    assert found == {"a": ({"x": 2}, True), "store": ({"y": 2}, False)}


def test_an_edit_that_changes_no_value_gives_no_version(hub):
    hub.a.read(hub.a.put("K", x=2))
    version = hub.merged("K").version
    hub.b.read(hub.b.put("K", x=2))
    assert hub.merged("K").version == version


def test_an_edit_that_another_node_has_read_keeps_its_correlation(hub):
    hub.stand(merging=False, systems="a")
    hub.a.put("K", x=2).correlation = "order-7"
    hub.a.read()
    hub.stand(systems="b")
    hub.merge("K")
    assert (hub.changes[-1].correlation, hub.changes[-1].system) == ("order-7", "a")


def test_a_field_of_a_deleted_record_is_cleared_in_a_row_that_has_missed_the_deletion(hub):
    hub.a.read(hub.a.delete("K"))
    hub.a.read(hub.a.put("K", x=2))
    hub.sync()
    assert hub.b.rows == {"K": {"x": 2, "y": None}}
