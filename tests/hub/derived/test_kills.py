"""A node derives one SQLite table from three others, and is killed while those change."""

import random
import signal
import time

import pytest

from tests.cli.running import call, started
from tests.hub.derived.queries import QUERIES, TABLES, entity, random_change
from tests.hub.whole_databases.databases import SQLite
from tests.system.integration.waiting import until

PATIENCE = 120
COLUMNS = {"product": ("name", "category"), "category": ("name",), "stock": ("sku", "quantity")}
KEY, QUERY = QUERIES["page"]


def hub_file():
    text = '[systems.erp]\ntype = "sqlite"\npath = "erp.db"\n[systems.site]\ntype = "sqlite"\npath = "site.db"\n'
    for table in TABLES:
        text += f'[entities.{table}]\n[[flows]]\nsystem = "erp"\nentity = "{table}"\ndirection = "in"\n'
        text += f'resource = "{table}"\n'
    text += entity("page", KEY, QUERY)
    return text + '[[flows]]\nsystem = "site"\nentity = "page"\ndirection = "out"\nresource = "pages"\n'


def change(erp, chance):
    with erp.cursor() as cursor:
        for table, key, values in (random_change(chance) for _ in range(20)):
            cursor.execute(f"DELETE FROM {table} WHERE id = ?", [key])
            if values:
                row = [key, *(values[name] for name in COLUMNS[table])]
                cursor.execute(f"INSERT INTO {table} VALUES ({', '.join('?' * len(row))})", row)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_the_target_has_the_result_after_kills_and_verification_repairs_it(tmp_path):
    erp, site, chance = SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "site.db"), random.Random(1)
    erp.run(
        "PRAGMA journal_mode = WAL",
        "CREATE TABLE product (id TEXT PRIMARY KEY, name TEXT, category INTEGER)",
        "CREATE TABLE category (id TEXT PRIMARY KEY, name TEXT)",
        "CREATE TABLE stock (id TEXT PRIMARY KEY, sku TEXT, quantity INTEGER)",
    )
    site.run(
        "PRAGMA journal_mode = WAL",
        "CREATE TABLE pages (sku TEXT PRIMARY KEY, name TEXT, category TEXT, stock INTEGER, places INTEGER)",
    )
    file = tmp_path / "hub.toml"
    file.write_text(hub_file())
    checked = call("hub", "check", str(file))
    assert checked.code == 0, checked

    def agrees():
        return set(site.run("SELECT * FROM pages")) == set(erp.run(QUERY.replace("_key", "id")))

    for round in range(4):
        with started(tmp_path / "data", "--hub", str(file)) as process:
            change(erp, chance)
            if round % 2 == 0:
                until(agrees, PATIENCE)
            change(erp, chance)
            time.sleep(chance.uniform(0, 0.2))  # only varies the moment of the kill
            assert process.end(signal.SIGKILL) == -signal.SIGKILL, process.stderr

    with started(tmp_path / "data", "--hub", str(file)) as process:
        node = ("--node", process.addresses["clients"])
        until(agrees, PATIENCE)
        sku = site.run("SELECT sku FROM pages")[0][0]
        assert f"It is derived from:\n  product: {sku}\n" in call("hub", "why", f"page:{sku}", *node).out
        site.run("UPDATE pages SET name = 'damaged'")
        call("hub", "verify", *node)
        until(agrees, PATIENCE)
