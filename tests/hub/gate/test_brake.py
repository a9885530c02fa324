"""What the brake counts, over which time, and what makes up for a deletion."""

from tests.hub.clock import clock
from tests.hub.gate.site import count, effects, insert
from tests.hub.gate.test_routine_deletions import BOTH_BRAKED
from tests.hub.helpers import until


def test_the_unread_echoes_of_the_hubs_inserts_do_not_excuse_a_deletion(site):
    site = site().filled(1, **BOTH_BRAKED)
    clock.stall("stream/shop")
    insert(site.erp, range(2, 151))
    until(lambda: count(site.shop) == 150)
    site.shop.run("DELETE FROM item")
    clock.stall()
    assert effects(site.question("deletions")) == [("item", "delete", 150)]
    assert count(site.erp) == 150
