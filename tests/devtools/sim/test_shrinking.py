"""A failing seed shrinks to a small case that fails in the same way, and that can be saved and replayed."""

from __future__ import annotations

import msgspec
import pytest

from crdtsync.devtools.sim import __main__ as program
from crdtsync.devtools.sim import run
from crdtsync.devtools.sim.faults import Nemesis
from crdtsync.devtools.sim.plan import (
    ALL_FAULTS,
    CLOCKS,
    DISASTERS_FROM,
    FEATURES_FROM,
    INJECTED,
    WEATHER,
    draw,
    without,
)
from crdtsync.devtools.sim.shrink import Case, kind_of, shrink, simpler
from tests.devtools.sim.test_planted_bugs import skip_a_delta
from tests.lengths import cases


@pytest.mark.timeout(600)
def test_a_failing_seed_is_shrunk(monkeypatch: pytest.MonkeyPatch) -> None:
    skip_a_delta(monkeypatch)
    monkeypatch.setattr("crdtsync.devtools.sim.shrink.SEEDS", cases(2))
    seed = next(seed for seed in range(5) if not run(seed).ok)
    lines: list[str] = []
    case = shrink(seed, progress=lines.append)
    assert case is not None and len(lines) > 2
    assert case.plan.operations < 100 and case.plan.nodes <= draw(seed).nodes
    assert sum(rate > 0 for rate in case.plan.rates.values()) <= sum(rate > 0 for rate in draw(seed).rates.values())
    kept = msgspec.json.decode(msgspec.json.encode(case), type=Case)
    assert kept == case
    verdict = kept.run()
    assert not verdict.ok and kind_of(verdict.problem) == kind_of(case.problem) == "meaning"


@pytest.mark.long
def test_passing_seed_is_not_shrunk() -> None:
    assert shrink(0) is None


def test_simpler_plans_differ_from_the_original() -> None:
    for seed in range(50):
        plan = draw(seed)
        steps = dict(simpler(plan))
        assert steps and plan not in steps.values()


def test_every_fault_can_be_disabled() -> None:
    seeds = [*range(2_000), *range(FEATURES_FROM, FEATURES_FROM + 200), *range(DISASTERS_FROM, DISASTERS_FROM + 20)]
    drawn = {name for seed in seeds for name, rate in draw(seed).rates.items() if rate}
    assert drawn == INJECTED, "every fault must occur in some seed"
    for name in INJECTED:
        assert hasattr(Nemesis, "_" + name.replace(" ", "_"))
    for name in WEATHER:
        assert any(getattr(draw(seed).weather, name) for seed in range(100))
    for name in ALL_FAULTS:
        plan = without(draw(3), name)
        assert not plan.rates.get(name) and (name not in WEATHER or not getattr(plan.weather, name))
        assert name not in CLOCKS or {*plan.skews, *plan.drifts} <= {0.0, 1.0, *draw(3).skews, *draw(3).drifts}


@pytest.mark.long
def test_command_selects_faults_shrinks_and_replays_cases(tmp_path, capsys) -> None:
    assert program.main(["--seed", "2", "--only", "loss"]) == 0
    assert "ok" in capsys.readouterr().out
    with pytest.raises(SystemExit, match="Unknown fault 'rain'"):
        program.main(["--seed", "2", "--without", "rain"])
    assert program.main(["--seed", "0", "--shrink"]) == 0
    assert "does not fail" in capsys.readouterr().out
    case = tmp_path / "case.json"
    case.write_bytes(msgspec.json.encode(Case(1, draw(1), "")))
    assert program.main(["--case", str(case)]) == 0
