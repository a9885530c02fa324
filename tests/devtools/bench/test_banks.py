"""The workloads on pgbench's tables: every system does the work, and the checks notice a wrong balance."""

import pytest

from crdtsync.devtools.bench import workload
from crdtsync.devtools.bench.adapters.bank_sites import SeparateBanks
from tests.devtools.bench.test_everyday import failed, sample
from tests.devtools.bench.test_hub import require

pytestmark = pytest.mark.long

CASES = [(name, system) for name in ("hub-balances", "hub-busy-sites") for system in workload.find(name).systems]


@pytest.mark.parametrize(("name", "system"), CASES)
def test_system_does_the_work(name, system, tmp_path):
    require(system)
    found = sample(name, system, tmp_path)
    assert found.checks and found.right, found.checks
    assert {each.figure for each in workload.find(name).targets if system in (each.system, each.peer)} <= {
        *found.figures
    }


def test_a_wrong_balance_is_noticed(tmp_path, monkeypatch):
    require("separate-banks")
    damage = "UPDATE pgbench_tellers SET tbalance = tbalance + 1 WHERE tid = 3"
    monkeypatch.setattr(SeparateBanks, "settle", lambda self: self.west.query(damage))
    assert failed(sample("hub-busy-sites", "separate-banks", tmp_path).checks) == ["each balance equals its history"]
