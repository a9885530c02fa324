"""An office and its branches, which are set up with the commands of the guide to sites."""

import json
import time
from contextlib import ExitStack, suppress

from crdtsync.devtools.demo.line import Line
from crdtsync.devtools.ports import free_port
from tests.cli.running import call
from tests.hub.five_branches import application
from tests.hub.five_branches.journal import OFFICE, Journal
from tests.hub.five_branches.sites import PATIENCE, Site
from tests.hub.invitations.office import succeed
from tests.hub.whole_databases.databases import ERRORS
from tests.system.integration.waiting import until

ROUND_TRIP = 0.08
TLS = ("--tls-ca", "certs/ca.crt", "--tls-cert", "certs/office.crt", "--tls-key", "certs/office.key")


class Company(ExitStack):
    """It works in the current directory.  The branches' databases are given by the names of their sites."""

    def __init__(self, erp, databases):
        super().__init__()
        port = free_port()
        options = "--hub", "hub.toml", "--listen", f"127.0.0.1:{port}", "--serve", "127.0.0.1:0", *TLS
        self.office, self.branches = self.enter_context(Site("office", OFFICE, erp, *options)), []
        for number, (name, database) in enumerate(databases.items(), 1):
            line = self.enter_context(Line(port, round_trip=ROUND_TRIP))
            self.branches.append(self.enter_context(Site(name, number, database, line=line)))
        self.sites = [self.office, *self.branches]
        self.journal = Journal([site.number for site in self.branches])

    def open(self):
        """The office sells while its branches join.  Each of those begins once it has its first copy."""
        office = self.office
        application.install(office.database, self.journal)
        succeed(
            "hub", "init", "hub.toml", "--from", office.database.url, "--two-way", "--counters", application.COUNTERS
        )
        succeed("tls", "ca", "certs")
        succeed("tls", "node", "office", "--ca", "certs", "--host", "127.0.0.1")
        office.start()
        office.open_shop(self.journal)
        self.wait("the office's node", office.is_ready)
        for site in self.branches:
            options = "--node", "office", "--where", f"branch_id = {site.number}", "--address", site.line.address
            token = succeed("hub", "invite", site.name, *options).out.strip()
            site.start("--invite", token, "--database", site.database.url)
        self.wait("the first copies", self._are_copied, every=3)
        for site in self.branches:
            site.open_shop(self.journal)

    def _are_copied(self):
        return all(site.has("customer", f"a{site.number}") for site in self.branches) and self.is_healthy()

    def is_healthy(self):
        """The status may still say that changes were late, which it remembers for minutes after an outage."""
        found = json.loads(self.status("-o", "json").out)
        troubles = [each for each in found["problems"] + found["warnings"] if "`latency_max`" not in each]
        is_following = all(flow["phase"] == "following" for flow in found["flows"])
        return is_following and not (troubles or found["dead_letters"] or found["open_conflicts"])

    def status(self, *options):
        return call("hub", "status", "--node", "office", *options)

    def wait(self, what, condition, every=0.5):
        def holds():
            for site in self.sites:
                site.check()
            return condition()

        print(time.strftime("%X"), "Waiting for", what)
        try:
            until(holds, PATIENCE, every=every)
        except AssertionError as error:
            error.add_note(f"It waited for {what}.\n{self.status().out}")
            raise

    def trade(self, *sites):
        """Wait until each of the sites has made two more sales, and has been read."""
        before = {site: (len(site.till.sales), site.report.reads) for site in sites}
        self.wait(
            "sales",
            lambda: all(
                len(s.till.sales) > sales + 1 and s.report.reads > reads for s, (sales, reads) in before.items()
            ),
        )

    def exchange(self, *branches):
        """Wait until new sales of the branches are at the office."""
        self.trade(self.office, *branches)
        names = [site.till.sales[-1].name for site in branches]
        self.wait(f"{names} at the office", lambda: all(self.office.has("sale", name) for name in names))

    def move(self, customer, to, *, at):
        """Change the customer's branch in the database of the site `at`."""

        def is_moved():
            with suppress(*ERRORS):  # a deadlock
                at.database.run(f"UPDATE customer SET branch_id = {to.number} WHERE name = '{customer}'")
                return True

        self.wait(f"{at.name} to move {customer} to {to.name}", lambda: at.has("customer", customer) and is_moved())
        self.journal.homes[customer] = to.number

    def differences(self):
        return [each for site in self.sites for each in self.journal.differences(site.number, site.database)]
