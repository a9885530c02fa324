"""The fleet scenario: three servers with many edge nodes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from crdtsync.devtools.sim import __main__ as program
from crdtsync.devtools.sim.fleet import SEED, SIZES, FleetResult, run_fleet, superlinear
from crdtsync.devtools.sim.network import Traffic
from tests.lengths import long_seeds, long_share


def converged(seed: int, devices: int) -> FleetResult:
    result = run_fleet(seed, devices)
    assert result.verdict.ok, "\n".join([*result.verdict.tail, result.verdict.summary()])
    assert result.verdict.counters["returned after its lease"] >= devices / 10
    assert result.verdict.operations > 10 * devices
    return result


@pytest.mark.long
def test_a_small_fleet_converges_and_quadratic_traffic_is_reported() -> None:
    small = converged(SEED, 5)
    messages, size = small.steady.messages, small.steady.bytes
    assert not superlinear([small, replace(small, devices=50, steady=Traffic(10 * messages, 10 * size))])
    assert "bytes grow" in superlinear([small, replace(small, devices=50, steady=Traffic(10 * messages, 100 * size))])


@pytest.mark.parametrize("sizes", ["4", "25,many", "", "1001"])
def test_the_command_rejects_bad_sizes(sizes: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        program.main(["--fleet", sizes])
    assert "--fleet takes" in capsys.readouterr().err


@pytest.mark.long
def test_the_command_prints_a_line_per_size(capsys: pytest.CaptureFixture[str]) -> None:
    assert program.main(["--fleet", "5,10"]) == 0
    assert capsys.readouterr().out.count("converged") == 2


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_larger_fleets_converge_with_linear_traffic() -> None:
    assert not superlinear([converged(SEED, devices) for devices in long_share(SIZES, at_least=3)])


@pytest.mark.long
@pytest.mark.parametrize("seed", long_seeds(range(1, 21)))
def test_a_fleet_converges_under_other_faults(seed: int) -> None:
    converged(seed, 25)
