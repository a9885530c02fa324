"""The workloads with a distant database: each system does the work, and the checks notice a wrong row."""

import pytest

from crdtsync.devtools.bench import workload
from crdtsync.devtools.bench.adapters.far_sites import FarPostgres
from tests.devtools.bench.test_everyday import failed, sample
from tests.devtools.bench.test_hub import require

pytestmark = pytest.mark.long


@pytest.mark.parametrize("system", ["hub-far-postgres", "hub-far-mariadb"])
@pytest.mark.parametrize("name", ["hub-far-tables", "hub-far-rentals"])
def test_every_target_gets_a_count(name, system, tmp_path):
    require(system)
    found = sample(name, system, tmp_path)
    assert found.checks and found.right, found.checks
    assert all(found.figures[target.figure] > 0 for target in workload.find(name).targets), found.figures


@pytest.mark.parametrize(("name", "figure"), [("hub-sites", "p95"), ("hub-site-changes", "reader_cpu")])
def test_a_node_at_each_site_does_the_work(name, figure, tmp_path):
    require("hub-shop-sites")
    found = sample(name, workload.find(name).systems[0], tmp_path)
    assert found.checks and found.right and found.figures[figure] > 0, found


def test_a_wrong_row_is_noticed(tmp_path, monkeypatch):
    require("hub-far-postgres")
    checks = FarPostgres.checks

    def after_damage(system, tables):
        system.line.cut()
        system.far.query("UPDATE table_0 SET title = 'wrong' WHERE id = 2")
        return checks(system, tables)

    monkeypatch.setattr(FarPostgres, "checks", after_damage)
    assert failed(sample("hub-far-tables", "hub-far-postgres", tmp_path).checks) == ["all tables are equal"]
