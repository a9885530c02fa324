"""Derived entities over partitions that real workers run."""

import os
import signal

import pytest

from tests.cli.running import call, started
from tests.daemon.workers.test_processes import hub_state, run, settled, shares
from tests.hub.derived.warehouse import QUERIES, Warehouse
from tests.hub.repeating import repeating
from tests.system.integration.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("workers")]
AUDIT = """
CREATE TABLE audit (operation text);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO audit VALUES (TG_OP); RETURN NULL; END';
CREATE TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON kept FOR EACH ROW EXECUTE FUNCTION note()
"""


def test_results_equal_the_databases_while_workers_are_killed_added_and_removed(database, tmp_path):
    warehouse, file, data = Warehouse(database("postgres"), database("postgres")), tmp_path / "hub.toml", tmp_path / "d"
    warehouse.target.run(AUDIT)
    file.write_text(warehouse.file)
    with started(data, "--hub", str(file), "--workers", "2") as node:
        _, child = settled(data)
        until(warehouse.is_right, 90)
        with repeating(warehouse.transact, 0.05):
            os.kill(child["pid"], signal.SIGSTOP)
            until(
                lambda: "page is not kept current" in call("hub", "status", "--node", str(data), "--timeout", "2").out,
                90,
            )
            os.kill(child["pid"], signal.SIGKILL)
            node.wait_for("worker-2 is down.* killed by signal 9")
        until(warehouse.is_right, 90)
        for count, expected in ((3, [1, 1, 2]), (2, [2, 2])):
            with repeating(warehouse.transact, 0.05):
                assert shares(run(data, "workers", str(count))["each"]) == expected
            until(warehouse.is_right, 90)
        for name in QUERIES:
            assert [(row["drift"], row["repaired"]) for row in run(data, "hub", "verify", name)["flows"]] == [(0, 0)]
        compared = call("hub", "reconcile", str(file), "page", "--node", str(data))
        assert compared.code == 0, compared.out + compared.err
        until(lambda: hub_state(data) == "healthy", 90)
        assert warehouse.target.rows("SELECT operation FROM audit") == [("INSERT",)]
        assert node.end() == 0 and "Traceback" not in node.stderr
