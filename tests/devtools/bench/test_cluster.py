"""`crdtsync bench cluster`: its figures, checks, targets and plots, and the bucket that it borrows."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import crdtsync
from crdtsync.devtools.bench import runner
from crdtsync.devtools.bench.adapters.clusters import LoroCluster
from crdtsync.devtools.bench.cluster.members import Member
from crdtsync.devtools.bench.cluster.running import borrowed
from crdtsync.devtools.bench.cluster.workloads import LORO, NODES, workload_of
from crdtsync.devtools.bench.cluster.writes import Load, checks
from crdtsync.devtools.bench.drivers import cluster
from crdtsync.devtools.bench.report import latest
from crdtsync.devtools.bench.results import Check, Sample
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.targets import verdicts
from tests.cli.running import PATIENCE, Done, call, environment
from tests.devtools.bench.test_suite import FakeSamples
from tests.system.integration.waiting import until

TYPES = ("gcounter", "pncounter", "orset", "lwwregister")


def bench(out: Path, *options: str) -> Done:
    return call("bench", "cluster", "--out", str(out), *options)


def test_small_cluster_is_measured_and_checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CRDTSYNC_NODE", str(tmp_path))  # it is ignored
    monkeypatch.setattr(LoroCluster, "missing", lambda: "it has a test of its own")
    done = bench(tmp_path, "--quick", "--nodes", "2", "--type", "orset", "--skew", "0.99")
    assert done.code == 0, done.err
    (run,) = latest(tmp_path)
    (sample,) = run.systems[NODES].samples
    assert sample.figures.keys() == cluster.FIGURES.keys() - {"delay_p95"} and min(sample.figures.values()) > 0
    assert [check.ok for check in sample.checks] == [True] * 3
    assert done.out.splitlines()[-1].split()[:3] == ["orset", "2", "crdtsync"]
    assert "<svg" in (tmp_path / "report.html").read_text()


@pytest.mark.long
def test_default_is_the_measurement_of_the_targets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake = FakeSamples(monkeypatch, 1.0)
    done = bench(tmp_path)
    shape = {"nodes": "3", "writes": 200_000, "keys": 10_000, "skew": 0.0, "probes": 200}
    expected = [(system, shape | {"type": kind}) for kind in TYPES for system in (NODES, LORO) * 3]
    assert [(task.system, task.params) for task in fake.tasks] == expected
    rows = [" ".join(line.split()) for line in done.err.splitlines() if line.startswith("G")]
    assert [row[:2] for row in rows] == ["G1", "G2", "G3", "G4"]
    for row, floor in zip(rows, (2, 2, 2, 2.4), strict=True):
        assert row.endswith(f"Loro 1/s 1 ≥ {floor} ≥ 4 3: 1 to 1 no")
    assert "Loro keeps nothing on disk, and its map stands in for the set." in done.err


def test_suite_judges_each_type_by_its_own_figures_and_checks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrong = ""

    def measured(task: Task, params: cluster.Params, count: int) -> Sample:
        rate = 1.0 + TYPES.index(params.type) if task.system == NODES else 1.0
        return Sample({"cpu_rate": rate}, [Check("it is right", params.type != wrong)])

    FakeSamples(monkeypatch, 1.0)
    monkeypatch.setattr(cluster, "_measure_cluster", measured)
    monkeypatch.setattr(runner, "process", lambda task, _: cluster.measure(task, cluster.Params(**task.params)))
    command = ("bench", "run", "cluster", "--size", "suite", "--out", str(tmp_path))
    done = call(*command)
    assert done.code == 0 and "G1, G2, G3, G4: Loro keeps nothing on disk, and its map stands in" in done.err
    rows = [(row.target.id, row.ratio, row.floor_met, row.met) for row in verdicts(latest(tmp_path))]
    assert rows == [("G1", 1, False, "no"), ("G2", 2, True, "no"), ("G3", 3, True, "no"), ("G4", 4, True, "yes")]
    wrong = "orset"
    done = call(*command)
    assert done.code == 5 and "WRONG: OR-sets: it is right" in done.err


@pytest.mark.long
@pytest.mark.parametrize(
    ("changes", "figures"),
    [({"writes": 10}, ["cpu_rate"]), ({"nodes": "1-5"}, ["cpu_rate@3"]), ({"nodes": "4"}, []), ({"skew": 1.0}, [])],
)
def test_target_applies_only_to_its_shape_of_load(changes: dict[str, Any], figures: list[str]) -> None:
    assert [target.figure for target in workload_of("orset", "default", changes).targets] == figures


@pytest.mark.long
def test_range_of_nodes_is_plotted_beside_the_peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def measured(task: Task, params: cluster.Params, count: int) -> Sample:
        return Sample({"cpu_rate": 1000.0 * count}, [Check("it is right", task.system == NODES)])

    FakeSamples(monkeypatch, 1.0)
    monkeypatch.setattr(runner, "adapter", lambda name: type("Named", (LoroCluster,), {"title": name}))
    monkeypatch.setattr(LoroCluster, "missing", lambda: "")
    monkeypatch.setattr(LoroCluster, "version", lambda: "1")
    monkeypatch.setattr(cluster, "_measure_cluster", measured)
    monkeypatch.setattr(runner, "process", lambda task, _: cluster.measure(task, cluster.Params(**task.params)))
    done = bench(tmp_path, "--nodes", "1-5")
    assert done.code == 5 and done.out.count("WRONG") == done.out.count("passed") == 20
    page = (tmp_path / "report.html").read_text().partition("</table>")[2]  # after the targets and their plot
    assert page.count("<polyline") == 8
    assert all(page.count(f'"middle">{count}</text>') == 4 for count in range(1, 6))


@pytest.mark.long
@pytest.mark.parametrize("kind", TYPES)
def test_checks_notice_a_lost_write(kind: str, tmp_path: Path) -> None:
    load = Load(kind, writes=40, keys=5, skew=0.0, seed=1)
    with crdtsync.open(tmp_path) as node:

        def values_after(bucket: str, lost: int) -> list[Any]:
            for number in range(2):
                for key, method, argument in list(load.of(number))[: load.writes - lost]:
                    getattr(getattr(node.bucket(bucket), kind)(load.names()[key]), method)(argument)
            return Member(node, node.bucket(bucket), load).values()

        whole, lacking = values_after("whole", 0), values_after("lacking", 1)
    assert [check.ok for check in checks(load, [whole, whole])] == [True, True]
    assert [check.ok for check in checks(load, [whole, lacking])] == [False, True]
    assert [check.ok for check in checks(load, [lacking, lacking])] == [True, False]


@pytest.mark.long
def test_skew_favours_the_first_keys() -> None:
    even, skewed = (Counter(write.key for write in Load("gcounter", 5000, 10, skew, 1).of(0)) for skew in (0.0, 2.0))
    assert max(even.values()) < 600 and skewed[0] > 3000


@pytest.mark.long
@pytest.mark.skipif(bool(LoroCluster.missing()), reason=LoroCluster.missing())
@pytest.mark.parametrize("kind", TYPES)
def test_loro_converges_to_the_same_values(kind: str, tmp_path: Path) -> None:
    params: Any = workload_of(kind, "quick", {"nodes": "2"}).params
    sample = cluster.measure(Task("cluster", LORO, params, str(tmp_path), 1), cluster.Params(**params))
    assert [check.ok for check in sample.checks] == [True, True] and sample.figures["wire_bytes"] > 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        *((["--nodes", text], "from 1 to 32") for text in ("0", "5-1", "33", "three", "")),
        (["--skew", "nan"], "skew"), (["--keys", "0"], "--keys"), (["--bucket", "b"], "Name its nodes with --node"),
        (["--nodes", "2", "--node", "somewhere"], "Pass only one"),
    ],
)  # fmt: skip
def test_bad_options_are_refused(options: list[str], complaint: str, tmp_path: Path) -> None:
    done = bench(tmp_path, *options)
    assert done.code == 2 and complaint in done.err


class Running(NamedTuple):
    """Two nodes in this process, which hold an application's key, and the options that name them."""

    nodes: list[crdtsync.Node]
    options: list[str]

    def keys(self) -> list[list[str]]:
        return [[key for name in node.buckets() for key in node.bucket(name).keys()] for node in self.nodes]  # noqa: SIM118


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    with ExitStack() as stack:
        first = stack.enter_context(crdtsync.open(tmp_path / "a", listen="127.0.0.1:0"))
        second = stack.enter_context(crdtsync.open(tmp_path / "b", listen="127.0.0.1:0", join=[first.address]))
        first.lwwregister("theirs").set(1)
        second.wait_for(first.token(), PATIENCE)
        servers = [stack.enter_context(crdtsync.serve(node)) for node in (first, second)]
        yield Running([first, second], [f"--node={server.address}" for server in servers])


