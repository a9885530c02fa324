"""An undo of a deletion restores both the record and the kept row, and a counter must count once."""

import pytest

from crdtsync.hub.operations import undo
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.records.returning import RETURNING
from crdtsync.hub.stages.kept import restorer
from crdtsync.hub.stages.outbound.two_way import TwoWay
from tests.hub.clock import clock
from tests.hub.counter_starts.sites import all_have, all_keep, sell
from tests.hub.helpers import rows


def delete(both, statement):
    """Return a time between the earlier changes and the deletion, also by a log that has whole seconds."""
    clock.sleep(1.1)
    since = clock.time() // 1
    both[0].run(statement)
    all_have(both, [100])
    return since


def undo_since(sites, since):
    with undo.plan(sites.store, Selection(system=sites.names[0], since=since)) as plan:
        undo.execute(sites.store, plan, by="ann", reason="A slip")


def assert_counted_once(sites, both):
    all_keep(both, [97, 100, 100])
    for each in both:
        sell(each, 1, 1)
    all_have(both, [95, 100, 100])
    assert not sites.questions() and not rows(sites.running, RETURNING)


def test_the_flow_puts_the_row_back(sites, kind):
    both = sites.after_sales(sites.stocked(kind))
    undo_since(sites, delete(both, "DELETE FROM stock WHERE id < 3"))
    assert_counted_once(sites, both)


@pytest.mark.long
def test_the_job_puts_the_row_back_before_the_flow_writes_it(sites, kind, monkeypatch):
    both = sites.after_sales(sites.stocked(kind))
    since, plan = delete(both, "DELETE FROM stock WHERE id < 3"), TwoWay.plan

    def only_in_the_east(self, keys, **options):
        return plan(self, keys if self._flow.system == sites.names[0] else [], **options)

    with monkeypatch.context() as patch:
        patch.setattr(restorer, "PATIENCE_SECONDS", 0)
        patch.setattr(TwoWay, "plan", only_in_the_east)
        undo_since(sites, since)
        all_have(both, [97, 100, 100])
    assert_counted_once(sites, both)


@pytest.mark.long
def test_the_rows_of_a_cascade_come_back(sites, monkeypatch):
    monkeypatch.setattr(restorer, "PATIENCE_SECONDS", 0)
    east = sites.stocked("postgres")
    east.run("CREATE TABLE shelves (id integer PRIMARY KEY); INSERT INTO shelves VALUES (1)")
    east.run("ALTER TABLE stock ADD shelf integer REFERENCES shelves ON DELETE CASCADE")
    east.run("UPDATE stock SET shelf = 1 WHERE id < 3")
    both = sites.after_sales(east)
    undo_since(sites, delete(both, "DELETE FROM shelves"))
    assert_counted_once(sites, both)
