"""The history of the last week."""

import pytest

from crdtsync.hub.config import described
from crdtsync.hub.kit.gauges import Gauge
from crdtsync.hub.operations import NotFound, Rejected, actions
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.trends import trends
from crdtsync.hub.rules.roles import MERGE
from crdtsync.hub.runtime.alerts import gauges, watcher
from crdtsync.hub.runtime.alerts.sampler import Sampler
from crdtsync.hub.runtime.alerts.unusual import unusual_flows
from crdtsync.hub.runtime.alerts.volumes import STEPS_NEEDED
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import trends as stored
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle
from tests.hub.whole_databases.databases import has

FILE = system("erp") + system("cache") + flow("erp", "in") + flow("cache", "out")
ENTITY = '[entities.item]\n{}\n[entities.item.fields]\nname = "lww"\nnote = "lww"\n'


@pytest.fixture(autouse=True)
def quick_looks(monkeypatch):
    monkeypatch.setattr(watcher, "SAMPLE_SECONDS", 0.3)
    monkeypatch.setattr(watcher, "REST_FACTOR", 0)
    for name in ("FIRST_SECONDS", "LOOK_SECONDS", "CALM_SECONDS"):
        monkeypatch.setattr(gauges, name, 0.2)


def known(running, name, figure):
    (row,) = trends(running.pipeline.state, 2, 15, name)["systems"]
    return [value for value in row[figure] if value is not None]


@pytest.mark.parametrize("partitions", ["", pytest.param("partitions = 2", marks=pytest.mark.long)])
def test_it_has_volume_latency_and_empty_values_also_after_a_restart(hub, systems, partitions):
    running = hub(ENTITY.format(partitions) + FILE)
    until(lambda: known(running, "erp", "count"), 60)
    for number in range(8):
        systems["erp"].put(str(number), name="Kettle", note="" if number % 2 else "dented")
    until(lambda: sum(known(running, "cache", "count")) == 8 and known(running, "erp", "empty_share"), 60)
    running.stop()
    running = hub(running.config)
    systems["erp"].delete("0")
    until(lambda: sum(known(running, "cache", "count")) == 9, 60)
    assert known(running, "cache", "p95_ms")
    steps = [step for _, step in stored.all_flows(running.pipeline.state, 0)]
    assert [sum(step.filled.get(name, 0) for step in steps) for name in ("name", "note")] == [8, 4]
    until(lambda: trends(running.pipeline.state)["levels"], 60)  # they come with a heartbeat
    found = trends(running.pipeline.state)
    assert (len(found["times"]), found["total"]["count"][0], found["flows"]) == (168, None, [])
    assert [(row["kind"], row["used"][-1] < row["limit"][-1]) for row in found["levels"]] == [("disk", True)]


def test_the_highest_lag_of_a_step_stays(hub, systems):
    running = ready(hub(ENTITY.format("") + FILE))
    actions.pause(running.pipeline.state, "cache")
    settle(running)
    for key in "ABC":
        systems["erp"].put(key, name="Kettle")
    clock.sleep(3)
    actions.resume(running.pipeline.state, "cache")
    until(lambda: sum(known(running, "cache", "count")) == 3)
    assert max(known(running, "cache", "lag")) == 3 and max(known(running, "cache", "lag_seconds")) > 2


def test_old_steps_are_removed_and_wrong_arguments_refused(hub, systems):
    running = hub(ENTITY.format("") + FILE)
    store, old = running.pipeline.state, stored.step_of(clock.time() - 9 * 86_400)
    stored.save_levels(store, stored.Levels(old, {}))
    stored.save_flows(store, old, [stored.FlowStep("erp.item", "in", 5)])
    until(lambda: old not in stored.recorded_steps(store))
    assert not stored.load_flows(store, old)
    with pytest.raises(Rejected, match="15, 30"):
        trends(store, step_minutes=7)
    with pytest.raises(NotFound, match="erp, cache"):
        trends(store, system="crm")


