"""A thousand checkouts on a cluster of processes that are killed.  The services fail, and are the judge."""

import json
import random
import signal
from collections import Counter
from contextlib import ExitStack

import pytest

from crdtsync.devtools.ports import free_port
from tests.cli.running import READY, Process, call
from tests.hub.sagas.services import DELAY, IGNORE, LOSE
from tests.hub.sagas.site import CHECKOUT, COMPENSATED, COMPLETED, shop_database, written_file
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

ORDERS, OLD_ORDERS, AT_ONCE = 1000, range(5001, 5051), 100
NAMES = ["a", "b", "c"]
PATIENCE = 300
FAULTS = {None: 940, LOSE: 25, IGNORE: 10, 500: 10, 503: 5, DELAY: 10}
OUT_OF_STOCK, DECLINED, UNDELIVERABLE = (set(range(first, ORDERS + 1, 20)) for first in (3, 7, 11))
NEVER_ANSWERED = {150, 450}  # their payments are taken, and time out


def misbehave(services, chance):
    def fault(body):
        if body["step"] == "pay" and int(body["key"]) in NEVER_ANSWERED and "compensates" not in body:
            return LOSE
        return chance.choices(list(FAULTS), list(FAULTS.values()))[0]

    for service, refused in zip(services, (OUT_OF_STOCK, DECLINED, UNDELIVERABLE), strict=True):
        service.behave, service.delay = fault, 1
        service.refuses = lambda body, refused=refused: int(body["key"]) in refused


class Nodes:
    """c has no hub, and is the witness."""

    def __init__(self, folder, cleanup):
        self._folder, self._cleanup, self.running = folder, cleanup, {}
        self._addresses = {name: f"127.0.0.1:{free_port()}" for name in NAMES}

    def start(self, name):
        flags = ["--name", name, "--listen", self._addresses[name], "--serve", "127.0.0.1:0"]
        flags += ["--join", self._addresses["c"], "--hub", str(self._folder / "hub.toml")] if name != "c" else []
        process = self.running[name] = Process(str(self._folder / name), *flags)
        self._cleanup.callback(process.end, signal.SIGKILL)
        process.wait_for(READY)

    def kill(self, name):
        self.running.pop(name).end(signal.SIGKILL)

    def ask(self, *command):
        done = call("hub", *command, "--node", self.running["c"].addresses["clients"], "--output", "json")
        return json.loads(done.out) if done.out else None

    def merging(self):
        nodes = (self.ask("status") or {}).get("nodes", ())
        return [node["name"] for node in nodes if node["merges"] and node["name"] in self.running]

    def counts(self):
        sagas = (self.ask("status") or {}).get("sagas")
        return Counter({state: count or 0 for state, count in sagas[0]["states"].items()} if sagas else {})


@pytest.mark.timeout(1200)
def test_every_order_is_completed_or_compensated_and_no_payment_is_taken_twice(tmp_path, services):
    erp, chance = shop_database(tmp_path), random.Random(1)

    def place(ids):
        rows = ", ".join(f"({id}, 'placed', {id}, 'ada@example.com')" for id in ids)
        erp.run(f"INSERT INTO orders VALUES {rows}")

    place(OLD_ORDERS)
    text = written_file(tmp_path, erp) + services.systems('timeout = "0.5s"') + CHECKOUT
    for system in ("erp", "copy", "stock", "payments", "shipping"):
        text = text.replace(f"[systems.{system}]\n", f"[systems.{system}]\nnodes = {NAMES}\n")
    (tmp_path / "hub.toml").write_text(text.replace("[hub]\n", "") + '\n[hub]\nfailover_after = "3s"\n')
    misbehave(services, chance)

    with ExitStack() as cleanup:
        nodes = Nodes(tmp_path, cleanup)
        for name in ("c", "a", "b"):
            nodes.start(name)
        until(lambda: nodes.counts()["skipped"] == len(OLD_ORDERS) and nodes.merging() == ["a"], PATIENCE)

        def restart(*names):
            for name in names:
                nodes.kill(name)
            for name in names:
                nodes.start(name)

        def fail_over():
            nodes.kill("a")
            until(lambda: nodes.merging() == ["b"], PATIENCE)

        events = [
            lambda: restart("a"), None, lambda: restart("a", "b"), fail_over, None, lambda: restart("b"),
            lambda: nodes.start("a"), lambda: restart("b"), lambda: restart("a"), None,
        ]  # fmt: skip
        for first, event in zip(range(1, ORDERS, AT_ONCE), events, strict=True):
            place(range(first, first + AT_ONCE))
            amid = str(first + chance.randrange(20, 60))
            until(lambda amid=amid: any(int(key) >= int(amid) for key in list(services.payments.done)), PATIENCE)
            if event:
                event()

        def has_ended():
            counts = nodes.counts()
            return counts["completed"] + counts["compensated"] + counts["failed"] + counts["held"] == ORDERS

        until(has_ended, PATIENCE)
        counts, letters = +nodes.counts(), nodes.ask("dlq", "list")

    outcomes = {id: services.effects(id) for id in range(1, ORDERS + 1)}
    assert {id: each for id, each in outcomes.items() if each not in (COMPLETED, COMPENSATED)} == {}
    assert {id: keys for each in services for id, keys in each.done.items() if len(keys) > 1} == {}
    assert not any(each.bodies(id) for each in services for id in OLD_ORDERS)
    compensated = {id for id, each in outcomes.items() if each == COMPENSATED}
    assert compensated >= OUT_OF_STOCK | DECLINED | UNDELIVERABLE | NEVER_ANSWERED
    assert len(compensated) < ORDERS / 2  # further ones time out if the machine is slow
    assert all(each.faults[fault] for each in services for fault in (LOSE, IGNORE, DELAY, 500))
    expected = {"completed": ORDERS - len(compensated), "compensated": len(compensated), "skipped": len(OLD_ORDERS)}
    assert (counts, letters) == (expected, [])
