"""A writer connects to a server that has lost its log, before the stream has noticed that its own connection broke."""

import pytest

from tests.hub.losses.site import execute, flow, rows


@pytest.mark.parametrize("accident", ["fail_over", pytest.param("lose_log", marks=pytest.mark.long)])
def test_a_new_connection_does_not_overwrite_an_edit_that_the_log_has_lost(site, accident):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp") + flow("branch"))
    branch.restart()
    site.wait(1)
    execute(erp, "UPDATE items SET name = 'Earlier'")
    # The write meets the old connection, so the next attempt opens a new one.
    assert site.time.run_until(lambda: site.hubs["a"].workers()["out/branch.items.items"]["failures"], 5, every=0.01)
    site.time.may_step = lambda task: not task.name.startswith("out/branch")
    site.wait(0.5)
    site.time.may_step = lambda task: not task.name.startswith(("stream/branch", "out/branch"))
    execute(branch, "UPDATE items SET name = 'Later'")
    getattr(branch, accident)()
    site.time.may_step = lambda task: not task.name.startswith("stream/branch")
    site.wait(1)
    assert rows(branch) == [("1", "Later", 10)]
    site.time.may_step = lambda task: True
    assert site.question()["kind"] == "manual"
    site.answer("branch")
    site.until(lambda: rows(erp) == rows(branch) == [("1", "Later", 10)] and not site.status())
