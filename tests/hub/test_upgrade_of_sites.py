"""An office and an invited branch of a release share a counter, and are upgraded one after the other.

A site of 0.6.0 is refused meanwhile, and its sales arrive once it is upgraded.  The branch's node ends as
an edge node, without the other branch's customer.
"""

import json
import subprocess
from functools import partial

import pytest

import crdtsync
from crdtsync.devtools.ports import free_port
from crdtsync.hub.store import state
from tests.hub.five_branches.company import TLS
from tests.hub.test_upgrade_from_release import NEW, PATIENCE, invocation, unpacked
from tests.hub.whole_databases.databases import SQLite
from tests.system.integration.released import PEER_RELEASES, observing_old_nodes
from tests.system.integration.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

FOREIGN = "ben@york.example"
TABLES = (
    "CREATE TABLE stock (id INTEGER PRIMARY KEY, quantity INTEGER)",
    "CREATE TABLE sale (id INTEGER PRIMARY KEY, units INTEGER)",
    "CREATE TABLE customer (id INTEGER PRIMARY KEY, branch_id INTEGER, email TEXT)",
    "INSERT INTO stock VALUES (1, 100)",
    f"INSERT INTO customer VALUES (1, 7, 'ada@leeds.example'), (2, 8, '{FOREIGN}')",
)


class Site:
    """A database, and its node in a process of either version."""

    def __init__(self, folder, name, *options):
        self.folder, self.name, self.options = folder, name, options
        self.database, self.log, self.process = SQLite(folder / f"{name}.db"), folder / f"{name}.log", None

    def _invocation(self, version, *arguments):
        return invocation(version, *arguments) | {"cwd": self.folder}

    def command(self, version, *arguments):
        return subprocess.run(**self._invocation(version, *arguments), capture_output=True)

    def run(self, version, *arguments):
        done = self.command(version, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def start(self, version, *options):
        with self.log.open("a") as log:
            start = self._invocation(version, "start", self.name, *self.options, *options)
            self.process = subprocess.Popen(**start, stdin=subprocess.DEVNULL, stderr=log)

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def sell(self, units):
        sale = f"INSERT INTO sale (units) VALUES ({units})"
        self.database.run(sale, f"UPDATE stock SET quantity = quantity - {units}")

    def has(self, sales):
        assert self.process.poll() is None, self.log.read_text()
        sold, left = map(self.database.rows, ("SELECT units FROM sale ORDER BY 1", "SELECT quantity FROM stock"))
        return sold == [(units,) for units in sales] and left == [(100 - sum(sales),)]

    def is_healthy(self, version):
        answer = self.command(version, "hub", "status", "--node", self.name, "-o", "json").stdout
        return answer and json.loads(answer)["healthy"]

    def warns_of(self, words):
        status = self.command(NEW, "hub", "status", "--node", self.name).stdout
        return words in status and self.log.read_text().count(words) == 1

    def files_with(self, text):
        files = (file for file in (self.folder / self.name).rglob("*") if file.is_file())
        return [file.name for file in files if text.encode() in file.read_bytes()]

    def in_state(self, read):
        address = f"unix:{self.folder / self.name}/admin.sock"
        with observing_old_nodes(), crdtsync.connect(address, timeout=PATIENCE) as client:
            return read(state.State(client))

    def state_format(self):
        return self.in_state(lambda store: store.rows.get(state.FORMAT_KEY))

    def rows_about_sales(self):
        return self.in_state(lambda store: len(list(store.bucket.keys(f"{state.ENTITIES}sale/"))))


@pytest.mark.parametrize("first", ["office", "branch"])
@pytest.mark.parametrize("version", ["0.6.0", "0.7.0"])
def test_every_sale_counts_once_while_the_sites_are_upgraded(version, first, tmp_path, tmp_path_factory, request):
    release, address, sales = unpacked(version, tmp_path_factory), f"127.0.0.1:{free_port()}", []
    office = Site(tmp_path, "office", "--hub", "hub.toml", "--listen", address, "--serve", "127.0.0.1:0", *TLS)
    branch = Site(tmp_path, "branch")
    request.addfinalizer(office.kill)
    request.addfinalizer(branch.kill)

    def sell_at_both():
        for site in office, branch:
            sales.append(len(sales) + 1)
            site.sell(sales[-1])

    def stop_branch_with_unsent_sale():
        """Its hub has read the sale from the database, so only the old node can pass it on."""
        office.kill()
        before = branch.rows_about_sales()
        sell_at_both()
        until(lambda: branch.rows_about_sales() > before, PATIENCE)
        branch.kill()
        office.start(NEW)
        until(lambda: office.command(NEW, "status", "--node", "office").returncode == 0, PATIENCE)

    def agree():
        until(lambda: office.has(sales) and branch.has(sales), PATIENCE)

    office.database.run(*TABLES)
    init = "hub", "init", "hub.toml", "--from", office.database.url, "--two-way", "--counters", "stock.quantity"
    for command in init, ("tls", "ca", "certs"), ("tls", "node", "office", "--ca", "certs", "--host", "127.0.0.1"):
        office.run(release, *command)
    office.start(release)
    until(lambda: office.is_healthy(release), PATIENCE)
    invite = "hub", "invite", "branch", "--node", "office", "--address", address, "--where", "branch_id = 7"
    token = office.run(release, *invite).strip()
    refused = branch.command(NEW, "start", "refused", "--invite", token, "--database", branch.database.url)
    assert refused.returncode and "The office runs 0.7.0 or an earlier release" in refused.stderr
    branch.start(release, "--invite", token, "--database", branch.database.url)
    agree()
    sell_at_both()
    agree()
    assert office.state_format() == 4 and branch.files_with(FOREIGN)

    for site in (office, branch) if first == "office" else (branch, office):
        sell_at_both()
        if (first, site) == ("office", branch):
            stop_branch_with_unsent_sale()
        site.kill()
        sell_at_both()
        site.start(NEW)
        if site.name != first or version in PEER_RELEASES:
            agree()
        else:
            until(partial(site.warns_of, "runs a release before 0.7.0"), PATIENCE)
    if first == "branch":  # which has stayed a member, since the office could not serve it yet
        status = partial(office.command, NEW, "hub", "status", "--node", "office")
        until(lambda: "has the rows of all sites in its files" in status().stdout, PATIENCE)
        stop_branch_with_unsent_sale()
        sell_at_both()
        branch.start(NEW)
        agree()
    sell_at_both()
    agree()
    assert not branch.files_with(FOREIGN) and branch.database.rows("SELECT id FROM customer") == [(1,)]
    until(lambda: office.is_healthy(NEW), PATIENCE)
    office.run(NEW, "hub", "verify", "--node", "office")
    assert office.has(sales) and branch.has(sales)
    assert json.loads(office.run(NEW, "hub", "conflicts", "list", "--node", "office", "-o", "json")) == []
    assert "Traceback" not in office.log.read_text() + branch.log.read_text()
