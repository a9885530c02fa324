"""An office and its invited site Leeds on the virtual clock, with SQLite.  They skip the token and the certificates."""

import pytest
from msgspec.structs import replace

import crdtsync.hub
from crdtsync.config import site_buckets
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.machine import SimulatedDisk
from crdtsync.hub.config.added import with_additions
from crdtsync.hub.config.renames import stored_namings
from crdtsync.hub.config.sites.office import shared_part
from crdtsync.hub.operations import views
from crdtsync.hub.operations.sites import AWAY
from crdtsync.hub.runtime.removal import returns
from crdtsync.hub.runtime.removal.sites import SiteRemoval
from crdtsync.hub.schema.setup.site_admission import admit
from crdtsync.hub.schema.setup.site_database import SiteDatabase, describe_database
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.sites import Site
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.invitations.office import succeed
from tests.hub.whole_databases.databases import SQLite, status_of

TABLES = (
    "CREATE TABLE stock (id INTEGER PRIMARY KEY, name VARCHAR(40), quantity INTEGER)",
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, note VARCHAR(40), state VARCHAR(40))",
    "CREATE TABLE items (id INTEGER PRIMARY KEY, order_id INTEGER, stock_id INTEGER, "
    "FOREIGN KEY (order_id) REFERENCES orders (id) ON DELETE CASCADE, FOREIGN KEY (stock_id) REFERENCES stock (id))",
    "CREATE TABLE prices (code VARCHAR(40) PRIMARY KEY, cents INTEGER)",
)
ROWS = (
    "INSERT INTO stock (name, quantity) VALUES ('Tea', 100), ('Jam', 50)",
    "INSERT INTO prices VALUES ('tea', 300), ('jam', 200)",
)
ONE_WAY_PRICES = """
[[flows]]
system = "erp"
entity = "prices"
direction = "in"
all_columns = true
"""
BOOKS = (
    "SELECT name, quantity FROM stock ORDER BY name",
    "SELECT note, state, name FROM orders LEFT JOIN items ON order_id = orders.id "
    "LEFT JOIN stock ON stock.id = stock_id ORDER BY note",
    "SELECT code, cents FROM prices ORDER BY code",
)


def sell(database, note, name="Tea"):
    database.run(
        "BEGIN",
        f"INSERT INTO orders (note, state) VALUES ('{note}', 'new')",
        f"INSERT INTO items (order_id, stock_id) SELECT orders.id, stock.id FROM orders, stock "
        f"WHERE note = '{note}' AND name = '{name}'",
        f"UPDATE stock SET quantity = quantity - 1 WHERE name = '{name}'",
        "COMMIT",
    )


def trade(erp, till):
    """Each place sells, edits and deletes, also the rows that the other has made.  It follows `first_sales`."""
    sell(till, "till 1"), sell(till, "till 2", "Jam"), sell(erp, "office")
    till.run("DELETE FROM orders WHERE note = 'a'", "UPDATE orders SET state = 'paid' WHERE note = 'b'")
    erp.run("DELETE FROM orders WHERE note = 'd'", "UPDATE orders SET state = 'sent' WHERE note = 'e'")
    till.run("UPDATE prices SET cents = 310 WHERE code = 'tea'")
    erp.run("UPDATE prices SET cents = 210 WHERE code = 'jam'")


def first_sales(erp, till):
    for database, notes in ((erp, "abc"), (till, "def")):
        for note in notes:
            sell(database, note)


def after_trade(*further):
    """Return the books after `trade`, and after further sales of tea with these notes."""
    orders = [("b", "paid", "Tea"), ("e", "sent", "Tea"), ("till 2", "new", "Jam")]
    orders += [(note, "new", "Tea") for note in ("c", "f", "office", "till 1", *further)]
    return [[("Jam", 49), ("Tea", 92 - len(further))], sorted(orders), [("jam", 210), ("tea", 310)]]