@pytest.mark.long
def test_postgres_reports_its_slot_and_its_ranges(database, connect):
    source, target = database("postgres"), database("postgres")
    source.run("CREATE TABLE customer (id serial PRIMARY KEY, name text)", "INSERT INTO customer (name) VALUES ('ann')")
    running = connect(source, target, options=["--two-way"])
    has(target, "SELECT name FROM customer", [("ann",)])

    def kinds():
        return sorted(row["kind"] for row in trends(running.pipeline.state, 1)["levels"])

    until(lambda: kinds() == ["disk", "ids", "ids", "slot", "slot"], 60)


def test_a_source_that_has_fallen_silent_degrades_only_a_hub_whose_file_asks_for_that(hub, systems):
    text = ENTITY.format("") + FILE
    running = ready(hub(text))
    running.stop()
    store, now = running.pipeline.state, stored.step_of(clock.time())
    for age in range(1, STEPS_NEEDED + 2):
        stored.save_levels(store, stored.Levels(now - age * stored.STEP, {}))
        busy = [stored.FlowStep("erp.item", "in", changes=50, busy_minutes=10)]
        stored.save_flows(store, now - age * stored.STEP, busy if age > 4 else [])
    running = hub(text)
    until(lambda: status(store)["notes"] and status(store)["state"] == "healthy")
    assert "erp has had 0 changes" in status(store)["notes"][0]
    running.stop()
    running = hub("[hub.unusual]\n" + text)
    until(lambda: status(store)["state"] == "degraded")
    (alert,) = status(store)["alerts"]
    assert (alert["condition"], alert["system"]) == ("low_volume", "erp")
    assert alert["text"].startswith("erp has had 0 changes in an hour. At that time it usually has at least 200. ")
    running.stop()
    beats = dict(store.rows.items(state.HEARTBEATS))
    for node, beat in beats.items():  # without the task that would end the warning
        store.rows.put(state.HEARTBEATS + node, beat | {"stopped": False, "roles": [MERGE], "workers": {}})
    assert status(store)["warnings"] == []
    hub('[hub.unusual]\nignore = ["erp"]\n' + text)
    until(lambda: status(store)["state"] == "healthy")


@pytest.mark.long
def test_a_column_that_a_migration_has_dropped_is_not_reported_as_empty(database, connect):
    source, target = database("sqlite"), database("sqlite")
    source.run(
        "CREATE TABLE item (code text PRIMARY KEY, name text, note text)", "INSERT INTO item VALUES ('A', '', '')"
    )
    running = connect(source, target)
    store, now = running.pipeline.state, stored.step_of(clock.time())
    until(lambda: described.load(store, "item"))
    source.run("ALTER TABLE item DROP COLUMN note")
    until(lambda: [column.name for column in described.load(store, "item").columns] == ["code", "name"], 60)
    running.stop()
    (reader,) = (each.name for each in running.config.flows if each.inbound)
    for age in range(1, STEPS_NEEDED + 2):
        filled = {"name": 50, "note": 50} if age > 8 else {"name": 0}
        stored.save_levels(store, stored.Levels(now - age * stored.STEP, {}))
        stored.save_flows(store, now - age * stored.STEP, [stored.FlowStep(reader, "in", sampled=50, filled=filled)])
    assert list(unusual_flows(running.config, store, {})) == [f"empty_values/{reader}/name"]


def test_a_graph_shows_the_peak_of_a_level(hub, systems):
    running = hub(ENTITY.format("") + FILE)
    running.stop()
    sampler = Sampler(running.config, running.pipeline.state)
    for used in (10, 90, 20):
        sampler.record([Gauge("slot", "erp", "main", used, 100)])
    (row,) = trends(running.pipeline.state, 2, system="erp")["levels"]
    assert max(filter(None, row["used"])) == 90
