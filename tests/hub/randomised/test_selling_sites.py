"""An office and two branches with subsets sell through moves, migrations and outages.  Each delivery is read."""

import pytest

from crdtsync.hub.records.work import Work
from crdtsync.hub.runtime.link_follower import LinkFollower
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.boundaries import OPEN_SECONDS
from tests.hub.clock import clock
from tests.hub.randomised import subsets
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.setups import SQLITE, Setup
from tests.hub.randomised.test_findings import rows_of
from tests.hub.randomised.trial import trial_of
from tests.hub.whole_databases.databases import has
from tests.lengths import long_seeds

pytestmark = pytest.mark.long

SETUP = Setup((SQLITE,) * 3, is_virtual=True, has_nodes=True, has_subsets=True)
ROUND_TRIP, PATIENCE = 0.08, 60
HOMES = {"ann": 1, "bob": 1, "cy": 2, "di": 2}  # a branch's shop has the number of its site
CLIENT = "(SELECT id FROM client WHERE tag = '{}')"
# No foreign key ties `company` to the other tables.  Only the transactions do.
UNBALANCED = f"""{subsets.HALF_SALES}
    UNION SELECT tag FROM client WHERE points <> (SELECT coalesce(sum(size), 0) FROM sale WHERE client_id = client.id)
    UNION SELECT 'stock' FROM company, article WHERE sold + stock <> 1000"""


class Shops:
    def __init__(self, trial):
        self.trial, self.dice, self.nodes = trial, Dice(trial.plan.seed), trial.hub.of
        self.office, self.leeds, self.york = trial.sites
        self.homes, self.unbalanced, self.half_sales = dict(HOMES), UNBALANCED, []

    def open(self):
        trial = self.trial
        trial.subsets.create_tables(self.dice)
        trial.migrate(["CREATE TABLE company (id int PRIMARY KEY, sold int)"])
        trial.subsets.run(
            self.office,
            "DELETE FROM visit",  # it would bring its client to a branch without her sales
            "INSERT INTO company SELECT 1, 1000 - stock FROM article",
            *(f"INSERT INTO client (tag, shop_id) VALUES ('{name}', {shop})" for name, shop in HOMES.items()),
            "UPDATE client SET points = (SELECT coalesce(sum(size), 0) FROM sale WHERE client_id = client.id)",
        )
        for line in trial.lines.values():
            line.round_trip = ROUND_TRIP
        trial.start_hub()
        trial.await_none(self._wrong)

    def sell(self, site, client=None):
        """Nothing happens if the client is not at that site."""
        client, sale = client or self.dice.choice(list(HOMES)), self.dice.name("s")
        self.trial.subsets.run(
            site,
            "UPDATE company SET sold = sold + 2 WHERE id = 1",
            f"UPDATE client SET points = points + 2 WHERE tag = '{client}'",
            f"INSERT INTO sale (tag, client_id, size) VALUES ('{sale}', {CLIENT.format(client)}, 2)",
            "INSERT INTO item (tag, sale_id, article_id) SELECT sale.tag || column1, sale.id, article.id "
            f"FROM sale, article, (VALUES ('a'), ('b')) WHERE sale.tag = '{sale}'",
            "UPDATE article SET stock = stock - 2",
        )

    def move(self, client, at):
        """Send the client to the other branch."""
        self.homes[client] = 3 - self.homes[client]
        self.trial.subsets.run(at, f"UPDATE client SET {{shop}} = {self.homes[client]} WHERE tag = '{client}'")

    def site_of(self, system):
        return next(site for site in self.trial.sites if site.name == system)

    def read(self, site):
        if found := site.run(self.unbalanced):
            self.half_sales.append((round(clock.virtual.now, 2), site.name, found[:5]))

    def assert_right(self):
        """End all outages, and compare the databases with the oracle."""
        clock.stall()
        self.trial.mend_lines()
        self.trial.start_hub()
        self.trial.await_none(self._wrong)
        assert not self.half_sales

    def _wrong(self):
        trial, sold = self.trial, "SELECT sold FROM company"
        for site in trial.sites:
            if site.database.rows(sold) != trial.oracle.run(sold):
                return [f"{site.name} has sold {site.database.rows(sold)}"]
        tables = trial.subsets.tables
        if any(site.database.rows(f"SELECT 1 FROM {name}") is None for site in trial.sites for name in tables):
            return ["A site lacks a table."]
        return list(trial.wrong_status()) or [each for site in trial.sites for each in trial.subsets.wrong_rows(site)]


