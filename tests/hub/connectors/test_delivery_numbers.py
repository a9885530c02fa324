"""A database commits a delivery's number with its rows, and refuses one that is late or repeated."""

import pytest

from crdtsync.hub.connector import Unavailable, Write
from crdtsync.hub.kit.delivery_numbers import DeliveryNumber, Fenced, Sender
from crdtsync.hub.kit.identities import Mark
from tests.hub.connectors.test_old_values import SYSTEMS, database, stock

__all__ = ["database", "stock"]

MARK = Mark("hub", "site", 1)
pytestmark = pytest.mark.parametrize("kind", SYSTEMS)


def sell(connector, least, number):
    connector.delivery_numbers().sender = Sender([DeliveryNumber(MARK.hub, 0, least, number)])
    write = Write("1", {"id": "1"}, {"quantity": 0}, {"quantity": 0}, increments={"quantity": -1})
    connector.write(connector.flows[0], [write])


def fence(connector):
    return connector.delivery_numbers().fence(MARK.hub, 2, lambda found: max(found.values()) + 100)


def test_only_a_new_number_is_committed(stock, kind):
    site, connector = stock(kind, direction="both")
    assert fence(connector) is None and connector.delivery_numbers().read(MARK.hub) is None
    connector.leave_mark(MARK)
    assert fence(connector) == Fenced({0: 0, 1: 0}, {0: 100, 1: 100})
    sell(connector, 100, 101)
    with pytest.raises(Unavailable, match="refused the number"):
        sell(connector, 100, 101)
    assert connector.delivery_numbers().read(MARK.hub) == {0: 101, 1: 100}
    assert fence(connector) == Fenced({0: 101, 1: 100}, {0: 201, 1: 201})
    late, after_a_lost_one = (101, 102), (202, 203)
    for numbers in late, after_a_lost_one:
        with pytest.raises(Unavailable, match="refused the number"), connector.transaction():
            sell(connector, *numbers)
    sell(connector, 201, 204)
    assert site.run("SELECT quantity FROM stock WHERE id = 1") == [(8,)]
    assert connector.identity().marks == [MARK]
    assert site.run("SELECT max(counter) FROM crdtsync_hubs") == [(MARK.counter,)]  # as earlier releases read it
