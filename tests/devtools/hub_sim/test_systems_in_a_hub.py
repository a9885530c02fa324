"""A whole hub between the simulator's systems, on the virtual clock."""

import pytest

from crdtsync import hub
from crdtsync.devtools.hub_sim.nodes import open_node
from crdtsync.devtools.hub_sim.systems import Cache, Database, Network, Queue
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.hub.operations import actions, views

SECONDS = 120  # virtual
SCHEMA = """
    CREATE TABLE customers (id INTEGER PRIMARY KEY {numbering}, name TEXT);
    CREATE TABLE invoices (id INTEGER PRIMARY KEY {numbering}, customer INTEGER REFERENCES customers ON DELETE CASCADE);
"""
FLOWS = [
    *(f'system = "{system}", entity = "{entity}", direction = "both", resource = "{entity}s"'
      for system in ("erp", "till") for entity in ("customer", "invoice")),
    'system = "cache", entity = "customer", direction = "out", resource = "customers"',
    'system = "queue", entity = "customer", direction = "out", resource = "customers", deliver = "changes"',
]  # fmt: skip
HUB_FILE = f"""
    flows = [{", ".join(f'{{ {flow}, key = "id" }}' for flow in FLOWS)}]
    [entities]
    customer = {{ ids = "local", fields = {{ name = {{}} }} }}
    invoice = {{ ids = "local", foreign_keys = {{ customer = "customer" }}, fields = {{ customer = {{}} }} }}
    [systems]
    erp = {{ type = "{Database.TYPE}" }}
    till = {{ type = "{Database.TYPE}" }}
    cache = {{ type = "{Cache.TYPE}" }}
    queue = {{ type = "{Queue.TYPE}" }}
"""


def add_customer(db, name):
    with db.transaction() as transaction:
        customer = transaction.insert("customers", {"name": name})
        transaction.insert("invoices", {"customer": customer["id"]})


def invoiced(db):
    names = {row["id"]: row["name"] for row in db.rows("customers")}
    return sorted(names[row["customer"]] for row in db.rows("invoices"))


@pytest.mark.parametrize("numbering", ["AUTOINCREMENT", ""])
def test_rows_with_generated_ids_arrive_once_despite_faults(tmp_path, numbering):
    time = VirtualTime(1)
    with Network(tmp_path, time.clock()) as network, open_node(time) as node:
        erp = network["erp"] = Database(network, SCHEMA.format(numbering=numbering))
        till = network["till"] = Database(network, SCHEMA.format(numbering=numbering))
        cache = network["cache"] = Cache(network)
        queue = network["queue"] = Queue(network)

        def agree(names):
            def found():
                cached = sorted(record["name"] for record in cache.records("customers").values())
                sent = {message.write.data.get("name") for message in queue.messages}
                return invoiced(erp), invoiced(till), cached, sent >= set(names)

            assert time.run_until(lambda: found() == (names, names, names, True), SECONDS, every=0.5), found()

        with hub.run(node, hub.parse(HUB_FILE, tmp_path / "hub.toml"), scheduler=time):
            add_customer(erp, "Ada")
            add_customer(till, "Bo")
            agree(["Ada", "Bo"])
            till.lose_next_response()
            erp.fail_next_commit()
            add_customer(erp, "Cy")
            add_customer(till, "Di")
            agree(["Ada", "Bo", "Cy", "Di"])
            till.fail_over()
            cache.flush()
            add_customer(till, "Ed")
            with erp.transaction() as transaction:
                transaction.delete("customers", {"name": "Bo"})
            agree(["Ada", "Cy", "Di", "Ed"])


@pytest.mark.long
def test_a_failover_that_loses_rows_which_only_the_first_copy_has_read_is_a_restore(tmp_path):
    time = VirtualTime(1)
    with Network(tmp_path, time.clock()) as network, open_node(time) as node:
        erp = network["erp"] = Database(network, SCHEMA.format(numbering="AUTOINCREMENT"))
        till = network["till"] = Database(network, SCHEMA.format(numbering="AUTOINCREMENT"))
        network["cache"], network["queue"], erp.log_delay = Cache(network), Queue(network), SECONDS

        def insert_before_the_scan(call):
            if call.server is erp and call.method == "scan" and not erp.journal:
                add_customer(erp, "Ada")

        network.before_call = insert_before_the_scan
        with hub.run(node, hub.parse(HUB_FILE, tmp_path / "hub.toml"), scheduler=time) as running:

            def agree_after_answers():
                for conflict in list(views.conflict_log(state := running.pipeline.state, status="open")):
                    actions.resolve(state, conflict["id"], by="me", reason="Keep them.", side="hub", wait=0)
                return invoiced(erp) == invoiced(till) == ["Ada", "Bo"]

            assert time.run_until(lambda: "invoice:1" in node, SECONDS, every=0.5)
            erp.log_delay = 0
            erp.fail_over(lost=1)
            add_customer(erp, "Bo")  # with Ada's id
            assert time.run_until(agree_after_answers, SECONDS, every=0.5), (invoiced(erp), invoiced(till))