@pytest.fixture
def seed():
    return 0


@pytest.fixture
def shops(seed, tmp_path, monkeypatch):
    write = DeliveryLoop._write

    def write_and_read(loop, batch):
        write(loop, batch)
        shops.read(shops.site_of(loop._worker.system))

    monkeypatch.setattr(subsets, "COUNTERS", f"{subsets.COUNTERS},company.sold")
    with trial_of(Plan(seed, SETUP, ()), tmp_path, None, PATIENCE) as trial:
        shops = Shops(trial)
        shops.open()
        monkeypatch.setattr(DeliveryLoop, "_write", write_and_read)
        yield shops


@pytest.mark.parametrize("seed", long_seeds(range(100)))
def test_moves_kills_and_migrations_meet_while_a_branch_is_cut_off(shops):
    trial, dice, line = shops.trial, shops.dice, shops.trial.lines[shops.leeds]
    column = ["ALTER TABLE sale ADD channel text NOT NULL DEFAULT 'shop'"]
    stories = [[(line.cut,), (trial.migrate, column), (trial.subsets.add_coupons, dice), (line.heal,)]]
    stories += [[(shops.nodes[site].kill,), (shops.nodes[site].start,)] for site in dice.sample(trial.sites, 2)]
    stories += [[(shops.move, name, dice.choice([shops.office, trial.sites[home]]))] for name, home in HOMES.items()]
    turns = [story for story in stories for _ in story]
    for story in dice.sample(turns, len(turns)):
        event, *arguments = story.pop(0)
        event(*arguments)
        for _ in range(dice.randrange(15)):
            shops.sell(dice.choice(trial.sites))
            clock.sleep(dice.choice([0.01, 0.05, 0.2, 0.7]))
    shops.assert_right()


@pytest.mark.parametrize("seed", long_seeds(range(100)))
def test_a_client_moves_to_and_fro_and_buys_between_plans_and_writes(shops, monkeypatch):
    sites, dice, write = shops.trial.sites, shops.dice, DeliveryLoop._write

    def sell_and_write(loop, batch):
        if any(part.items for part in batch.parts.values()) and dice.chance(0.3):
            shops.sell(shops.site_of(loop._worker.system), "ann")
        write(loop, batch)

    with monkeypatch.context() as patch:
        patch.setattr(DeliveryLoop, "_write", sell_and_write)
        for _ in range(6):
            shops.move("ann", shops.office)
            for _ in range(dice.randrange(1, 8)):
                shops.sell(dice.choice(sites), "ann")
                clock.sleep(dice.choice([0.01, 0.05, 0.3]))
            if dice.chance(0.3):
                node = shops.nodes[dice.choice(sites)]
                node.kill()
                node.start()
    shops.assert_right()


def test_a_counter_is_renamed_while_a_branch_that_is_cut_off_changes_it(shops):
    trial = shops.trial
    shops.unbalanced = subsets.HALF_SALES
    trial.lines[shops.leeds].cut()
    shops.office.run("ALTER TABLE client RENAME COLUMN points TO bought")
    for _ in range(3):
        shops.office.run("UPDATE client SET bought = bought + 1 WHERE tag = 'ann'")
        shops.leeds.run("UPDATE client SET points = points + 10 WHERE tag = 'ann'")
        clock.sleep(3)
    trial.mend_lines()
    assert rows_of(trial, "SELECT bought FROM client WHERE tag = 'ann'") == [[(33,)], [(33,)], []]
    assert not list(trial.wrong_status())


