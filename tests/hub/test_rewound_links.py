"""What a link knows of a column that the hub file leaves out, after a repair of its row."""

from crdtsync.hub.store.links import observation
from crdtsync.hub.store.links.edit import AS_IT_IS, EXISTS
from crdtsync.hub.store.links.link import Link


def test_a_repair_remembers_which_columns_the_last_edit_has_not_shown():
    """Otherwise a recovery would take the edit of the price as proof that the stock was still 1 at that time."""
    link = Link()
    observation.observe(link, AS_IT_IS, {EXISTS: True, "price": 1, "stock": 1, "note": "a"}, 1, 10.0)
    observation.observe(link, AS_IT_IS, {EXISTS: True, "price": 2}, 2, 20.0)
    observation.rewind_shown(link, AS_IT_IS, {EXISTS: True, "price": 2, "note": "b"})
    assert link.known == {EXISTS: True, "price": 2, "stock": 1, "note": "b"}
    assert link.versions == {"stock": 1}
