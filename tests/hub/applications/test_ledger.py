"""Django Ledger keeps one firm's books at an office and an invited branch, through an outage and an upgrade.

The administrator does only what `hub init` and the status say.
"""

import re
import shlex
import subprocess

import pytest

from crdtsync.cli.commands import start
from crdtsync.hub.config.toml_text import TomlText
from tests.hub.applications.sites import Program
from tests.hub.exact_schemas.dumps import schema_differences
from tests.hub.helpers import until
from tests.hub.invitations.office import Office, succeed
from tests.hub.invitations.test_removal import stop
from tests.hub.whole_databases import comparison
from tests.hub.whole_databases.databases import status_of

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]
PATIENCE = 90
NEXT_NUMBERS = "django_ledger_entitystatemodel"


class Site:
    """What is done here is done in `alone` too, whose database no hub touches."""

    def __init__(self, stack, name, database, alone=None):
        self.stack, self.name, self.database, self.alone = stack, name, database, alone
        self.run("ledger7")

    def run(self, release):
        self.program = self.stack.enter_context(Program(release, self.database, SITE=self.name[0].upper()))

    def do(self, *call):
        self.alone.program.call(*call)
        self.program.call(*call)

    def trade(self, hour):
        name = f"{self.name} {hour}"
        self.do("hire", name)
        self.do("add_customer", name)
        self.do("add_service", name)
        self.do("invoice", name, name, name, 3)
        self.do("pay", name, "40")

    def follow_up(self, other, hour):
        """Work with what the other site has entered.  It takes a payment for the same invoice meanwhile."""
        name = f"{other.name} {hour}"
        self.do("change_customer", name, f"Seen at {self.name}")
        self.do("pay", name, "100")
        self.do("pay", f"{self.name} {hour}", "7")
        self.do("invoice", f"{name} again", name, name, 2)


def settle(office, branch):
    def is_settled():
        status = status_of(office.hub)
        return status["state"] == "healthy" and status["ready"]

    try:
        comparison.await_equal(office.database, branch, PATIENCE, without=[NEXT_NUMBERS])
        until(is_settled, PATIENCE)
    except AssertionError as error:
        error.add_note(office.command("status").out.rpartition("LAST CONTACT")[2])
        raise


def copy_table(server, source, target):
    dump = subprocess.run([server.bin / "pg_dump", "-t", NEXT_NUMBERS, source.url], check=True, capture_output=True)
    psql = [server.bin / "psql", "-X", "-q", "-1", "-f", "-", "-v", "ON_ERROR_STOP=1", target.url]
    subprocess.run(psql, input=dump.stdout, check=True, stdout=subprocess.DEVNULL)


def follow_advice(office):
    """Each site has prefixes of its own, and its own table of next numbers."""
    said = succeed("hub", "init", office.file, "--from", office.database.url, "--two-way", "--force").err
    assert "django_ledger_invoicemodel.invoice_number" in said
    assert f"remove the entity of {NEXT_NUMBERS} from the file" in said
    assert "item_id = false if it is none" in said
    succeed(*shlex.split(re.search(r"crdtsync (hub init .* --counters .*)", said)[1]))
    text = TomlText(office.file.read_text())
    text.delete(("entities", NEXT_NUMBERS))
    text.set(("entities", "django_ledger_itemmodel", "foreign_keys", "item_id"), False)
    office.file.write_text(str(text))


def test_a_day_at_an_office_and_a_branch(databases, tmp_path, monkeypatch):
    monkeypatch.setattr(start, "prepare_for_hub", lambda: None)
    database = databases.migrated("office", "ledger7")
    with Program("ledger7", database) as program:
        program.set_up()
    alone = Site(databases, "alone", databases.create("alone", like=database))
    main, branch = (
        Site(databases, "office", database, alone),
        Site(databases, "leeds", databases.create("leeds"), alone),
    )
    main.trade(8)

    with Office(tmp_path, database, ["--two-way"]) as office:
        follow_advice(office)
        site = office.start().run_site(office.invite(), url=branch.database.url)
        settle(office, branch.database)
        copy_table(databases.server, database, branch.database)
        for each in (main, branch):
            each.trade(9)
        settle(office, branch.database)

        office.stop()
        for each, other in ((main, branch), (branch, main)):
            each.trade(10)
            each.follow_up(other, 9)
        office.start()
        settle(office, branch.database)

        stop(site)  # the branch goes on with the old release while the office upgrades
        main.run("ledger8")
        assert main.program.pending() >= 10
        main.program.migrate()
        for each, other in ((main, branch), (branch, main)):
            each.trade(11)
            each.follow_up(other, 10)
        office.run_site(None, url=branch.database.url)
        settle(office, branch.database)

        branch.run("ledger8")
        assert not branch.program.pending()
        for each, other in ((main, branch), (branch, main)):
            each.trade(12)
            each.follow_up(other, 11)
        settle(office, branch.database)
        status = status_of(office.hub)

    assert (status["dead_letters"], status["open_conflicts"]) == (0, 0)
    assert schema_differences(database, branch.database) == ([], [])
    answers, numbers = alone.program.answers(), main.program.numbers()
    assert len(answers["invoices"]) == 15
    assert main.program.answers() == branch.program.answers() == answers
    assert branch.program.numbers() == numbers == sorted(set(numbers))
