"""A node writes to a database whose level counts, and dies before any other node has heard of that."""

import pytest

from crdtsync.hub.connectors.sqlite import housekeeping
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.why import why
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import heartbeats
from tests.hub.clock import clock
from tests.hub.helpers import ready, rows, until
from tests.hub.ids.databases import MariaDB, Postgres, SQLite

pytestmark = pytest.mark.long

FILE = """
[hub]
failover_after = {failover_after}
[entities.product.fields]
title = "lww"
stock = "ledger"
points = "sum"
[systems.erp]
{settings}
nodes = ["node0", "node1", "node2"]
quorum = false  # or the node that is cut off would not write
[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "products"
key = "sku"
map = {{ title = "title", stock = "stock", points = "points" }}
"""


class Takeover:
    """Hubs run on the nodes `a` and `b`, a third node is the witness, and `till` is offline from the cut on."""

    def __init__(self, cluster, hub, erp):
        self.cluster, self._hub, self.erp = cluster, hub, erp
        self.a, self.b, self.till = cluster[0], cluster[1], cluster.add_edge()
        erp("CREATE TABLE products (sku varchar(20) PRIMARY KEY, title text, stock integer, points integer)")
        erp("INSERT INTO products VALUES ('sold', 'Old', 100, 5), ('counted', 'Old', 100, 5)")
        self._start_both()
        until(lambda: [self.stock(node, "counted") for node in cluster] == [100] * 4)

    def _start_both(self):
        self.first, self.second = self._start(self.a, 600), self._start(self.b, 600)  # so that `a` does not step down
        until(lambda: self.first.roles == ["erp"])
        ready(self.first)

    def _start(self, node, failover_after):
        return self._hub(FILE.format(failover_after=failover_after, settings=self.erp.settings), node=node)

    def row(self, sku):
        return self.erp(f"SELECT title, stock, points FROM products WHERE sku = '{sku}'")[0]

    def stock(self, node, sku):
        return node.map(f"product:{sku}").get("stock")

    def sell(self, node, sku, units):
        node.map(f"product:{sku}").ledger("stock").post(node.time_source.unique_id(), -units)

    def cut(self):
        self.cluster.wait_converged()
        self.cluster.partition(self.a, self.till)

    def fail_over(self):
        """Once `a` has had the time to acknowledge all that it has read."""
        beats = set()
        until(
            lambda: beats.add(self.first.pipeline.state.rows.get(state.HEARTBEATS + "node0")["time"]) or len(beats) > 3
        )
        self.first.stop()
        self.second.stop()
        self.second = self._start(self.b, 1)
        until(lambda: self.second.roles == ["erp"])
        self.store = self.second.pipeline.state

    def fail_back(self):
        """`a` runs the database again, and is cut off a second time."""
        self.second.stop()
        self.cluster.heal()
        self.cluster.wait_converged()
        self._start_both()
        self.cut()

    def conflicts(self):
        return {row["key"]: row for row in rows(self.second, state.OPEN_CONFLICTS)}

    def resolve(self, sku, **choice):
        actions.resolve(self.store, self.conflicts()[sku]["id"], by="anna", reason="Asked", wait=20, **choice)

    def until_stock(self, **levels):
        def found():
            return {sku: (self.row(sku)[1], self.stock(self.b, sku)) for sku in levels}

        expected = {sku: (level, level) for sku, level in levels.items()}
        try:
            until(lambda: found() == expected)
        except AssertionError:
            assert found() == expected


@pytest.fixture
def day(request, tmp_path, crdtsync_cluster):
    match getattr(request, "param", "sqlite"):
        case "postgres":
            erp = Postgres("erp", request.getfixturevalue("postgres_dsn"))
        case "mariadb":
            erp = MariaDB("erp", request.getfixturevalue("mariadb_url"))
        case _:
            erp = SQLite("erp", tmp_path)
    return Takeover(crdtsync_cluster(3), request.getfixturevalue("hub"), erp)


