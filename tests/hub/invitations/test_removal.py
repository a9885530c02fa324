"""`hub remove` at an office with invited sites, and then at such a site."""

import shutil

import pytest

import crdtsync
from crdtsync.errors import ConfigError, CrdtsyncError
from tests.cli.running import call
from tests.hub.helpers import until
from tests.hub.invitations.office import STOCK, Office, succeed
from tests.hub.leaving.removing import schema
from tests.hub.whole_databases.databases import SQLite, has, status_of

pytestmark = pytest.mark.long

QUANTITY = "SELECT quantity FROM stock"


def sell(database, amount):
    database.run(f"UPDATE stock SET quantity = quantity - {amount}")


def remove(office, *options):
    return succeed("hub", "remove", office.file, "--yes", "--node", office.directory, *options).out


def clean_up(office, *options):
    return succeed("hub", "remove", "--yes", "--node", office.folder / "leeds", *options).out


def stop(site):
    site.stop()
    site.node.close()


def await_status(hub, state):
    try:
        until(lambda: (found := status_of(hub))["state"] == state and found["ready"], 60)
    except BaseException as error:
        error.add_note(str(status_of(hub)["alerts"]))
        raise


def test_only_an_absent_branch_is_offered_for_removal(database, office):
    site = office.run_site(office.invite(), url=database("sqlite", "till").url)
    await_status(office.hub, "healthy")

    def absences(hub):
        return [each["text"] for each in status_of(hub)["alerts"] if each["condition"] == "absent_site"]

    office.hub.stop()
    until(lambda: absences(site))
    assert "link to the office" in absences(site)[0] and "hub remove" not in absences(site)[0]
    site.stop()
    office.hub = office.enter_context(crdtsync.hub.run(office.node, office.file))
    until(lambda: any("hub remove FILE --site leeds" in text for text in absences(office.hub)))


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_a_running_site_leaves_cleans_up_and_is_invited_again(database, office, kind):
    till = database(kind, "till")
    site = office.run_site(office.invite(), url=till.url)
    has(till, QUANTITY, [(100,)])
    sell(till, 7)
    sell(office.database, 1)
    assert "--site" in office.command("remove", office.file, "--system", "leeds", "--yes").err
    assert "no certificate" not in remove(office, "--site", "leeds")
    assert till.run(QUANTITY) == office.database.run(QUANTITY) == [(92,)]
    assert "The site leeds was removed" in status_of(site)["problems"][0]
    await_status(office.hub, "healthy")

    stop(site)
    clean_up(office)
    assert not [line for line in map(str, schema(till)) if "crdtsync_" in line]
    till.run("DROP TABLE stock")
    shutil.rmtree(office.folder / "leeds")
    office.run_site(office.invite(), url=till.url)
    await_status(office.hub, "healthy")
    has(till, QUANTITY, [(92,)])
    sell(till, 2)
    has(office.database, QUANTITY, [(90,)])


def test_a_site_that_was_away_learns_of_its_removal_and_its_name_goes_to_an_empty_database(office):
    site, till = office.run_site(office.invite()), SQLite(office.folder / "leeds.db")
    has(till, QUANTITY, [(100,)])
    sell(till, 7)
    has(office.database, QUANTITY, [(93,)])
    await_status(office.hub, "healthy")
    stop(site)
    sell(till, 20)
    await_status(office.hub, "degraded")
    assert "has not been removed" in call("hub", "remove", "--node", str(office.folder / "leeds")).err
    assert "--force" in office.command("remove", office.file, "--site", "leeds", "--yes").err
    assert "stays in its database alone" in remove(office, "--site", "leeds", "--force")

    office.run_site(office.invite(), name="successor")
    successor = SQLite(office.folder / "successor.db")
    has(successor, QUANTITY, [(93,)])
    site = office.run_site(None)
    until(lambda: "The site leeds was removed" in str(status_of(site)["problems"]) and not site.roles)
    site.stop()
    with pytest.raises(ConfigError, match="The site leeds was removed"):
        crdtsync.hub.run(site.node, site.config)
    site.node.close()
    clean_up(office)
    assert "crdtsync" not in str(schema(till)) and till.run(QUANTITY) == [(73,)]
    sell(successor, 3)
    has(office.database, QUANTITY, [(90,)])
    await_status(office.hub, "healthy")


def test_an_open_invitation_is_listed_and_withdrawn(office):
    token = office.invite()
    assert ["leeds", "invited"] in (line.split()[:2] for line in office.command("status").out.splitlines())
    remove(office, "--site", "leeds")
    with pytest.raises(CrdtsyncError, match="invitation"):
        office.join(token)
    assert "leeds" not in office.command("status").out


def test_a_table_and_then_the_whole_hub_go_and_the_site_undoes_its_own_part(tmp_path):
    erp, till = SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "leeds.db")
    erp.run(*STOCK, "CREATE TABLE notes (code TEXT PRIMARY KEY, body TEXT)")
    with Office(tmp_path, erp) as office:
        site = office.start().run_site(office.invite())
        office.enter_context(crdtsync.serve(site.node, serve="", admin=f"unix:{tmp_path}/leeds/admin.sock"))
        await_status(office.hub, "healthy")
        assert "at each of those sites: crdtsync hub remove --node DIR --unused" in remove(office, "--table", "notes")
        assert "run at leeds: crdtsync hub remove --node DIR --unused" in office.command("status").out
        clean_up(office, "--unused")
        assert till.run("SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'notes'") == []
        await_status(office.hub, "healthy")

        sell(till, 7)
        remove(office)
        clean_up(office)
        assert erp.run(QUANTITY) == [(93,)] and "crdtsync" not in str([schema(erp), schema(till)])
