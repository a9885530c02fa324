"""The suite: its targets and time budget, its table and overview plot, older results, and publishing a run."""

from __future__ import annotations

import json
import os
import re
import shutil
import time
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import msgspec
import pytest

from benchmarks import publish
from crdtsync.cli.main import main
from crdtsync.devtools.bench import overview, runner, table, workload
from crdtsync.devtools.bench.adapters import adapter
from crdtsync.devtools.bench.adapters.embedded import Embedded
from crdtsync.devtools.bench.drivers import driver, large_store
from crdtsync.devtools.bench.report import latest, markdown
from crdtsync.devtools.bench.results import Check, Sample, load, save
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.targets import complete, verdicts
from crdtsync.errors import ConfigError
from tests.devtools.bench import synthetic
from tests.devtools.bench.test_everyday import failed, sample

DATA = Path(__file__).parent / "data"


class FakeSamples:
    """Replaces the sample processes. Each takes `seconds` on a fake clock, and reports 1 for every figure."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
        self.now, self.seconds = 0.0, seconds
        self.tasks: list[Task] = []
        clock = {"monotonic": lambda: self.now, "perf_counter": time.perf_counter}
        monkeypatch.setattr(runner, "time", type("Clock", (), clock))
        monkeypatch.setattr(runner, "process", self.process)
        monkeypatch.setattr(runner, "adapter", lambda name: Embedded)
        monkeypatch.setattr(runner.machine, "commit", lambda: "abc")

    def process(self, task: Task, timeout: float) -> Sample:
        self.now += self.seconds
        self.tasks.append(task)
        return Sample(dict.fromkeys(driver(task.driver).UNITS, 1.0), [Check("it is right", True)])


def copy_documents(root: Path) -> None:
    for name in (publish.PAGE, publish.PROFILES, publish.PLOT, publish.README):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(publish.ROOT / name, root / name)


def test_suite_has_every_target_with_its_goal() -> None:
    goals: dict[str, list[str]] = {}
    for row in complete([]):
        goals.setdefault(row.target.id, []).append(table.goal(row) + " of the peer" * row.target.relative)
    ratios = {
        "C1": "≥ 5.1", "E1": "≥ 2", "E3": "≥ 1.5", "E4": "≥ 1", "E5": "≥ 0.5", "E6": "≥ 0.9", "E7": "≥ 2",
        "G1": "≥ 4", "G2": "≥ 4", "G3": "≥ 4", "G4": "≥ 4",
        "H3": "≥ 0.5", "H5": "≥ 0.35", "H6": "≥ 0.2", "H7": "≤ 1.3", "H9": "≥ 0.9", "H10": "≥ 1",
        "H14": "≥ 0.9", "H17": "≥ 1", "H18": "≥ 0.7",
        "S2": "≤ 2.5", "S4": "≥ 0.8", "S5": "≥ 1", "S6": "≥ 1.2", "S7": "≤ 2", "S8": "≥ 1.5", "S9": "≥ 3",
        "S12": "≥ 1.5",
        "L1": "≤ 0.7", "Q1": "≥ 1.5", "Q3": "≥ 1", "Q4": "≥ 0.8",
    }  # fmt: skip
    assert goals == {id: [f"{goal} of the peer"] for id, goal in ratios.items()} | {
        "E2": ["≥ 2 of the peer"] * 3, "H1": ["≥ 2 of the peer", "≥ 10,000/s"], "H2": ["≤ 100 ms"],
        "H8": ["≥ 0.95 of the peer", "≥ 20"], "S10": ["≥ 1 of the peer", "≤ 2 of the peer"],
        "H12": ["≥ 0.35 of the peer", "≥ 0.3 of the peer"], "H13": ["≥ 0.7 of the peer", "≥ 0.6 of the peer"],
        "H15": ["≥ 1.5 of the peer"] * 2, "H19": ["≤ 1.3 of the peer"] * 2 + ["≤ 500 MB"] * 2,
        "H20": ["≥ 0.9 of the peer"] * 4, "H21": ["≥ 0.95 of the peer"],
        "H22": ["≤ 0 transactions", "≤ 1.2 of the peer", "≤ 100 ms"], "H23": ["≤ 0.25 of the peer"],
        "L2": ["≤ 0.05", "≤ 0.3"], "L3": ["≤ 0.5", "≤ 1"], "L4": ["≤ 4", "≤ 5"], "L5": ["≤ 0.5", "≤ 1"],
        "W1": ["≤ 1 trips"] * 2, "W2": ["≤ 30 trips"] * 2, "W3": ["≤ 40 trips"] * 2, "W4": ["≤ 400 trips"] * 2,
        "W5": ["≤ 5 MB"] * 2, "W6": ["≤ 3 connections"] * 2,
        "W7": ["≤ 100 ms"], "W8": ["≤ 1 of the peer"], "W9": ["≤ 10 MB"],
        "W10": ["≤ 1.1 of the peer"], "W11": ["≤ 1.2 of the peer"],
        "S11": ["≥ 1.2 of the peer", "≤ 1.5 of the peer"],
        "R1": ["≥ 1 of the peer"] * 5, "R2": ["≥ 0.8 of the peer"] * 5, "R3": ["≥ 0.7 of the peer"] * 2,
        "H11": ["≥ 1.8 of the peer", "≥ 1.8 of the peer"], "H24": ["≤ 1.5"], "H25": ["≤ 2"],
        "Q2": ["≥ 0.8 of the peer", "≥ 0.5 of the peer"], "Q5": ["≥ 0.8 of the peer", "≥ 0.5 of the peer"],
        "H4": ["≤ 1.25", "≤ 1.25", "≤ 400 MB"], "S1": ["≤ 15 s"], "S3": ["≤ 300 MB"], "S13": ["≤ 2"],
    }  # fmt: skip
    assert [id for id in goals if id.startswith("S")][-4:] == ["S10", "S11", "S12", "S13"]
    assert all(bool(each.targets) == bool(each.suite) for each in map(workload.find, workload.names()))
    assert sum(each.suite.seconds for each in workload.suite() if each.suite) <= 25 * 60


@pytest.mark.parametrize(
    ("seconds", "options", "samples"),
    [(0.1, [], 5), (1.4, [], 4), (100.0, [], 3), (100.0, ["--repetitions", "7"], 7)],
)
def test_budget_limits_only_the_samples_that_no_target_needs(
    seconds: float, options: list[str], samples: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake = FakeSamples(monkeypatch, seconds)
    assert main(["bench", "run", "merge", "--size", "suite", "--out", str(tmp_path), *options]) == 0
    assert [task.system for task in fake.tasks] == ["crdtsync-store", "loro"] * samples  # within 12 s, if possible
    assert latest(tmp_path)[0].repetitions == samples


def test_named_workload_runs_on_all_systems_at_its_default_size(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake = FakeSamples(monkeypatch, 100.0)
    assert main(["bench", "run", "durable-one", "--out", str(tmp_path)]) == 0
    found = workload.find("durable-one")
    assert [(task.system, task.params) for task in fake.tasks] == [(name, found.params) for name in found.systems] * 6


@pytest.mark.long
def test_suite_is_run_reported_and_published(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    FakeSamples(monkeypatch, 100.0)
    out, root = tmp_path / "out", tmp_path / "tree"
    assert main(["bench", "run", "--out", str(out)]) == 0
    assert main(["bench", "report", str(out)]) == 0
    printed = capsys.readouterr().err
    assert "not judged" not in printed and "S3: The run was scaled down (`overwrites` is " in printed

    copy_documents(root)
    shutil.copytree(DATA, root / publish.RESULTS)
    (merge,) = out.glob("merge-*.json")
    good = load(merge)
    wrong = load(merge)
    wrong.systems["loro"].samples[0].checks = [Check("it is right", False)]
    for bad in (wrong, *(msgspec.structs.replace(good, **change) for change in ({"size": "quick"}, {"ended": "^C"}))):
        save(bad, merge)
        with pytest.raises(ConfigError, match=r"no complete and correct run of: merge\."):
            publish.main([str(out)], root)
        assert sorted(os.listdir(root / publish.RESULTS)) == sorted(os.listdir(DATA))

    save(good, merge)
    publish.main([str(out)], root)
    assert set(os.listdir(root / publish.RESULTS)) == {f"{each.name}-suite.json" for each in workload.suite()}
    assert "| S9 | merge rows received from another node | 1/s | Loro 1/s | 1 |  | ≥ 3 | 3: 1 to 1 | no |" in (
        (root / publish.PAGE).read_text()
    )
    readme = (root / publish.README).read_text()
    assert readme.count(" is about as fast |") == len(publish.HEADLINES)
    assert f"|---|---|---|\n| {publish.CLUSTER}: counters" in readme
    assert readme.count("Loro keeps nothing on disk, and its map stands in for the set.") == 1


@pytest.mark.long
def test_only_the_workloads_that_ran_again_are_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    FakeSamples(monkeypatch, 100.0)
    first, second, root = tmp_path / "first", tmp_path / "second", tmp_path / "tree"
    copy_documents(root)
    assert main(["bench", "run", "--out", str(first)]) == 0
    for path in first.iterdir():
        save(msgspec.structs.replace(load(path), started="2020-01-01T10:00:00+00:00"), path)
    publish.main([str(first)], root)
    before = {path.name: path.read_bytes() for path in (root / publish.RESULTS).iterdir()}

    monkeypatch.setattr(runner.machine, "commit", lambda: "def")
    again = ["bench", "run", "hub-tables", "--size", "suite", "--out"]
    for name, options in (("alone", ["--system", "hub-one-way"]), ("changed", ["--param", "at_once=1000"])):
        assert main([*again, str(tmp_path / name), *options]) == 0
        with pytest.raises(ConfigError, match=r"no complete and correct run of: hub-tables\."):
            publish.main([str(tmp_path / name)], root)
    assert main([*again, str(second)]) == 0
    publish.main([str(second)], root)
    publish.main([str(first)], root)  # an older run replaces nothing

    after = {path.name: path.read_bytes() for path in (root / publish.RESULTS).iterdir()}
    assert [name for name in before | after if before.get(name) != after.get(name)] == ["hub-tables-suite.json"]
    page = (root / publish.PAGE).read_text()
    assert "The results come from 2 separate runs, of commits abc, def." in page
    assert re.search(r"2020-01-01 at 10:00 UTC measured C1, .* H4, H7, .* S12, .* W11\. .* commit abc\.", page)
    assert re.search(r" measured H5, H6, H8, H9, H10, H11, H17\. .* commit def\.", page)


def test_published_samples_are_judged_by_the_present_targets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    FakeSamples(monkeypatch, 100.0)
    assert main(["bench", "run", "redis-scripts", "--size", "suite", "--out", str(tmp_path / publish.RESULTS)]) == 0
    (path,) = (tmp_path / publish.RESULTS).iterdir()
    path.write_text(path.read_text().replace('"floor": 0.4', '"floor": 0.1'))
    assert [target.floor for target in load(path).workload.targets] == [0.1, 0.1]
    runs = publish.published_runs(tmp_path)
    assert [row.target.floor for row in verdicts(runs)] == [0.4, 0.4]
    assert "Loro" not in publish.headlines(runs)  # work that was not measured has no row and no note


def test_result_of_an_earlier_method_is_marked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    FakeSamples(monkeypatch, 100.0)
    assert main(["bench", "run", "record-writes", "--size", "suite", "--out", str(tmp_path)]) == 0
    (run,) = latest(tmp_path)
    assert publish.publishable(run) and table.footnotes(verdicts([run])) == []
    run.workload = msgspec.structs.replace(run.workload, revision=run.workload.revision - 1)
    assert not publish.publishable(run) and table.footnotes(verdicts([run])) == [f"E1: {table.OUTDATED}"]


@pytest.mark.parametrize(
    ("bounds", "cells"),
    [
        ({"floor": 50.0, "least": 100.0}, ["≥ 50/s", "≥ 100/s", "yes"]),
        ({"floor": 100.0, "least": 200.0}, ["≥ 100/s", "≥ 200/s", "floor only"]),
        ({"floor": 150.0, "least": 200.0}, ["≥ 150/s", "≥ 200/s", "no"]),
        ({"floor": 150.0, "most": 50.0}, ["≤ 150/s", "≤ 50/s", "floor only"]),
        ({"floor": 80.0, "most": 50.0}, ["≤ 80/s", "≤ 50/s", "no"]),
    ],
)
def test_floor_is_shown_and_judged_beside_the_goal(bounds: dict[str, float], cells: list[str]) -> None:
    target = workload.Target(id="X1", what="a rate", figure="rate", **bounds)
    (row,) = verdicts([synthetic.run({"crdtsync": synthetic.measured([100.0] * 5)}, (target,))])
    found = dict(zip(table.COLUMNS, table.cells(row), strict=True))
    assert [found["floor"], found["goal"], found["met"]] == cells


def test_floor_without_one_goal_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "own.toml"
    path.write_text((workload.PACKAGED / "hub-size.toml").read_text().replace("most = 1.3", ""))
    with pytest.raises(ConfigError, match="target H7 has a floor, so it needs exactly one of least and most"):
        workload.load(path)


def test_smaller_run_is_marked_and_a_quick_one_is_not_judged() -> None:
    target = msgspec.structs.replace(synthetic.TARGETS[0], scale={"seconds": 1000}, against="Peer")
    ours, peer = synthetic.measured([10.0, 30.0, 20.0, 20.0, 20.0]), synthetic.measured([20.0] * 5)
    small, full = (synthetic.run({"crdtsync": ours, "peer": peer}, (target,)) for _ in range(2))
    (row,) = verdicts([small])
    assert table.cells(row)[2:] == ["20/s", "Peer 20/s", "1", "", "≥ 0.5", "5: 0.5 to 1.5", "yes, scaled down"]
    assert table.footnotes([row]) == [
        "P2: The run was scaled down (`seconds` is 1 instead of 1,000). `crdtsync bench run made` runs the full size."
    ]
    full.params = {"seconds": 1000.0}
    assert [table.cells(row)[-1] for row in verdicts([small, full])] == ["yes"]
    full.size = "quick"
    assert table.footnotes(verdicts([full])) == ["P2: Not judged (the quick size only checks that a workload runs)."]


@pytest.mark.parametrize(
    ("bounds", "doublings"),
    [({"least": 50.0}, 1), ({"least": 400.0}, -2), ({"most": 50.0}, -1), ({"most": 200.0}, 1), ({"least": 1.0}, 3)],
)
def test_bar_points_right_if_the_goal_is_met(bounds: dict[str, float], doublings: int) -> None:
    target = workload.Target(id="X1", what="a < b", figure="rate", **bounds)
    rows = verdicts([synthetic.run({"crdtsync": synthetic.measured([100.0] * 5)}, (target,))])
    colour = overview.MET if doublings > 0 else overview.MISSED
    (bar,) = ElementTree.fromstring(overview.overview(rows)).findall(f"{{*}}rect[@fill='{colour}']")
    goal, step = (overview.LEFT + overview.RIGHT) / 2, (overview.RIGHT - overview.LEFT) / 6
    left = float(bar.attrib["x"])
    assert [left, left + float(bar.attrib["width"])] == sorted([goal, goal + doublings * step])


def test_older_results_are_judged_by_the_current_targets(tmp_path: Path) -> None:
    runs = latest(DATA)
    assert [(row.target.id, row.met) for row in verdicts(runs)] == [("S9", "no")]  # not the S1 to S4 of many-rows
    assert "141 [141, 141] s" in markdown(runs)
    own = json.loads((DATA / "merge-format-1.json").read_text())
    own["workload"]["title"] = "A user's own workload of the same name"
    (tmp_path / "own.json").write_text(json.dumps(own))
    assert {row.target.id for row in verdicts(latest(tmp_path))} == {"P4"}


@pytest.mark.long
@pytest.mark.parametrize("size", ["", "short-"])
@pytest.mark.parametrize("store", ["crdtsync", "sqlite"])
def test_load_that_skips_a_record_is_noticed(
    store: str, size: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    system = f"{store}-{size}records"
    kind: Any = adapter(system)
    real = kind.loader
    monkeypatch.setattr(kind, "loader", lambda self, records, count: real(self, dict([*records.items()][1:]), count))
    assert len(failed(sample(f"{size}record-load", system, tmp_path).checks)) == 2


@pytest.mark.long
def test_large_store_that_lacks_its_last_writes_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real = large_store.latest_values
    monkeypatch.setattr(large_store, "latest_values", lambda seed, params, killed: real(seed, params, True))
    checks = sample("large-store", "lmdb-size", tmp_path).checks  # this system makes no writes before a kill
    assert failed(checks) == ["a fresh process reads what was written last"]
