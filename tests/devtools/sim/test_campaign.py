"""A campaign totals the faults of its seeds, in one process or several, and saves a report."""

from __future__ import annotations

import subprocess
import sys
from collections import Counter

import msgspec
import pytest

from crdtsync.devtools.sim import __main__ as program
from crdtsync.devtools.sim import run, runner
from crdtsync.devtools.sim.campaign import FAULTS, Report, campaign
from crdtsync.devtools.sim.plan import draw, without
from tests.devtools.sim.test_planted_bugs import skip_a_delta


@pytest.mark.long
def test_report_totals_match_the_individual_seeds(tmp_path, capsys) -> None:
    assert program.main(["--seeds", "3..6", "--report", str(tmp_path)]) == 0
    report = msgspec.json.decode((tmp_path / "campaign.json").read_bytes(), type=Report)
    verdicts = [run(seed) for seed in range(3, 7)]
    assert report.seeds == 4 and not report.failed and not report.without_faults
    assert report.values["operations"] == Counter(f"{verdict.operations}" for verdict in verdicts)
    assert min(map(int, report.values["operations"])) >= 300
    for name, count in report.met.items():
        assert count == sum(verdict.counters[name] for verdict in verdicts)
        assert report.seeds_with[name] == sum(verdict.counters[name] > 0 for verdict in verdicts)
    assert report.inside["rows_collected"] == sum(verdict.inside["rows_collected"] for verdict in verdicts) > 0
    assert (tmp_path / "campaign.txt").read_text() == capsys.readouterr().out


@pytest.mark.long
def test_campaign_resumes_where_it_stopped(tmp_path, capsys) -> None:
    """The totals match those of a single run. Resuming with a different first seed or options is rejected."""
    parts = ["--report", str(tmp_path), "--resume"]
    for seeds in ("3..3", "3..4", "3..4"):
        assert program.main(["--seeds", seeds, *parts]) == 0
    found = msgspec.json.decode((tmp_path / "campaign.json").read_bytes(), type=Report)
    single_run = campaign(3, 4, draw)
    found.processor_seconds = single_run.processor_seconds = 0.0
    assert found == single_run and (found.seeds, len(found.traces)) == (2, 2)
    others = {"begins with seed 3": ["--seeds", "4..7"], "the options differ": ["--seeds", "3..7", "--without", "kill"]}
    for named, arguments in others.items():
        with pytest.raises(SystemExit):
            program.main([*arguments, *parts])
        assert named in capsys.readouterr().err


def test_report_from_an_older_version_cannot_be_resumed(tmp_path, capsys) -> None:
    (tmp_path / "campaign.json").write_text('{"first": 3, "last": 4, "seeds": 2, "met": {"kill": 1}}')
    with pytest.raises(SystemExit):
        program.main(["--seeds", "3..4", "--report", str(tmp_path), "--resume"])
    assert "older version" in capsys.readouterr().err


@pytest.mark.long
def test_parallel_campaign_matches_a_serial_one() -> None:
    one, two = campaign(1, 3, draw), campaign(1, 3, draw, jobs=2)
    one.processor_seconds = two.processor_seconds = 0.0
    assert one == two


def test_failed_seeds_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    skip_a_delta(monkeypatch)
    report = campaign(0, 3, draw)
    assert report.failed and f"{len(report.failed)} failed" in report.text()


@pytest.mark.long
def test_failed_seed_is_rerun_on_resume(monkeypatch: pytest.MonkeyPatch) -> None:
    """The checker that failed it may have been fixed since."""
    with monkeypatch.context() as patch:
        patch.setattr(runner, "SETTLE_MAX", 0.0)
        report = campaign(5, 5, draw)
    assert list(report.failed) == ["5"]
    report = campaign(5, 6, draw, previous=report)
    assert (report.seeds, report.failed, list(report.passing)) == (2, {}, ["5"])
    assert "seed 5 failed once and passes after a fix: liveness" in report.text()


def test_a_seed_without_a_fault_does_not_count() -> None:
    def fault_free(seed: int):
        plan = draw(seed)
        for name in ("loss", "doubled", "reordered", "breaks", "late", "stale", *plan.rates):
            plan = without(plan, name)
        return plan

    report = campaign(0, 0, fault_free)
    assert report.without_faults == [0] and not FAULTS & set(report.met)


@pytest.mark.parametrize(
    "arguments, named",
    [
        (["--seeds", "3"], "A..B"),
        (["--seeds", "5..3"], "5..3"),
        (["--seeds", "3..5", "--jobs", "0"], "--jobs"),
        (["--seeds", "3..5", "--report", __file__], "test_campaign.py"),
        (["--seeds", "3..5", "--resume"], "--resume requires"),
        (["--seeds", "3..5", "--shrink"], "--shrink requires --seed"),
        (["--seed", "3", "--report", "nowhere"], "--seeds N..N"),
        (["--case", "nowhere.json"], "nowhere.json"),
        (["--case", __file__], "is not a case"),
    ],
)
def test_invalid_arguments_are_named_in_the_error(arguments: list[str], named: str, capsys) -> None:
    with pytest.raises(SystemExit) as exited:
        program.main(arguments)
    assert exited.value.code == 2 and named in capsys.readouterr().err


@pytest.mark.long
def test_module_entry_point_runs_seeds_in_parallel() -> None:
    """Under `python -m` the module is `__main__`, so worker processes cannot import its contents by that name."""
    args = [sys.executable, "-m", "crdtsync.devtools.sim", "--seeds", "0..1", "--jobs", "2", "--without", "power"]
    done = subprocess.run(args, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0 and "seeds 0 to 1: " in done.stdout, done.stderr
