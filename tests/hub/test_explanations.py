"""What `hub why` says about an earlier value, and the status about a flow that is slow or unverified."""

import pytest

from crdtsync.cli.commands.hub.records import _why_lines
from crdtsync.hub.connector import Result
from crdtsync.hub.operations import verify
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.why import why
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.test_operations import FILE, running, store  # noqa: F401
from tests.hub.whole_databases.databases import SQLite, has, init


def test_an_earlier_value_is_shown_as_replaced_and_keeps_its_released_outcome(store, systems):  # noqa: F811
    fields = {"shop": "title", "erp": "name"}
    for system, other, title in [("shop", "erp", "Kettle"), ("erp", "shop", "Teapot")]:
        systems[system].put("A", **{fields[system]: title})
        until(lambda: systems[other].get("A", fields[other]) == title)  # noqa: B023
        found = why(store, "A")["fields"][0]
        (earlier,) = found["others"]
        assert (found["source"], earlier["outcome"], earlier["replaced"]) == (system, "lost", True)
    assert [line for line in _why_lines(why(store, "A")) if line.startswith("  replaced") and "Kettle" in line]


@pytest.mark.long
@pytest.mark.parametrize("is_restarted", [False, True], ids=["idle", "restarted"])
def test_a_flow_is_not_degraded_for_the_time_before_it_had_work(hub, running, store, systems, is_restarted):  # noqa: F811
    clock.sleep(15)
    systems["shop"].answer = lambda write: Result("retry", "busy", retry_after=600)
    systems["erp"].put("A", name="Kettle")
    if is_restarted:
        clock.sleep(1)
        running.stop()
        clock.sleep(15)
        hub(FILE)
    clock.sleep(3)
    (row,) = (row for row in status(store)["flows"] if (row["system"], row["direction"]) == ("shop", "out"))
    assert row["lag"] and not row["degraded"], row
    until(lambda: any("no progress" in text for text in status(store)["warnings"]))


@pytest.mark.long
def test_an_outage_is_one_warning_about_verification_that_does_not_advise_giving_it_up(hub, tmp_path):
    office, branch = SQLite(tmp_path / "office.db"), SQLite(tmp_path / "branch.db")
    for table in "abc":
        office.run(f"CREATE TABLE {table} (sku text PRIMARY KEY)", f"INSERT INTO {table} VALUES ('A')")
    assert init(tmp_path, office, branch).code == 0
    state = hub((tmp_path / "hub.toml").read_text()).pipeline.state
    has(branch, "SELECT * FROM a, b, c", [("A", "A", "A")])
    branch.path.unlink()
    verify.verify(state, "branch", wait=0)
    until(lambda: [row["verification"]["state"] for row in status(state)["flows"]].count("failed") == 3)
    (warning,) = (text for text in status(state)["warnings"] if "cannot be verified" in text)
    assert "and 2 other flows are degraded" in warning and "The hub tries again." in warning
    assert "verify = false" not in warning
