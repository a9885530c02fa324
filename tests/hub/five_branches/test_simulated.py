"""Sales, moves, migrations and outages meet in many orders, and each delivery's result is read."""

import random

import pytest

from crdtsync.hub.runtime.link_follower import LinkFollower
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.boundaries import OPEN_SECONDS
from tests.hub.clock import clock
from tests.hub.five_branches import application
from tests.hub.five_branches.journal import OFFICE
from tests.hub.five_branches.simulation import LEEDS, NAMES, SITES, YORK, Simulation
from tests.hub.whole_databases.databases import has
from tests.lengths import long_seeds

pytestmark = pytest.mark.long


@pytest.fixture
def company(tmp_path, monkeypatch):
    write = DeliveryLoop._write

    def write_and_read(loop, batch):
        write(loop, batch)
        made.read(loop._worker.system)

    monkeypatch.setattr(DeliveryLoop, "_write", write_and_read)
    with Simulation(tmp_path) as made:
        yield made


@pytest.mark.parametrize("seed", long_seeds(range(100)))
def test_random_events(company, seed):
    chance, office = random.Random(seed), company.open(seed).databases[OFFICE]
    migrations = [
        (application.add_channels_and_vouchers, office, company.journal),
        (application.rename_quantities, office, company.journal),
    ]
    stories = [[(company.cut_off, LEEDS), *migrations, (company.cluster.heal,)]]
    stories += [[(company.kill, site), (company.start, site)] for site in chance.sample(SITES, 2)]
    for name in ("a1", "b1", "a2", "b2"):
        home = company.journal.homes[name]
        stories.append([(company.move, name, LEEDS + YORK - home, chance.choice([OFFICE, home]))])
    turns = [story for story in stories for _ in story]
    for story in chance.sample(turns, len(turns)):
        event, *arguments = story.pop(0)
        print(f"{clock.virtual.now:.2f}", event.__name__, *(each for each in arguments if isinstance(each, int | str)))
        event(*arguments)
        for _ in range(chance.randrange(10)):
            chance.choice(company.tills).sell()
            clock.sleep(chance.choice([0.01, 0.05, 0.2, 1]))
    company.assert_right()


def test_a_repair_does_not_bring_a_sale_ahead_of_its_lines(company):
    """After a start, the changes of a subset wait for a turn while its database's log is read."""
    company.open().kill(LEEDS)
    company.tills[OFFICE].sell("a1")
    clock.sleep(2)
    queues.put(company.hubs[OFFICE].pipeline.state, queues.outbox("leeds.sale.sale"), {"keys": ["1"]}, 1)
    company.cluster.start("leeds")
    clock.sleep(2)
    company.assert_right()


@pytest.mark.parametrize("is_endless", [False, True])
def test_a_table_without_foreign_keys_waits_with_a_migrated_one_once_a_transaction_has_both(company, is_endless):
    office, leeds, _ = company.open().databases
    clock.stall("verify/office")
    office.run("ALTER TABLE sale ADD note text DEFAULT ''")
    clock.sleep(3)
    for statement, count in ("INSERT INTO company (id) VALUES (2)", 2), ("DELETE FROM company WHERE id = 2", 1):
        leeds.run(statement)
        has(office, "SELECT count(*) FROM company", [(count,)])
    company.tills[LEEDS].sell()
    clock.sleep(3)
    assert office.run("SELECT sold FROM company") == [(0,)]
    if is_endless:
        clock.sleep(OPEN_SECONDS)
        assert office.run("SELECT sold FROM company") == [(company.journal.sales[0].total,)]
    else:
        clock.stall()
        company.assert_right()


@pytest.mark.parametrize("target", [OFFICE, LEEDS])
def test_a_counter_that_several_sites_change_waits_with_a_migrated_table(company, monkeypatch, target):
    """The merge stage logs a counter's change under the system with the latest edit, which need not have caused it."""
    monkeypatch.setattr(LinkFollower, "_merge_settled", lambda self, work, entity, prefix, keys: keys)
    database = company.open().databases[target]
    clock.stall(f"verify/{NAMES[target]}")
    database.run("ALTER TABLE sale ADD note text DEFAULT ''")
    company.cut_off(YORK)
    for site in (YORK, target):
        company.tills[site].sell()
        clock.sleep(1)
    company.cluster.heal()
    sold = sum(sale.total for sale in company.journal.sales)
    clock.until(lambda: company.hubs[target].node.get("company:1")["sold"] == sold, 20)
    clock.sleep(1)
    clock.stall()
    company.assert_right()


def test_a_customer_leaves_with_all_her_sales_however_late_the_office_merges_the_last(company):
    company.open().tills[LEEDS].sell("a1")
    clock.sleep(2)
    company.cut_off(LEEDS)
    company.move("a1", YORK, OFFICE)
    company.tills[LEEDS].sell("a1")
    clock.sleep(2)
    clock.stall("links/all")
    company.cluster.heal()
    clock.sleep(30)
    clock.stall()
    company.assert_right()


def test_a_table_that_only_the_branch_has_does_not_hold_up_its_deliveries_for_ever(company):
    leeds = company.open().databases[LEEDS]
    leeds.run("CREATE TABLE memo (id int PRIMARY KEY, customer_id int REFERENCES customer (id))")
    leeds.run("INSERT INTO memo SELECT 1, id FROM customer WHERE name = 'a1'")
    company.move("a1", YORK, OFFICE)
    company.tills[OFFICE].sell("b1")
    clock.until(lambda: leeds.run("SELECT 1 FROM sale"), 60)
    assert leeds.run("SELECT 1 FROM customer WHERE name = 'a1'")


@pytest.mark.parametrize("seed", long_seeds(range(100)))
def test_a_customer_moves_to_and_fro_and_buys_between_plans_and_writes(company, monkeypatch, seed):
    chance, write = random.Random(seed), DeliveryLoop._write

    def sell_and_write(loop, batch):
        if any(part.items for part in batch.parts.values()) and chance.random() < 0.3:
            company.tills[NAMES.index(loop._worker.system)].sell("a1")
        write(loop, batch)

    company.open(seed)
    with monkeypatch.context() as patch:
        patch.setattr(DeliveryLoop, "_write", sell_and_write)
        for branch in [YORK, LEEDS] * 3:
            company.move("a1", branch, OFFICE)
            for _ in range(chance.randrange(1, 8)):
                chance.choice(company.tills).sell("a1")
                clock.sleep(chance.choice([0.01, 0.05, 0.3]))
            if chance.random() < 0.3:
                company.kill(site := chance.choice(SITES))
                company.start(site)
    company.assert_right()
