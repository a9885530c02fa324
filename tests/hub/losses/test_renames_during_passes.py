"""A record gets another key after a pass has listed its row, and before the pass looks for missing records."""

import pytest

from crdtsync.hub.operations import views
from crdtsync.hub.operations.comparison import Comparison
from tests.hub.losses.site import execute, flow, rows

FLOWS = flow("erp", extra="verify_every = 0") + flow("branch", extra="verify_every = 0\ndeletes_max = 0")


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_record_that_is_renamed_after_the_listing_is_missing_only_if_its_row_is(site, monkeypatch, is_deleted):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Alice', 10), ('2', 'Bob', 20)")
    site.start(FLOWS)
    site.stop()
    execute(branch, "UPDATE items SET price = 11 WHERE id = '1'")
    if is_deleted:
        execute(branch, "DELETE FROM items WHERE id = '2'")
    branch.lose_log()
    listed = Comparison.listed

    def list_and_rename(comparison):
        yield from listed(comparison)
        if comparison.side.flow.system == "branch" and rows(erp)[1][0] == "2":
            execute(erp, "UPDATE items SET id = '3' WHERE id = '2'")
            site.wait(1)

    monkeypatch.setattr(Comparison, "listed", list_and_rename)
    site.start(FLOWS)
    site.wait(5)
    assert [each["kind"] for each in views.conflict_log(site.store)] == (["deletions"] if is_deleted else [])
    if is_deleted:
        site.answer("hub")
    site.until(lambda: rows(erp) == rows(branch) == [("1", "Alice", 11), ("3", "Bob", 20)] and not site.status())