@pytest.mark.long
def test_running_cluster_is_measured_and_left_as_it_was(running: Running, tmp_path: Path) -> None:
    options = ("--quick", "--writes", "100", "--type", "gcounter", "--type", "orset", "--repetitions", "2")
    done = bench(tmp_path / "out", *running.options, *options)
    assert done.code == 0, done.err
    assert running.keys() == [["theirs"]] * 2
    assert [run.figures for run in latest(tmp_path / "out")] == [["rate", "lag", "delay_p50"]] * 2


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_bucket_is_emptied_after_a_signal(number: int, running: Running, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "crdtsync", "bench", "cluster", "--writes", "100000", "--out", str(tmp_path)]
    with subprocess.Popen([*command, *running.options], stderr=subprocess.PIPE, text=True, env=environment()) as child:
        try:
            until(lambda: child.poll() is not None or len(running.keys()[0]) >= 100, PATIENCE)
            assert child.poll() is None
        finally:
            child.send_signal(number)
        said = child.communicate(timeout=PATIENCE)[1]
    assert child.returncode == 128 + number, said
    assert running.keys() == [["theirs"]] * 2


def test_a_key_that_an_application_writes_to_the_bucket_meanwhile_stays(running: Running) -> None:
    with crdtsync.connect(running.options[0].removeprefix("--node=")) as client, borrowed([client], "jobs", print):
        client.bucket("jobs").lwwregister("job:1").set("due")
    assert sorted(running.keys()[0]) == ["job:1", "theirs"]


@pytest.mark.long
def test_wrong_bucket_or_nodes_are_refused_and_nothing_is_left(running: Running, tmp_path: Path) -> None:
    with crdtsync.open(tmp_path / "stranger") as stranger, crdtsync.serve(stranger) as server:
        for options, complaint in (
            (["--bucket", "default"], "something else uses it"),
            (running.options[:1], "Name each node once"),
            ([f"--node={server.address}", "--timeout", "1"], "did not reach"),
        ):
            done = bench(tmp_path / "out", *running.options[:1], *options)
            assert done.code == 2 and complaint in done.err
    assert running.keys() == [["theirs"]] * 2
