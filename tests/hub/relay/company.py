"""An office and its invited branches on the virtual clock, with SQLite.  They skip the token and the certificates."""

from msgspec.structs import replace

import crdtsync.hub
from crdtsync.config import site_buckets
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.hub.schema.setup.site_database import SiteDatabase
from crdtsync.hub.store import sites
from crdtsync.hub.store.sites import Site
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.invitations.office import succeed
from tests.hub.whole_databases.databases import SQLite, status_of

TABLES = (
    "CREATE TABLE price (code TEXT PRIMARY KEY, cents INTEGER)",
    "CREATE TABLE stock (code TEXT PRIMARY KEY, branch_id INTEGER, quantity INTEGER)",
    "CREATE TABLE customer (code TEXT PRIMARY KEY, branch_id INTEGER, email TEXT, points INTEGER)",
    "CREATE TABLE sale (code TEXT PRIMARY KEY, customer TEXT REFERENCES customer ON UPDATE CASCADE, note TEXT)",
    "INSERT INTO price VALUES ('tea', 300)",
)
OPENING = 1000
DIRTY_BYTES = 1 << 30  # a simulated store checkpoints only by the clock, so a full one would block all nodes


def name_of(number):
    return f"branch{number}"


class Company:
    """Branch N has the customer cN with the address `secret-N@`, and the stock sN.  `tills` are their databases."""

    def __init__(self, folder, stack, hub, count, *, is_two_way=True, statements=()):
        self._folder, self._hub, self.erp = folder, hub, SQLite(folder / "erp.db")
        self.numbers, self.tills, self.hubs = range(1, count + 1), {}, {}
        self.erp.run(*TABLES, *statements)
        self.erp.run(*(f"INSERT INTO stock VALUES ('s{n}', {n}, {OPENING})" for n in self.numbers))
        self.erp.run(*(f"INSERT INTO customer VALUES ('c{n}', {n}, 'secret-{n}@', 0)" for n in self.numbers))
        options = ("--two-way", "--counters", "stock.quantity,customer.points")
        succeed("hub", "init", folder / "hub.toml", "--from", self.erp.url, *options)
        if not is_two_way:
            text = (folder / "hub.toml").read_text()
            (folder / "hub.toml").write_text(text.replace('direction = "both"', 'direction = "in"'))
        stack.enter_context(clock.made_virtual())
        skews = dict.fromkeys(["office", *map(name_of, self.numbers)], clock.skew)
        cluster = SimulatedCluster(clock.virtual, ["office"], skews=skews, has_sites=True, dirty_bytes_max=DIRTY_BYTES)
        self.cluster = stack.enter_context(cluster)
        self.start_office()
        sites.note_office_node(self.store)
        clock.sleep(1)
        for number in self.numbers:
            name = name_of(number)
            sites.save(self.store, Site(name, "joined", f"branch_id = {number}", "erp", "sqlite", system=name))
        for number in self.numbers:
            until(lambda n=number: sites.load_file(sites.copy_of(self.store, name_of(n))).sites, 600)
        for number in self.numbers:  # only now, since each join makes the running sites reload
            self.tills[number] = SQLite(folder / f"{name_of(number)}.db")
            self.cluster.add_site(name_of(number))
        for number in self.numbers:
            self.start(number)
        for number in self.numbers:
            self.has(number, "SELECT code FROM customer", [(f"c{number}",)])

    def start_office(self):
        self.office = self._hub(crdtsync.hub.load(self._folder / "hub.toml"), node=self.cluster.node("office"))
        self.store = self.office.pipeline.state

    def restore_office(self, backup):
        """`backup` is from `cluster.backup`.  The office's hub is left stopped."""
        self.office.stop()
        self.cluster.restore("office", backup)

    def start(self, number):
        name = name_of(number)
        file = SiteDatabase(self.tills[number].url, insecure=False).own_file(name, name, site_buckets(name)[0], None)
        self.hubs[number] = self._hub(file, node=self.cluster.node(name))

    def give_condition(self, number, where):
        sites.save(self.store, replace(sites.load(self.store, name_of(number)), where=where))

    def cut_off(self, *numbers):
        self.cluster.partition(map(name_of, numbers))

    def sell(self, number, code, note=""):
        self.tills[number].run(
            "BEGIN",
            f"INSERT INTO sale VALUES ('{code}', 'c{number}', '{note}')",
            f"UPDATE stock SET quantity = quantity - 1 WHERE code = 's{number}'",
            f"UPDATE customer SET points = points + 1 WHERE code = 'c{number}'",
            "COMMIT",
        )

    def has(self, number, query, rows, seconds=60):
        """Wait for the rows of a branch, or with the number 0 for those of the office."""
        database = self.tills[number] if number else self.erp
        until(lambda: database.rows(query) == rows, seconds, every=0.25, what=lambda: database.rows(query))

    def warnings(self):
        found = status_of(self.office)
        return found["problems"] + found["warnings"]
