"""The office keeps a branch's link, with its share of a counter, to a row that has left.  That row gets other keys."""

from itertools import count

import pytest

from crdtsync.hub.relay import copy, notices
from crdtsync.hub.store.logs.site_renames import NOTICES
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.scanning import watch

pytestmark = pytest.mark.long

CUSTOMERS = "SELECT code, points FROM customer WHERE code <> 'c2' ORDER BY code"
RENAME = "UPDATE customer SET code = '{1}' WHERE code = '{0}'".format


class Killed(Exception):
    pass


def kill_relay(patch, *, after_writes):
    """End the relay's writes after so many that concern the first branch's notices.  Returns the refused ones."""
    numbers, refused = count(), []

    def dying(write, is_counted):
        def write_or_die(store, writes, *rest):
            if refused or (is_counted(writes) and next(numbers) >= after_writes):
                refused.append(writes)
                raise Killed
            write(store, writes, *rest)

        return write_or_die

    def has_notice(writes):
        return any(row.key.startswith(f"{NOTICES}branch1/") and packed for row, packed in writes.items())

    patch.setattr(notices, "write", dying(notices.write, bool))
    patch.setattr(copy, "write", dying(copy.write, has_notice))
    return refused


# Each change of key has a write for the link and one for the notice.  The second takes the key that the first frees.
@pytest.mark.parametrize("writes", range(4))
def test_a_kill_while_the_office_moves_kept_links_loses_no_share(company, monkeypatch, writes):
    company, leaks = company(), watch(monkeypatch, "branch1", "private")
    company.erp.run("INSERT INTO customer VALUES ('d1', 1, '', 0), ('private', 2, '', 0)")
    company.has(1, CUSTOMERS, [("c1", 0), ("d1", 0)])
    company.tills[1].run("UPDATE customer SET points = CASE code WHEN 'c1' THEN 7 ELSE 20 END")
    company.has(0, CUSTOMERS, [("c1", 7), ("d1", 20), ("private", 0)])
    company.erp.run("UPDATE customer SET branch_id = 2", "DELETE FROM customer WHERE code = 'private'")
    company.has(1, CUSTOMERS, [])
    clock.sleep(5)

    with monkeypatch.context() as patch:
        refused = kill_relay(patch, after_writes=writes)
        company.erp.run("BEGIN", RENAME("c1", "private"), RENAME("d1", "c1"), "COMMIT")
        until(lambda: refused, 30)
        company.office.stop()
    company.start_office()
    company.has(2, CUSTOMERS, [("c1", 20), ("private", 7)])
    clock.sleep(5)
    company.tills[2].run("UPDATE customer SET points = points + 1")
    company.has(0, CUSTOMERS, [("c1", 21), ("private", 8)])
    assert not leaks

    company.erp.run("UPDATE customer SET branch_id = 1 WHERE code <> 'c2'")
    company.has(1, CUSTOMERS, [("c1", 21), ("private", 8)])
    company.tills[1].run("UPDATE customer SET points = points + 1")
    company.has(0, CUSTOMERS, [("c1", 22), ("private", 9)])
    until(lambda: not company.warnings(), 30, every=1, what=company.warnings)
