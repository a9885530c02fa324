"""After a gap in its log, a row is the only trace of an edit.  So the hub writes nothing until it has read the rows."""

import pytest

from crdtsync.hub.stages.inbound import gaps
from tests.hub.losses.site import execute, flow, rows


@pytest.mark.parametrize("earlier_gaps", [0, 1])
def test_writes_wait_for_a_slow_verification_however_long_it_takes(site, monkeypatch, earlier_gaps):
    monkeypatch.setattr(gaps, "FAILING_SECONDS_MAX", 2)
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp") + flow("branch"))
    for _ in range(earlier_gaps):
        branch.lose_log()
        site.wait(4)
    site.time.may_step = lambda task: task.name != "verify/branch"
    execute(branch, "UPDATE items SET name = 'In the gap'")
    branch.lose_log()
    site.wait(1)
    execute(erp, "UPDATE items SET name = 'Later'")
    site.wait(5)
    assert rows(branch) == [("1", "In the gap", 10)]
    site.time.may_step = lambda task: True
    site.answer("branch")
    site.until(lambda: rows(erp) == rows(branch) == [("1", "In the gap", 10)])