@pytest.mark.parametrize("day", ["sqlite", "postgres", "mariadb"], indirect=True)
@pytest.mark.parametrize("was_written", [False, True])
def test_the_successor_tells_the_hubs_level_from_a_count(day, was_written):
    if was_written:
        day.a.map("product:sold").update({"title": "Newer", "points": 4})
        for units, level in (1, 99), (-1, 100):
            day.sell(day.a, "sold", units)
            day.until_stock(sold=level)
        until(lambda: day.row("sold") == ("Newer", 100, 4))
    day.cut()
    day.sell(day.till, "sold", 10)
    day.sell(day.till, "counted", 10)
    sold_at = clock.time()
    until(lambda: clock.time() // 1 > sold_at)  # or a person would be asked whether MariaDB's count includes that sale
    day.erp("UPDATE products SET stock = 50 WHERE sku = 'counted'")
    until(lambda: day.stock(day.a, "counted") == 50)
    counted_at = day.a.map("product:counted").ledger("stock").counted_at.timestamp()
    until(lambda: clock.time() > counted_at + 1)  # MariaDB's log has whole seconds
    day.sell(day.till, "counted", 1)
    day.sell(day.a, "counted", 3)
    day.sell(day.a, "sold", 2)
    day.a.map("product:sold").update({"title": "New", "points": 7})
    until(lambda: (day.row("sold"), day.row("counted")[1]) == (("New", 98, 7), 47))
    day.fail_over()
    day.until_stock(sold=100, counted=50)
    day.cluster.heal()
    day.until_stock(sold=88, counted=46)
    until(lambda: day.row("sold") == ("New", 88, 7))
    assert day.b.get("product:sold") == {"title": "New", "stock": 88, "points": 7}
    assert not day.conflicts()


@pytest.fixture
def in_doubt(day, monkeypatch):
    """`a` has been alone for so long that it has acknowledged a write of its own, and a count."""
    monkeypatch.setattr(heartbeats, "AWAITED_SECONDS", 0)
    monkeypatch.setattr(heartbeats, "TAKEOVER_TIMES", 0)
    monkeypatch.setattr(housekeeping, "PATIENCE_SECONDS", 0)
    day.cut()
    day.sell(day.a, "sold", 2)
    day.erp("UPDATE products SET stock = 50 WHERE sku = 'counted'")
    until(lambda: (day.row("sold")[1], day.stock(day.a, "counted")) == (98, 50))
    day.sell(day.till, "sold", 10)
    if isinstance(day.erp, SQLite):  # it prunes its log later than it acknowledges
        until(lambda: not day.erp("SELECT seq FROM crdtsync_erp_changes WHERE seq > 0"))
    day.fail_over()
    until(lambda: len(day.conflicts()) == 2)
    return day


@pytest.mark.parametrize("day", ["sqlite", "postgres"], indirect=True)
def test_where_the_log_is_gone_a_person_decides(in_doubt):
    day = in_doubt
    sides = {sku: [side["value"] for side in row["sides"]] for sku, row in day.conflicts().items()}
    assert sides == {"sold": [98, 100], "counted": [50, 100]}
    (warning,) = [each for each in status(day.store)["warnings"] if "conflicts" in each]
    assert "has left 2 conflicts about product," in warning and "crdtsync hub conflicts show" in warning
    assert day.conflicts()["sold"]["id"] in str(why(day.store, "product:sold"))
    day.sell(day.b, "counted", 1)
    day.b.map("product:counted")["title"] = "New"
    until(lambda: day.row("counted")[0] == "New" and day.stock(day.b, "counted") == 99)
    assert (day.row("sold")[1], day.row("counted")[1]) == (98, 50)
    day.resolve("sold", side="hub")
    day.resolve("counted", side="erp")
    day.until_stock(sold=100, counted=49)
    day.cluster.heal()
    day.until_stock(sold=88, counted=49)
    assert not day.conflicts()


def test_the_doubt_ends_when_the_node_returns_with_its_writes(in_doubt):
    day = in_doubt
    day.cluster.partition(day.till)
    until(lambda: not day.conflicts())
    day.until_stock(sold=98, counted=50)
    day.cluster.heal()
    day.until_stock(sold=88, counted=50)


def test_the_doubt_stays_if_an_unwritten_sale_arrives_before_the_nodes_writes(in_doubt):
    day = in_doubt
    day.cluster.partition(day.a)
    until(lambda: day.stock(day.b, "sold") == 90)
    day.cluster.heal()
    until(lambda: day.stock(day.b, "sold") == 88 and "counted" not in day.conflicts())
    assert day.row("sold")[1] == 98
    day.resolve("sold", side="hub")
    day.until_stock(sold=88, counted=50)


def test_a_new_count_ends_the_doubt(in_doubt):
    day = in_doubt
    day.erp("UPDATE products SET stock = 51 WHERE sku = 'counted'")
    day.resolve("sold", value=70)
    day.until_stock(sold=70, counted=51)
    day.sell(day.b, "counted", 1)
    day.until_stock(counted=50)
    assert not day.conflicts()


def test_an_answer_outlasts_the_return_of_the_failed_node(in_doubt):
    """That node's row of the record has the later version, and knows nothing of the question."""
    day, found_at = in_doubt, in_doubt.conflicts()["sold"]["sides"][0]["time"]
    day.resolve("sold", side="hub")
    day.until_stock(sold=100)
    day.a.map("product:sold").ledger("stock").post("unwritten", -3, at=found_at - 0.001)
    day.cluster.partition(day.till)
    day.until_stock(sold=95)
    assert "sold" not in day.conflicts()


def test_an_answer_releases_a_level_that_the_failed_node_has_seen_in_doubt(in_doubt):
    """That node's row of the record has the later version, in which the question is still open."""
    day, found_at = in_doubt, in_doubt.conflicts()["sold"]["sides"][0]["time"]
    # With this sale, `a`'s movements do not explain the database's level, so the question stays open.
    day.a.map("product:sold").ledger("stock").post("unwritten", -3, at=found_at - 0.001)
    day.fail_back()
    day.sell(day.a, "sold", 1)
    day.fail_over()
    day.resolve("sold", side="hub")
    day.until_stock(sold=85)
    day.cluster.heal()
    day.until_stock(sold=84)
    assert "sold" not in day.conflicts()


def test_an_answer_outlasts_the_failed_nodes_mark_of_an_earlier_question(in_doubt):
    day = in_doubt
    day.cluster.partition(day.till)  # if its sale came first, the question would stay open
    until(lambda: not day.conflicts())
    day.cluster.heal()
    day.until_stock(sold=88)
    day.fail_back()
    for level in 87, 86, 85:
        day.sell(day.a, "sold", 1)
        until(lambda level=level: day.row("sold")[1] == level)
    day.fail_over()
    until(lambda: "sold" in day.conflicts())
    found_at = day.conflicts()["sold"]["sides"][0]["time"]
    day.resolve("sold", side="hub")
    day.until_stock(sold=88)
    day.a.map("product:sold").ledger("stock").post("unwritten", -5, at=found_at - 0.001)
    day.cluster.heal()
    day.until_stock(sold=80)
    assert "sold" not in day.conflicts()
