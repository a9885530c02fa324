"""No foreign row crosses a branch's network link or is in its backups, whatever happens to that row elsewhere."""

import pytest
import zstandard

from crdtsync.hub.operations import views
from crdtsync.transport.memory import LinkEnd
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.scanning import has_text
from tests.hub.relay.test_own_rows import CUSTOMERS, SALES, all_rows, long, move

FOREIGN = ("secret-2@", "alien")
NOTE = "a note that is long enough to be compressed, " * 20


@pytest.fixture
def received(monkeypatch):
    """Return the frames that the first branch's node gets."""
    frames, receive = [], LinkEnd.receive

    def noted(end, frame):
        frames.extend([bytes(frame)] if end.owner._config.name == "branch1" else [])
        receive(end, frame)

    monkeypatch.setattr(LinkEnd, "receive", noted)
    return frames


def test_the_scan_finds_a_compressed_text():
    assert has_text(b"before" + zstandard.compress(f"{NOTE}needle{NOTE}".encode()) + b"after", "needle")


@long
def test_the_link_and_the_backups_have_only_the_branchs_own_rows(received, company):
    company = company()
    company.sell(1, "x", f"{NOTE}own note")
    company.sell(2, "alien sale", f"{NOTE}alien note")
    company.has(0, "SELECT count(*) FROM sale", [(2,)])
    company.cut_off(2)
    company.tills[2].run("UPDATE customer SET email = 'alien at the branch'")
    company.erp.run("UPDATE customer SET email = 'alien at the office' WHERE code = 'c2'")
    clock.sleep(2)
    company.cluster.heal()
    until(lambda: views.conflicts_of_hub(company.store), 30, every=1)
    company.erp.run("UPDATE customer SET code = 'alien key' WHERE code = 'c2'", "DELETE FROM sale WHERE code <> 'x'")
    company.erp.run("ALTER TABLE customer ADD COLUMN town TEXT", f"UPDATE sale SET note = '{NOTE}edited note'")
    company.office.stop()
    company.start_office()
    company.has(1, "SELECT note, town FROM sale, customer", [(f"{NOTE}edited note", None)])
    for data in b"".join(received), company.cluster.backup("branch1"):
        assert has_text(data, "secret-1@") and has_text(data, "edited note")
        assert [text for text in FOREIGN if has_text(data, text)] == []

    move(company, "c1", 2)
    company.has(2, SALES, [("x",)])
    company.has(1, CUSTOMERS, [])
    company.tills[2].run("UPDATE customer SET email = 'alien now'", "UPDATE sale SET note = 'alien now'")
    company.has(0, "SELECT note FROM sale", [("alien now",)])
    until(lambda: "secret-1@" not in all_rows(company, 1), 30, every=1)
    clock.sleep(5)
    backup = company.cluster.backup("branch1")
    assert [text for text in (*FOREIGN, "secret-1@", "own note", "edited note") if has_text(backup, text)] == []
    assert [text for text in FOREIGN if has_text(b"".join(received), text)] == []
