"""How far a first copy is: in the status, in the log, and in the databases' estimates of their tables."""

import logging
from contextlib import closing

import pytest

import crdtsync.hub
from crdtsync.cli.commands.hub.status_report import short_lines
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connectors.sql import connector as sql_connector
from crdtsync.hub.operations import actions, totals
from crdtsync.hub.runtime.progress import Rows, Stage
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import rows, until
from tests.hub.whole_databases.databases import has, init, status_of

SIZES = {"a": 300, "b": 400, "c": 500}
TOTAL = sum(SIZES.values())


def fill(source, sizes=SIZES):
    for name, size in sizes.items():
        values = ", ".join(f"({id})" for id in range(1, size + 1))
        source.run(f"CREATE TABLE {name} (id bigint PRIMARY KEY)", f"INSERT INTO {name} VALUES {values}")
    return source


def stages(running):
    return {(stage["system"], stage["direction"]): stage for stage in status_of(running)["first_copy"]}


@pytest.fixture
def slow_scans(monkeypatch):
    def give_way(worker):
        yield 4 if worker.name.startswith("scan/main") else 0

    monkeypatch.setattr(Worker, "yield_to_critical", give_way)


@pytest.mark.long
@pytest.mark.parametrize("options", [[], ["--two-way"]], ids=["one", "two"])
def test_all_tables_are_counted_together_until_the_copy_ends(database, connect, slow_scans, caplog, options):
    caplog.set_level(logging.INFO, "crdtsync.hub")
    running, seen = connect(fill(database("sqlite", "main")), database("sqlite"), options=options), []
    while not (seen and not seen[-1]):
        clock.sleep(1)
        seen += [found] if (found := stages(running)) or seen else []
    assert {key for each in seen for key in each} == {("main", "in"), ("branch", "out")}
    for key in ("main", "in"), ("branch", "out"):
        of_stage = [each[key] for each in seen if key in each]
        done = [stage["done"] for stage in of_stage]
        assert done == sorted(done) and 0 < done[-1] <= TOTAL
        assert any(stage["per_second"] and stage["seconds_left"] for stage in of_stage)
        assert any(stage["total"] == TOTAL and stage["done"] < min(SIZES.values()) * 2 for stage in of_stage)
    assert "of about 1,200 rows read from main, " in caplog.text and "backfill is complete" not in caplog.text
    assert (
        caplog.text.count("all 1,200 rows read from main") == caplog.text.count("1,200 rows written to branch\n") == 1
    )
    until(lambda: not rows(running, state.PROGRESS), 2)


@pytest.mark.long
def test_the_end_of_reading_is_reported_before_that_of_writing(database, connect, slow_scans, caplog):
    caplog.set_level(logging.INFO, "crdtsync.hub")
    running = connect(fill(database("sqlite", "main"), {"a": 3}), target := database("sqlite"))
    until(lambda: running.pipeline.state.rows.get(state.PROGRESS + "main"), 60)
    clock.stall("progress/main")
    until(lambda: target.rows("select count(*) from a") == [(3,)], 60)
    clock.sleep(10)
    clock.stall()
    until(lambda: "all 3 rows written to branch" in caplog.text and "all 3 rows read from main" in caplog.text, 60)
    assert caplog.text.index("all 3 rows read") < caplog.text.index("all 3 rows written")


@pytest.mark.long
def test_a_copy_that_stands_still_keeps_its_rows_over_a_restart(database, connect, hub, slow_scans):
    target = database("sqlite")
    running = connect(fill(database("sqlite", "main")), target)
    until(lambda: stages(running).get(("branch", "out"), {}).get("done"), 60)
    actions.pause(running.pipeline.state, "branch")
    until(lambda: ("main", "in") not in stages(running), 60)
    (before,) = stages(running).values()
    running.stop()
    standing = before | {"per_second": 0, "seconds_left": None}
    assert list(stages(running).values()) == [standing] and 0 < before["done"] < before["total"] == TOTAL

    running = hub(running.config)
    clock.sleep(2)
    assert list(stages(running).values()) == [standing]
    line = next(line for line in short_lines(status_of(running)) if line.startswith("writing branch"))
    assert line.split()[2:] == [str(before["done"]), "of", "about", "1,200", "0", "-"]
    actions.resume(running.pipeline.state, "branch")
    has(target, "SELECT count(*) FROM c", [(SIZES["c"],)])
    until(lambda: not rows(running, state.PROGRESS))


def test_the_rate_is_recent_and_the_time_left_ignores_the_wait_for_the_first_rows():
    stage = Stage("erp", "out", 0)

    def pace(now, done, total=100_000):
        row = stage.observe(Rows(done, total, False), now)
        return row["per_second"], row["seconds_left"]

    assert pace(0, 0) == pace(100, 0) == (0, None)
    assert pace(101, 10) == (10, None)  # too few rows to tell
    assert pace(110, 10_000) == (1000, 90)
    assert pace(150, 20_000) == (250, 200)
    assert pace(160, 20_000, None)[1] is None
    assert pace(200, 20_000) == (0, None)


def test_partitions_add_up_and_the_slowest_decides_the_time():
    one = {"system": "erp", "direction": "in", "done": 1, "total": 10, "per_second": 3, "seconds_left": 3}
    other = one | {"done": 2, "per_second": 1, "seconds_left": 8}
    assert totals._first_copy([one, other]) == [other | {"done": 3, "total": 20, "per_second": 4}]
    assert totals._first_copy([one, other | {"total": None}])[0]["total"] is None


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "analyze"), [("postgres", "ANALYZE a"), ("mariadb", "ANALYZE TABLE a"), ("sqlite", "")]
)
def test_a_table_is_estimated_by_statistics_or_counted_while_it_is_small(
    database, tmp_path, monkeypatch, kind, analyze
):
    source = fill(database(kind, "main"), {"a": 300})
    assert init(tmp_path, source, database("sqlite")).code == 0
    config = crdtsync.hub.load(tmp_path / "hub.toml")
    (flow,) = (flow for flow in config.flows if flow.inbound)
    with closing(new_connector(config, flow.system)) as connector:
        # InnoDB may have made its statistics by now.
        assert connector.estimate(flow) == (pytest.approx(300, rel=0.1) if kind == "mariadb" else 300)
        monkeypatch.setattr(sql_connector, "COUNTED_MAX", 100)
        if analyze:
            source.run(analyze)
            assert connector.estimate(flow) == pytest.approx(300, rel=0.1)  # InnoDB's statistics are not exact
        else:
            with pytest.raises(NotImplementedError):
                connector.estimate(flow)