def test_a_repair_does_not_bring_a_sale_ahead_of_its_items(shops):
    """After a start, the changes of a subset wait for a turn while its database's log is read."""
    shops.nodes[shops.leeds].kill()
    shops.sell(shops.office, "ann")
    clock.sleep(2)
    ((sale,),) = shops.office.run("SELECT max(id) FROM sale")
    queues.put(shops.nodes[shops.office].store, queues.outbox("copy.sale.sale"), {"keys": [str(sale)]}, 1)
    shops.nodes[shops.leeds].start_node()
    clock.sleep(2)
    shops.assert_right()


@pytest.mark.parametrize("is_endless", [False, True])
def test_a_table_without_foreign_keys_waits_with_a_migrated_one_once_a_transaction_has_both(shops, is_endless):
    office, leeds, sold = shops.office, shops.leeds, "SELECT sold FROM company"
    before = office.run(sold)
    clock.stall("verify/source")
    office.run("ALTER TABLE sale ADD note text DEFAULT ''")
    clock.sleep(3)
    for statement, count in ("INSERT INTO company (id) VALUES (2)", 2), ("DELETE FROM company WHERE id = 2", 1):
        leeds.run(statement)
        has(office.database, "SELECT count(*) FROM company", [(count,)])
    shops.sell(leeds, "ann")
    clock.sleep(3)
    assert office.run(sold) == before != leeds.run(sold)
    if is_endless:
        clock.sleep(OPEN_SECONDS)
        assert office.run(sold) == leeds.run(sold)
    else:
        shops.assert_right()


@pytest.mark.parametrize("system", ["source", "copy"])
def test_a_counter_that_several_sites_change_waits_with_a_migrated_table(shops, monkeypatch, system):
    """The merge stage logs a counter's change under the system with the latest edit, which need not have caused it."""
    monkeypatch.setattr(LinkFollower, "_merge_settled", lambda self, work, entity, prefix, keys: keys)
    target = shops.site_of(system)
    clock.stall(f"verify/{system}")
    target.run("ALTER TABLE sale ADD note text DEFAULT ''")
    shops.trial.lines[shops.york].cut()
    for site, client in (shops.york, "cy"), (target, "ann"):
        shops.sell(site, client)
        clock.sleep(1)
    shops.trial.mend_lines()
    ((sold,),) = shops.trial.oracle.run("SELECT sold FROM company")
    clock.until(lambda: Work(shops.nodes[target].store).record("company", "1").merged.values["sold"] == sold, 20)
    clock.sleep(1)
    shops.assert_right()


def test_a_client_leaves_with_all_her_sales_however_late_the_office_merges_the_last(shops):
    shops.sell(shops.leeds, "ann")
    clock.sleep(2)
    shops.trial.lines[shops.leeds].cut()
    shops.move("ann", shops.office)
    shops.sell(shops.leeds, "ann")
    clock.sleep(2)
    clock.stall("links/all")
    shops.trial.mend_lines()
    clock.sleep(30)
    shops.assert_right()


def test_a_table_that_only_the_branch_has_does_not_hold_up_its_deliveries_for_ever(shops):
    leeds = shops.leeds
    leeds.run("CREATE TABLE memo (id int PRIMARY KEY, client_id int REFERENCES client (id))")
    leeds.run("INSERT INTO memo SELECT 1, id FROM client WHERE tag = 'ann'")
    shops.move("ann", shops.office)
    shops.sell(shops.office, "bob")
    clock.until(lambda: leeds.run(f"SELECT 1 FROM sale WHERE client_id = {CLIENT.format('bob')}"), 60)
    assert leeds.run("SELECT 1 FROM client WHERE tag = 'ann'")
