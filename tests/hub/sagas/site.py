"""A shop's database, the file that `hub init` writes for it, and a checkout saga that is appended to that."""

import crdtsync.hub
from crdtsync.hub.operations import letters, views
from crdtsync.hub.operations.sagas import decide
from crdtsync.hub.operations.status import status
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.whole_databases.databases import SQLite, init

ORDERS = "CREATE TABLE orders (id INTEGER PRIMARY KEY, status TEXT, cents INTEGER, email TEXT)"
SAGA = """
[sagas.checkout]
entity = "orders"
where = "status == 'placed'"
timeout = "60s"
"""


def step(name, system, call, compensation=""):
    text = f'\n[[sagas.checkout.steps]]\nname = "{name}"\nsystem = "{system}"\ncall = "{call}"\n'
    return text + (f'compensation = "{compensation}"\n' if compensation else "")


RESERVE = step("reserve", "stock", "PUT reservations/{call}", "DELETE reservations/{call}")
PAY = step("pay", "payments", "POST charges", "POST refunds")
SHIP = step("ship", "shipping", "POST orders/{key}/shipments")
CHECKOUT = SAGA + RESERVE + PAY + SHIP
COMPLETED, COMPENSATED = (1, 1, 1), (0, 0, 0)


def shop_database(folder):
    erp = SQLite(folder / "erp.db")
    erp.run("PRAGMA journal_mode = WAL", ORDERS)
    return erp


def written_file(folder, erp):
    done = init(folder, erp, SQLite(folder / "copy.db"))
    assert done.code == 0, done.err
    return (folder / "hub.toml").read_text()


class Site:
    """Its hub runs on the virtual clock."""

    def __init__(self, folder, services, cleanup):
        self.erp, self.path, self.cleanup = shop_database(folder), folder / "hub.toml", cleanup
        self.base = written_file(folder, self.erp) + services.systems()
        self.node = self.hub = None

    @property
    def store(self):
        return self.hub.pipeline.state

    def write(self, sagas):
        self.path.write_text(self.base + sagas)

    def run_on(self, node):
        return self.cleanup.enter_context(crdtsync.hub.run(node, self.path, scheduler=clock.virtual))

    def open(self):
        self.cleanup.enter_context(clock.made_virtual())
        self.node = self.cleanup.enter_context(clock.open_node())

    def start(self, sagas=CHECKOUT):
        """Start or restart it, and let it find the old orders."""
        if self.node is None:
            self.open()
        if self.hub is not None:
            self.hub.stop()
        self.write(sagas)
        self.hub = self.run_on(self.node)
        settle(self.hub)

    def reload(self, sagas):
        self.write(sagas)
        changes = self.hub.reload()
        settle(self.hub)
        return changes

    def place(self, *ids, status="placed"):
        self.erp.run(*(f"INSERT INTO orders VALUES ({id}, '{status}', 500, 'ada@example.com')" for id in ids))

    def edit(self, id, change):
        """And let the hub see it."""
        self.erp.run(f"UPDATE orders SET {change} WHERE id = {id}")
        settle(self.hub)

    def saga(self, id):
        return self.store.bucket.get(f"checkout:{id}") or {}

    def reaches(self, id, state, step=None, seconds=20):
        until(lambda: self.saga(id).get("state") == state and step in (None, self.saga(id)["step"]), seconds)
        return self.saga(id)

    def letters(self):
        return list(views.dead_letters(self.store))

    def replay(self, letter):
        (outcome,) = letters.replay(self.store, [letter["id"]])
        return outcome["status"]

    def decide(self, action, id):
        (outcome,) = decide(self.store, [f"checkout:{id}"], action, by="dana")
        return outcome["decision"]

    def status(self):
        clock.sleep(2)  # for a heartbeat
        return status(self.store)

    def counts(self):
        return {state: count for state, count in self.status()["sagas"][0]["states"].items() if count}
