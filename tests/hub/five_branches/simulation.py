"""The same company in small, on the virtual clock: an office and two branches, each with SQLite and a node."""

from contextlib import ExitStack, closing

import crdtsync.hub
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from tests.hub.clock import clock
from tests.hub.five_branches import application
from tests.hub.five_branches.company import ROUND_TRIP
from tests.hub.five_branches.journal import OFFICE, Journal
from tests.hub.whole_databases.databases import SQLite, init, status_of

NAMES = "office", "leeds", "york"
SITES = _, LEEDS, YORK = range(len(NAMES))


class Simulation(ExitStack):
    """Sites are given by their numbers.  Call `read` after each delivery."""

    def __init__(self, folder):
        super().__init__()
        self._file, self.journal = folder / "hub.toml", Journal([LEEDS, YORK])
        self.databases = [SQLite(folder / f"{name}.db") for name in NAMES]
        self.hubs, self.tills, self._reports, self.half_orders = {}, [], {}, []

    def open(self, seed=0):
        self.enter_context(clock.made_virtual())
        application.install(self.databases[OFFICE], self.journal)
        self._write_file()
        skews = dict.fromkeys(NAMES, clock.skew)
        self.cluster = self.enter_context(SimulatedCluster(clock.virtual, NAMES, skews=skews, spokes=NAMES[1:]))
        self.cluster.delay = ROUND_TRIP / 2
        for site in SITES:
            self.start(site)
        self._await(self._troubles)
        for site, database in enumerate(self.databases):
            self.tills.append(self.enter_context(closing(application.Till(database, site, self.journal, seed))))
            self._reports[NAMES[site]] = self.enter_context(closing(application.Report(database)))
        return self

    def _write_file(self):
        done = init(self._file.parent, *self.databases, options=["--two-way", "--counters", application.COUNTERS])
        assert done.code == 0, done.err
        text = self._file.read_text().replace("[[flows]]", "[[flows]]\nlatency_max = 60")  # outages are expected
        for site, name in enumerate(NAMES):
            subset = f'\nsubset = "branch_id = {site}"' if site else ""
            text = text.replace(f"[systems.{name}]", f'[systems.{name}]\nnodes = ["{name}"]{subset}')
        self._file.write_text(text)

    def start(self, site):
        if site not in self.hubs:
            node = (self.cluster.node if self.cluster.is_up(NAMES[site]) else self.cluster.start)(NAMES[site])
            self.hubs[site] = crdtsync.hub.run(node, self._file, scheduler=clock.virtual)

    def kill(self, site):
        if self.hubs.pop(site, None):
            self.cluster.kill(NAMES[site])

    def cut_off(self, site):
        self.cluster.partition([NAMES[site]])

    def move(self, customer, to, at):
        self.databases[at].run(f"UPDATE customer SET branch_id = {to} WHERE name = '{customer}'")
        self.journal.homes[customer] = to

    def read(self, system):
        if system in self._reports and (found := self._reports[system].read()):
            self.half_orders.append((round(clock.virtual.now, 2), system, found[:5]))

    def assert_right(self):
        """End all outages, and compare the databases with the journal."""
        self.cluster.heal()
        for site in SITES:
            self.start(site)
        self._await(lambda: self._differences() or self._troubles())
        assert not self.half_orders, str(self.half_orders[:8])

    def _differences(self):
        return [each for site in SITES for each in self.journal.differences(site, self.databases[site])]

    def _troubles(self):
        found = status_of(self.hubs[OFFICE])
        return found["problems"] + found["warnings"] + [e["name"] for e in found["flows"] if e["phase"] != "following"]

    def _await(self, obstacles):
        for _ in range(25):
            clock.sleep(2)
            if not obstacles():
                return
        raise AssertionError("\n".join(map(str, self._differences() + self._troubles() + self.half_orders[:8])))
