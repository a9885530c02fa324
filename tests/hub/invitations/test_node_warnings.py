"""The hub's status has the warnings of its nodes, and an office outlives its first certificate."""

import shlex
import shutil
import time

import pytest

from crdtsync.hub.operations.status import status
from crdtsync.security.expiry import DAY
from tests.hub.helpers import until
from tests.hub.invitations.office import Office, succeed
from tests.hub.whole_databases.databases import SQLite, has
from tests.security.support import issued_ago, reloading_every

QUANTITY, SALE = "SELECT quantity FROM stock", "UPDATE stock SET quantity = quantity - 1"


def alerts(hub):
    return status(hub.pipeline.state)["alerts"]


def conditions(hub):
    return [alert["condition"] for alert in alerts(hub)]


def reissue(office, days):
    succeed("tls", "node", "office", "--ca", office.certs, "--host", "127.0.0.1", "--days", days, "--force")


def test_a_certificate_near_its_end_degrades_the_hub_until_its_command_is_run(tmp_path):
    with Office(tmp_path) as office:
        with issued_ago(363):
            reissue(office, 2)
        vault = shutil.copytree(office.certs, tmp_path / "vault")
        (office.certs / "ca.key").unlink()
        with reloading_every():
            office.start()
        until(lambda: conditions(office.hub) == ["certificate"])
        done = office.command("status", "--strict")
        assert done.code and "certificate of office expires" in done.out
        words = shlex.split(alerts(office.hub)[0]["text"].rpartition(": crdtsync ")[2])
        succeed(*(vault if word == "DIR" else word for word in words))
        until(lambda: not alerts(office.hub))


@pytest.mark.long
def test_an_office_on_an_empty_directory_names_the_site_that_it_refuses(office):
    site, leeds = office.run_site(office.invite()), SQLite(office.folder / "leeds.db")
    has(leeds, QUANTITY, [(100,)])
    office.stop()
    kept = office.directory.rename(office.folder / "kept")
    leeds.run(SALE)
    office.start()
    until(lambda: conditions(office.hub) == ["refused"] and "refused" in conditions(site))
    done = office.command("status", "--strict")
    assert done.code and "leeds refuses office" in done.out
    office.stop()
    shutil.rmtree(office.directory)
    kept.rename(office.directory)
    office.start()
    until(lambda: "refused" not in conditions(office.hub) + conditions(site))
    has(office.database, QUANTITY, [(99,)])


@pytest.mark.long
def test_both_sites_sell_through_the_end_of_the_offices_certificate(tmp_path):
    with Office(tmp_path) as office:
        with reloading_every(0.5):
            office.start(connection_age_max=5.0)  # so that handshakes follow the end
        site, leeds = office.run_site(office.invite()), SQLite(tmp_path / "leeds.db")
        has(leeds, QUANTITY, [(100,)])
        key = (office.certs / "ca.key").rename(tmp_path / "ca.key")
        end = time.time() + 20
        succeed("tls", "node", "office", "--ca", office.certs, "--ca-key", key, "--days", 20 / DAY, "--force")
        until(lambda: office.node.status()["tls"]["days_left"] < 1)
        key.rename(office.certs / "ca.key")
        sales, links_by_the_end = 0, 0
        while time.time() < end + 15:
            office.database.run(SALE)
            leeds.run(SALE)
            sales += 2
            if time.time() < end:
                links_by_the_end = site.node.status()["counters"]["links_ready"]
            time.sleep(0.5)
        for database in (office.database, leeds):
            has(database, QUANTITY, [(100 - sales,)])
        assert site.node.status()["counters"]["links_ready"] > links_by_the_end
        assert office.node.status()["counters"]["tls_renewals"] == 1
        until(lambda: not alerts(office.hub))


@pytest.mark.long
def test_the_remedy_for_an_office_without_a_backup(office):
    site, leeds = office.run_site(office.invite()), SQLite(office.folder / "leeds.db")
    has(leeds, QUANTITY, [(100,)])
    office.stop()
    shutil.rmtree(office.directory)
    leeds.run("INSERT INTO stock (name, quantity) VALUES ('Jam', 5)")
    office.start()
    until(lambda: conditions(office.hub) == ["refused"])
    site.stop()
    site.node.close()
    succeed("hub", "remove", "--url", leeds.url, "--force", "--yes")
    office.run_site(office.invite(), "new directory", leeds.url, yes=True)
    has(office.database, "SELECT name FROM stock ORDER BY name", [("Jam",), ("Tea",)])
    until(lambda: not alerts(office.hub))
