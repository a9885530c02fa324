"""Verification and `reconcile` compare derived records with their query."""

import pytest

from crdtsync.cli.commands.hub.records import _reconcile_lines
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.runtime import merging
from crdtsync.hub.stages.derived import records
from crdtsync.hub.stages.derived.sources import Source
from tests.hub.derived.test_hub import NAMES, delivered, hub_file
from tests.hub.helpers import ready, until

RIGHT = {key: {"id": key, "name": "Pot", "category": "Tea"} for key in "ABCD"}


@pytest.fixture
def running(hub, systems, monkeypatch):
    """A hub with the records RIGHT, which takes small steps."""
    monkeypatch.setattr("crdtsync.query.views.view.PARTITIONS_AT_ONCE", 3)
    systems["erp"].put("1", "category", name="Tea")
    for key in RIGHT:
        systems["erp"].put(key, "product", name="Pot", category=1)
    running = ready(hub(hub_file({"names": (["id"], NAMES)}, ("product", "category"))))
    until(lambda: len(delivered(systems, "names")) == len(RIGHT))
    return running


@pytest.fixture
def damaged(running, monkeypatch):
    """Three of the hub's rows are wrong, and three writes of a service have gone unnoticed."""
    monkeypatch.setattr(merging, "service_writes", lambda *_: {})
    records.write(running.pipeline, "names", {"A": RIGHT["A"] | {"name": "Urn"}, "B": None, "Y": {"id": "Y"}})
    running.node.map("names:C").update({"note": "by a service"})
    running.node.delete("names:D")
    running.node.map("names:Z").update({"name": "Invented"})
    return running


def stored(running):
    return {item.key.removeprefix("names:"): item.value for item in running.node.items("names:")}


def reconcile(running, **options):
    (row,) = Reconciler(running.pipeline.state, running.config).with_store("names", **options)
    return row


def test_verify_repairs_and_counts_what_differs(damaged, systems):
    (row,) = verify(damaged.pipeline.state, "names", wait=20)
    assert (row["flow"], row["state"], row["records"], row["repaired"]) == ("(query).names", "verified", 4, 6)
    assert stored(damaged) == RIGHT
    until(lambda: delivered(systems, "names") == {key: {"name": "Pot", "category": "Tea"} for key in RIGHT})
    row, *flows = verify(damaged.pipeline.state, wait=20)
    assert (row["flow"], row["done"], row["repaired"], len(flows)) == ("(query).names", True, 0, 3)


def test_a_regular_pass_repairs_it_unasked(damaged, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.stages.derived.verification.EVERY", 0)
    monkeypatch.setattr("crdtsync.hub.tasks.budget.SHARE", 1)
    until(lambda: stored(damaged) == RIGHT)


def test_reconcile_lists_the_differences_and_has_them_repaired(damaged):
    row = reconcile(damaged)
    assert sorted((each["key"], each["kind"], each["field"]) for each in row["differences"]) == [
        ("A", "differing", "name"),
        ("B", "missing", ""),
        ("C", "differing", "note"),
        ("D", "missing", ""),
        ("Y", "extra", ""),
        ("Z", "extra", ""),
    ]
    assert next(_reconcile_lines(row)) == "names against its query: read 4 records, 2 missing, 2 extra, 2 differing."
    assert reconcile(damaged, fix=True)["queued"] == 6
    until(lambda: stored(damaged) == RIGHT)
    assert reconcile(damaged)["different"] == 0


def test_a_change_that_the_copy_has_missed_is_found(running, systems, monkeypatch):
    changed_keys, missed = Source.changed_keys, []

    def without_categories(self, *arguments, **options):
        keys = changed_keys(self, *arguments, **options)
        missed.extend(keys if self.entity == "category" else ())
        return [] if self.entity == "category" else keys

    monkeypatch.setattr(Source, "changed_keys", without_categories)
    systems["erp"].put("1", "category", name="Teas")
    until(lambda: missed)
    assert reconcile(running)["differing"] == 4
    assert verify(running.pipeline.state, "names", wait=20)[0]["repaired"] == 1
    assert {row["category"] for row in stored(running).values()} == {"Teas"}


def test_changes_in_flight_are_no_repairs(running, systems):
    for number in range(3):
        for key in RIGHT:
            systems["erp"].put(key, "product", name=f"Pot {number}")
        (row,) = verify(running.pipeline.state, "names", wait=20)
        assert (row["done"], row["repaired"]) == (True, 0)


def test_a_row_that_cannot_be_a_record_is_drift(hub, systems):
    for key in "AB":
        systems["erp"].put(key, "product", code="same")
    running = ready(hub(hub_file({"names": (["id"], "select code as id from product")}, ["product"])))
    until(lambda: running.context.progress.derived.has_reached("names", 1))
    (row,) = verify(running.pipeline.state, "names", wait=20)
    assert row["state"] == "drift" and "Several rows have the key 'same'" in row["detail"]
    assert [reconcile(running, fix=True)[count] for count in ("invalid", "queued")] == [1, 0]
