"""Only the rows that may have gone with a parent wait, if another database has given that cascade up."""

from types import SimpleNamespace

import pytest

from crdtsync.hub.connector import Page
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.rules.migrations.lost_keys import OutdatedCascade
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.inbound.outdated_cascades import OutdatedCascades
from tests.hub.helpers import flow
from tests.hub.scripted import deletion, row, system

FILE = system("a", "Stream") + "".join(
    f"\n[entities.{name}]\nresource = '{name}'" + flow("a", "in", f"name = '{name}'", name) for name in ("item", "note")
)


def gone(table, transaction="t", **details):
    return deletion("1", table, transaction=transaction, **details)


@pytest.mark.parametrize(
    ("reached", "pages", "passing"),
    [
        ("note", [Page([gone("note"), gone("item"), row("2", "note")])], ["item", "note"]),
        ("note", [Page([gone("item")]), Page([gone("note")])], ["item"]),
        ("note", [Page([gone("note")], unfinished=True)], []),
        ("note", [Page([gone("note"), gone("item", "u")], unfinished=True)], ["note", "item"]),
        ("note", [Page([gone("item")]), Page([gone("note", "u")])], ["item", "note"]),
        ("note", [Page([gone("item", own=True), gone("note", own=True)])], ["item", "note"]),
        ("item", [Page([gone("item")])], ["item"]),
        ("item", [Page([gone("item"), gone("item")])], []),
    ],
    ids=["with it", "next page", "parent may follow", "other transaction", "later", "echoes", "a leaf", "a subtree"],
)
def test_deletions_wait_if_their_transaction_may_have_deleted_a_parent(stages, reached, pages, passing):
    gaps = Intake(stages.start(FILE).pipeline, "a", {"item", "note"}).gaps
    keys = SimpleNamespace(outdated_cascades=lambda time: [OutdatedCascade("item", [reached], "It is given up.")])
    cascades = OutdatedCascades(stages.pipeline, "a", gaps)
    passed = [event.resource for page in pages for event in cascades.screen(page, SimpleNamespace(keys=keys)).events]
    is_held = len(passed) < sum(len(page.events) for page in pages)
    assert (passed, open_gap(stages.store, reached) is not None) == (passing, is_held)