def books(database):
    """Return the rows without their ids, which differ between the databases."""
    return [database.rows(query) for query in BOOKS]


class Cluster(SimulatedCluster):
    def lose_disk(self, name):
        self.kill(name)
        self._disks[name] = SimulatedDisk()


class Business:
    def __init__(self, folder, stack, hub, *, has_one_way_prices=False):
        self.erp, self.till, self._hub = SQLite(folder / "erp.db"), SQLite(folder / "leeds.db"), hub
        self.erp.run(*TABLES, *ROWS)
        self._file = folder / "hub.toml"
        succeed("hub", "init", self._file, "--from", self.erp.url, "--two-way", "--counters", "stock.quantity")
        if has_one_way_prices:
            text = self._file.read_text().replace("\nnew_tables =", '\nexcept = ["prices"]\nnew_tables =')
            self._file.write_text(text + ONE_WAY_PRICES)
        stack.enter_context(clock.made_virtual())
        skews = dict.fromkeys(["office", "leeds"], clock.skew)
        cluster = Cluster(clock.virtual, ["office"], skews=skews, has_sites=True)
        self.cluster = stack.enter_context(cluster)
        self.office = hub(crdtsync.hub.load(self._file), node=cluster.node("office"))
        self.store = self.office.pipeline.state
        sites.note_office_node(self.store)
        clock.sleep(1)

    def _own_file(self, system):
        return SiteDatabase(self.till.url, insecure=False).own_file("leeds", system, site_buckets("leeds")[0], None)

    def _file_with(self, site):
        return with_additions(self.office.config.as_loaded, self.store, joining=replace(site, state="joined"))

    def join(self):
        """Do what the office and the site do with an invitation, and start the site.  Return how it has arrived."""
        before, config = sites.load(self.store, "leeds"), self.office.config
        is_joined = before is not None and before.state == "joined"
        new = Site("leeds", source="erp", type="sqlite", system="leeds_2" if before else "leeds")
        site = before if is_joined else new
        shared = shared_part(self._file_with(site))
        contents = describe_database(self._own_file(site.system), shared, stored_namings(self.store, "erp"))
        site, arrival = admit(config, self.store, site, contents)
        if is_joined:
            returns.retire_node(self.store, "leeds")
        if arrival == "returning":
            returns.resume(self._file_with(site), self.store, site.system, contents)
        sites.save(self.store, site := replace(site, state="joined", invitation=self.store.clock.unique_id()))
        copy = sites.copy_of(self.store, "leeds")
        until(lambda: site.system in sites.load_file(copy).sites and sites.load(copy, "leeds") == site)
        clock.sleep(0.5)
        if not self.cluster.is_up("leeds"):
            (self.cluster.start if before else self.cluster.add_site)("leeds")
        self.start_site()
        return arrival

    def start_site(self):
        self.site = self._hub(self._own_file(sites.load(self.store, "leeds").system), node=self.cluster.node("leeds"))

    def lose_node(self):
        self.cluster.lose_disk("leeds")
        self.cluster.heal()
        clock.sleep(1)

    def remove_site(self):
        until(lambda: any(each["state"] in AWAY for each in status_of(self.office)["sites"]), 120, every=1)
        SiteRemoval(crdtsync.hub.load(self._file), self.store, "leeds", force=True).carry_out(self.store.node.revoke)

    def conflicts(self):
        return list(views.conflicts_of_hub(self.store, status="open"))

    def agree(self, expected=None):
        """Wait until both databases have the same books, or those that are expected, and see that they keep them."""
        found = []
        for _ in range(90):
            clock.sleep(1)
            found.append([books(self.erp), books(self.till)])
            if found[-3:] == [[expected or found[-1][0]] * 2] * 3:
                break
        else:
            pytest.fail(f"The office and the site have {found[-1]}, not {expected}. Conflicts: {self.conflicts()}")
        assert list(self.store.rows.items(state.DEAD_LETTERS)) == self.conflicts() == []
