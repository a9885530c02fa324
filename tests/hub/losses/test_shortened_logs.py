"""Somebody deletes the changes that the hub has read from SQLite's change table.  The later ones keep their order."""

import pytest

from crdtsync.hub.stages.inbound import intake
from tests.hub.cases.dimensions import Setting
from tests.hub.cases.operations import pairs_of
from tests.hub.cases.reports import check
from tests.hub.cases.run import run_on_sqlite
from tests.lengths import first_few


@pytest.mark.parametrize("page_size", first_few([1, intake.EVENTS_AT_ONCE]))
def test_an_unread_edit_does_not_undo_a_later_delivery(page_size, monkeypatch):
    """The office's sale is in its log before the hub's write, and the hub reads it only after that write's answer."""
    monkeypatch.setattr(intake, "EVENTS_AT_ONCE", page_size)
    monkeypatch.setattr(intake, "EXPRESS_EVENTS_AT_ONCE", page_size)
    setting = Setting.parse("natural-counter,childless,unseen-21,restored-hub-one-log,after")
    check(run_on_sqlite(setting, [pair for pair in pairs_of(setting) if str(pair) == "add/recreate"]))
