"""Nightly loads of a database and a lake that need consent, from the file of `hub init`."""

from datetime import datetime

import pytest

from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.status import status
from crdtsync.hub.stages.outbound import screened_dues as dues
from crdtsync.hub.stages.outbound.scheduled import REST_MAX
from tests.hub.clock import clock
from tests.hub.helpers import system
from tests.hub.idleness import settle
from tests.hub.privacy.shop import Shop
from tests.hub.warehouse.lakes import Lake
from tests.hub.whole_databases.databases import SQLite

DAY = 86_400
NIGHTLY = 'schedule = "0 2 * * *"'
RULES = {"entities.customer": 'consent = "agreed"', "flow": f'purpose = "marketing"\n{NIGHTLY}'}
SALES = """
[entities.sales]
key = "country"
sql = "select c.country, sum(i.total) as total from invoice i join customer c on c.id = i.customer group by c.country"

[[flows]]
system = "crm"
entity = "sales"
direction = "out"
"""


class Nightly(Shop):
    """It starts at noon.  The hours until a run pass while the hub is stopped."""

    def begin(self, rules=RULES, mode="current", customers=3):
        self.created((), customers=customers)
        self.text = self.text.replace("systems.lake", "systems.crm").replace('system = "lake"', 'system = "crm"')
        self.text = self.text.replace('\nmode = "current"\nevery = "10s"', f'\nmode = "{mode}"\nevery = "1s"')
        self._rules = rules
        self._hub("[entities.item]\n" + system("none")).stop()  # which starts the virtual clock
        clock.virtual.now += (DAY / 2 - clock.time()) % DAY
        return self.start(rules).after_run()

    def schedules(self):
        return [row["schedule"] for row in status(self.store)["flows"] if row["schedule"]]

    def after_run(self):
        is_done = clock.virtual.run_until(lambda: {each["state"] for each in self.schedules()} == {"done"}, 30, 1)
        assert is_done, status(self.store)
        clock.sleep(1)
        return self

    def change(self, *statements):
        self.erp.run(*statements)
        settle(self.running)

    def run_next(self):
        due = datetime.fromisoformat(self.schedules()[0]["next_run"]).timestamp()
        self.stop()
        clock.virtual.now += due - clock.time()
        self.start(self._rules).after_run()

    def ids(self, table):
        return [number for (number,) in self.crm.rows(table, "id")]

    def forget(self, key):
        places = actions.forget(self.store, "customer", key, wait=10)
        return [place["detail"] or place["status"] for place in places if place["place"] == "crm"]

    def letters(self):
        return [letter["reason"] for letter in views.dead_letters(self.store)]


@pytest.fixture
def lake(hub, tmp_path):
    return Nightly(hub, tmp_path, SQLite(tmp_path / "erp.db"), Lake(tmp_path / "lake"))


@pytest.fixture
def database(hub, tmp_path):
    return Nightly(hub, tmp_path, SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "crm.db"))


@pytest.mark.long
@pytest.mark.parametrize("mode", ["current", "history"])
def test_a_withdrawal_and_an_erasure_leave_a_lake_between_runs(lake, mode):
    lake.begin(RULES | {"end": SALES + 'every = "1s"'}, mode)
    assert (lake.ids("customer"), lake.ids("line")) == ([1, 3], [100, 300])
    assert lake.crm.rows("sales", "country", "total") == [("US", 4)]
    lake.change("UPDATE customer SET note = 'moved'", "UPDATE customer SET agreed = (id != 1)")
    clock.sleep(REST_MAX + 10)
    lake.is_healthy()
    assert (set(lake.ids("customer")), lake.ids("invoice"), lake.ids("line")) == ({2, 3}, [20, 30], [200, 300])
    assert lake.crm.mentions("customer", "c1@") == lake.crm.mentions("invoice", "1 High Street") == []
    assert lake.crm.rows("sales", "country", "total") == [("DE", 2), ("US", 3)]
    lake.run_next()

    lake.change("UPDATE customer SET note = 'again'")
    assert lake.forget("3") == ["erased", "The old files of a derived entity."]
    assert lake.crm.mentions("customer", "c3@") == []
    lake.change(
        "DELETE FROM line WHERE id = 300", "DELETE FROM invoice WHERE id = 30", "DELETE FROM customer WHERE id = 3"
    )
    lake.change("ALTER TABLE invoice ADD COLUMN due DATE", "UPDATE invoice SET due = '2027-01-02'")
    lake.run_next()
    assert lake.crm.mentions("customer", "c3@") == []
    assert "2027-01-02" in {str(day) for (day,) in lake.crm.rows("invoice", "due")}
    lake.is_healthy()


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_a_withdrawal_leaves_a_database_without_waiting_for_the_schedule(database, monkeypatch, restarts):
    database.begin(customers=5)
    monkeypatch.setattr(dues, "RECORDS_MAX", 1)
    database.change("UPDATE customer SET agreed = 0 WHERE id > 1")
    if restarts:
        database.stop()
        database.start(RULES)
    clock.sleep(REST_MAX + 5)
    database.delivers(1)
    assert database.letters() == []


