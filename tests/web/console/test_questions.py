"""What waits for a person about a whole flow, in Chromium."""

from contextlib import ExitStack

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.hub.operations import views
from crdtsync.web.server import serve_http
from tests.hub.conftest import hub  # noqa: F401
from tests.hub.helpers import ready, until
from tests.hub.ids import databases
from tests.hub.ids.test_reused_ids import question, reload_lines, sync_lines
from tests.hub.lost_updates.sites import Sites
from tests.hub.plan.planning import Site
from tests.hub.servers.postgres import postgres_dsn, postgres_server  # noqa: F401
from tests.hub.stock.test_restored_hub import FILE
from tests.hub.whole_databases.databases import SQLite, has
from tests.web.console.tab import HOSTILE, Tab

pytestmark = pytest.mark.long
TABLE = "CREATE TABLE customer (id INTEGER PRIMARY KEY, city text)"
ROWS = (
    "WITH RECURSIVE n (id) AS (SELECT 1 UNION SELECT id + 1 FROM n WHERE id < 300) "
    "INSERT INTO customer SELECT id, 'Rome' FROM n"
)


def test_the_overview_leads_to_the_rows_that_wait_and_to_their_answers(browser, tmp_path):
    source, target, site = SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "branch.db"), Site(tmp_path)
    source.run(TABLE, ROWS)
    hostile = HOSTILE[:28]
    target.run(TABLE, "CREATE TABLE note (id INTEGER PRIMARY KEY, customer int REFERENCES customer ON DELETE CASCADE)")
    target.run(f"INSERT INTO customer VALUES (1, '{hostile}'), (2, 'Oslo'), (300, 'Rome')")
    target.run("INSERT INTO note VALUES (1, 300)")
    site.init(source, target)
    with (
        crdtsync.open(None) as node,
        crdtsync.hub.run(node, site.file) as running,
        serve_http(node, "127.0.0.1:0", hub=running) as server,
        browser.new_context(reduced_motion="reduce") as context,
    ):
        tab = Tab(context.new_page())
        tab.page.goto(server.url)
        tab.see("branch has rows of its own", within="[data-key='Waiting for a decision']")
        tab.click("Review customer to branch: existing rows")
        tab.see(hostile, "2: city 'Oslo' becomes 'Rome'", within="[data-key='Rows that wait']")
        tab.see("Why the hub asks", "Leave these rows as they are")
        assert not tab.page.locator("main img, main [name=always]").count()
        tab.page.get_by_label("Overwrite these rows").check()
        tab.page.get_by_label("Reason").fill("An old copy")
        tab.click("Resolve", "button")
        has(target, "SELECT city, count(*) FROM customer GROUP BY city", [("Rome", 300)])

        source.run("DELETE FROM customer WHERE id > 100")
        tab.page.goto(server.url)
        tab.click("Review customer from erp: deletions")
        tab.see("200", "cascade", "note", within="[data-key='Rows that wait']")
        always = tab.page.get_by_label("Always choose erp")
        always.check()
        tab.page.get_by_label("Keep the records").check()
        assert not always.is_checked()
        always.check()
        tab.page.set_viewport_size({"width": 390, "height": 800})
        assert not tab.cut_off()
        tab.page.get_by_label("Reason").fill("The nightly clean-up")
        tab.click("Resolve", "button")
        has(target, "SELECT count(*) FROM customer", [(100,)])
        answer = next(views.conflict_log(running.pipeline.state, status="resolved"))
        assert (answer["winner"], answer["is_always"]) == ("erp", True)
        assert not tab.errors


@pytest.mark.threads
def test_either_answer_about_reused_ids_can_hold_for_always(browser, hub, postgres_dsn, tmp_path):  # noqa: F811
    office, branch = databases.SQLite("office", tmp_path), databases.Postgres("branch", postgres_dsn)
    running = sync_lines(hub, office, branch)
    reload_lines(running, branch, "product = product || 'x'")
    id, store = question(running)["id"], running.pipeline.state
    with serve_http(store.node, "127.0.0.1:0", hub=running) as server, browser.new_context() as context:
        tab = Tab(context.new_page())
        tab.page.goto(f"{server.url}/#/conflicts/{id}")
        tab.page.get_by_label("They become new records").check()
        tab.page.get_by_label("Always choose this answer").check()
        tab.page.get_by_label("Reason").fill("The nightly job")
        tab.click("Resolve", "button")
        until(lambda: views.conflict(store, id)["status"] == "resolved")
        answer = views.conflict(store, id)
        assert (answer["winner"], answer["is_always"]) == ("new", True)


def test_a_column_becomes_a_counter_and_its_refused_total_gets_a_level(browser, tmp_path):
    with crdtsync.open(None) as own, ExitStack() as stack:
        sites = Sites(
            tmp_path, lambda file, node: stack.enter_context(crdtsync.hub.run(own, file)), "check (quantity >= 0)"
        )
        sites.copied().running.stop()
        sites.sell(a=100, b=100)
        server = stack.enter_context(serve_http(own, "127.0.0.1:0", hub=sites.start()))
        tab = Tab(stack.enter_context(browser.new_context(reduced_motion="reduce")).new_page())
        tab.page.goto(server.url)
        tab.see("Is stock.quantity a counter?", within="[data-key='Waiting for a decision']")
        tab.click("Review quantity of stock")
        tab.page.get_by_label("Add up the changes").check()
        tab.page.get_by_label("Reason").fill("It is a stock level")
        tab.click("Resolve", "button")
        tab.click("stock:1")
        tab.see("sold the last item")
        tab.page.get_by_label("Value", exact=True).fill("5")
        tab.page.get_by_label("Reason").fill("Counted")
        tab.click("Resolve", "button")
        sites.reach(5)


def test_each_answer_about_a_lost_log_shows_its_result(browser, tmp_path):
    erp, file = SQLite(tmp_path / "erp.db"), tmp_path / "hub.toml"
    erp.run(
        "CREATE TABLE products (sku text PRIMARY KEY, stock integer)", "INSERT INTO products VALUES ('A', 9), ('B', 9)"
    )
    file.write_text(FILE.format(settings='type = "sqlite"\npath = "erp.db"'))
    with crdtsync.open(tmp_path / "node") as node, ExitStack() as stack:
        with ready(crdtsync.hub.run(node, file)):
            for sku in "AB":
                node.map(f"product:{sku}").ledger("stock").post("sale", -1)
            has(erp, "SELECT stock FROM products", [(8,), (8,)])
        erp.run("UPDATE products SET stock = 147", "DELETE FROM crdtsync_erp_changes")
        running = stack.enter_context(crdtsync.hub.run(node, file))
        until(lambda: views.incident(running.pipeline.state))
        server = stack.enter_context(serve_http(node, "127.0.0.1:0", hub=running))
        tab = Tab(stack.enter_context(browser.new_context(reduced_motion="reduce")).new_page())
        tab.page.goto(f"{server.url}/#/conflicts")
        tab.click("product:A")
        tab.see("Afterwards 147", "Afterwards 8", "A count made now")
        tab.page.go_back()
        tab.click("Answer them at once")
        tab.see("product:A stock", "product:B stock", "Afterwards 147", "Afterwards 8")
        tab.page.locator("[name=side][value=erp]").check()
        tab.page.get_by_label("Reason").fill("Counted")
        tab.click("Resolve", "button")
        until(lambda: [node.get(f"product:{sku}")["stock"] for sku in "AB"] == [147, 147])
