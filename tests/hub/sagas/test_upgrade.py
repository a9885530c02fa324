"""Sagas that release 0.5 has started go on in this version, and the command line ends the stuck ones."""

import json
from contextlib import ExitStack

import pytest

from tests.cli.running import call
from tests.hub.sagas.services import LOSE
from tests.hub.sagas.site import CHECKOUT, COMPENSATED, COMPLETED, shop_database
from tests.hub.test_upgrade_from_release import NEW, PATIENCE, Member, unpacked
from tests.system.integration.released import observing_old_nodes
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

FILE = """
entities.orders = {}
systems.erp = { type = "sqlite", path = "erp.db" }
flows = [{ system = "erp", entity = "orders", direction = "in", resource = "orders" }]
"""


def test_the_sagas_of_the_last_release_go_on(tmp_path, tmp_path_factory, services):
    erp, member = shop_database(tmp_path), Member(tmp_path, "a", tmp_path / "hub.toml")
    member.file.write_text(FILE + services.systems() + CHECKOUT.replace("60s", "1h"))
    erp.run("INSERT INTO orders VALUES (8, 'placed', 5, NULL), (9, 'shipped', 5, NULL)")
    services.shipping.behave = lambda body: {"1": LOSE, "2": 500, "3": 422}[body["key"]]
    services.payments.behave = lambda body: 422 if "compensates" in body else None

    def ask(*command):
        with observing_old_nodes():
            return call("hub", *command, "--node", member.serve, "-o", "json")

    def counts():
        return {name: count for name, count in json.loads(ask("status").out)["sagas"][0]["states"].items() if count}

    with ExitStack() as cleanup:
        cleanup.callback(member.kill)
        member.start(unpacked("0.5.0", tmp_path_factory))
        until(lambda: counts() == {"skipped": 1}, PATIENCE)
        erp.run(*(f"INSERT INTO orders VALUES ({id}, 'placed', {id}, NULL)" for id in (1, 2, 3)))
        until(lambda: counts().get("failed") and services.shipping.holds(1), PATIENCE)
        member.stop()
        services.shipping.behave = lambda body: 500 if body["key"] == "2" else None
        services.payments.behave = lambda body: None
        member.start(NEW)
        erp.run("UPDATE orders SET status = 'placed' WHERE id = 9")
        assert "only with retry" in ask("saga", "skip", "checkout:2", "--new-key").err
        assert [ask("saga", *each).code for each in (("compensate", "checkout:2"), ("retry", "checkout:3"))] == [0, 0]
        until(lambda: counts() == {"completed": 1, "compensated": 2, "held": 1, "skipped": 1}, PATIENCE)
    assert [services.effects(id) for id in (1, 2, 3, 9)] == [COMPLETED, *[COMPENSATED] * 3]