@pytest.mark.long
def test_a_consent_and_other_edits_wait_for_the_schedule(database):
    runs = database.begin().schedules()
    database.change("UPDATE customer SET note = 'moved'", "UPDATE customer SET agreed = 1")
    clock.sleep(2 * REST_MAX)
    database.delivers(1, 3)
    assert database.schedules() == runs


@pytest.mark.long
@pytest.mark.parametrize("mode", ["current", "history"])
def test_a_lake_loses_the_rows_of_all_who_have_withdrawn_in_one_run(lake, monkeypatch, mode):
    lake.begin(mode=mode, customers=5)
    monkeypatch.setattr(dues, "RECORDS_MAX", 1)
    lake.change("UPDATE customer SET agreed = 0 WHERE id > 1")
    lake.run_next()
    assert (lake.ids("customer"), lake.ids("invoice"), lake.ids("line")) == ([1], [10], [100])


@pytest.mark.long
def test_an_erasure_between_runs_brings_no_row_before_its_parent(database):
    database.begin()
    database.change("UPDATE customer SET agreed = 1")
    assert database.forget("3") == ["erased"]
    clock.sleep(2)
    assert database.letters() == []
    database.run_next()
    database.delivers(1, 2)


@pytest.mark.long
def test_an_erasure_names_the_derived_entities_that_it_does_not_reach(lake):
    lake.begin(
        RULES | {"end": SALES + '[entities.large]\nkey = "country"\nsql = "select country from sales where total > 3"'}
    )
    places = actions.forget(lake.store, "customer", "3", wait=10)
    manual = [place["place"] for place in places if place["status"] == "manual"]
    assert manual == ["erp", "sales", "large", "line", "invoice"]
    assert "earlier values" in next(place["detail"] for place in places if place["place"] == "large")


@pytest.mark.long
def test_the_next_run_deletes_the_old_files_of_a_derived_entity(lake):
    lake.begin({"flow": NIGHTLY, "end": SALES.replace("as total", "as total, max(c.note) as best") + NIGHTLY})
    assert lake.crm.rows("sales", "country", "total") == [("DE", 2), ("US", 4)]
    lake.change("UPDATE customer SET note = 'Zuleika', agreed = 1 WHERE id = 3")
    lake.run_next()
    assert lake.crm.mentions("sales", "Zuleika")
    assert "old files go once" in lake.forget("3")[-1]
    lake.run_next()
    assert lake.crm.mentions("sales", "Zuleika") == []
    assert lake.forget("3")[-1] == "The old files of a derived entity."


def test_a_backfill_of_a_database_runs_it_now(database):
    database.begin({"flow": NIGHTLY})
    database.change("INSERT INTO invoice VALUES (11, 'Mill Lane', 1, 1)", "INSERT INTO line VALUES (110, 11)")
    actions.backfill(database.store, "crm.line.line")
    clock.sleep(3)
    assert database.letters() == []
    assert database.crm.run("SELECT invoice FROM line WHERE id = 110") == [(11,)]
