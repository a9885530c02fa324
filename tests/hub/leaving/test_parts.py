"""A table or a system leaves: by `hub remove`, or by an edit of the file, which the plan and the status then name."""

import shlex
from unittest import mock

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.operations import NotFound, Rejected
from crdtsync.hub.operations.pending import Drain
from crdtsync.hub.runtime.plan import plan
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.leaving.removing import allow_pauses, edit, removal, remove, schema, sql_warnings, staying, warnings
from tests.hub.triggers.shops import STOCK, in_all, lower_stock, sell, settle, shops
from tests.hub.whole_databases.databases import has, status_of

pytestmark = pytest.mark.long

PEOPLE = (
    "CREATE TABLE person (id integer PRIMARY KEY, name text)",
    "CREATE TABLE pet (id integer PRIMARY KEY, owner integer REFERENCES person (id))",
    "INSERT INTO person VALUES (1, 'Ada')",
)
NAMES = "SELECT name FROM person ORDER BY 1"


def name_of(database):
    return database.url.rpartition("/")[2].removesuffix(".db")


def is_healthy(running):
    until(lambda: status_of(running)["state"] == "healthy", 60)
    return True


def test_a_table_leaves_a_running_hub_and_comes_back_without_doubled_rows(database, write_file, start):
    (office,), branch = shops(database, "sqlite"), database("sqlite")
    office.run(*PEOPLE)
    text = write_file(office, branch)
    running = start()
    has(branch, NAMES, [("Ada",)])
    with pytest.raises(NotFound, match="no table or entity 'people'"):
        removal(running, tables=["people"])
    with pytest.raises(Rejected, match="pet refers to person"):
        removal(running, tables=["person"])
    office.run("INSERT INTO person (name) VALUES ('Bo')")
    branch.run("INSERT INTO person (name) VALUES ('Cy')")
    remove(running, tables=["person", "pet"])
    assert office.run(NAMES) == branch.run(NAMES) == [("Ada",), ("Bo",), ("Cy",)]

    office.run("INSERT INTO person (name) VALUES ('Di')", "CREATE TABLE later (code text PRIMARY KEY)")
    has(branch, "SELECT * FROM later", [])
    settle(office, branch)
    assert len(branch.run(NAMES)) == 3 and is_healthy(running) and not status_of(running)["leftovers"]
    assert not office.run("SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'person'")
    assert "no longer keeps the table 'person'" in sql_warnings(running, "SELECT * FROM person")

    running.stop()
    running.config.path.write_text(text)
    running = start()
    for each in (branch, office):
        has(each, NAMES, [("Ada",), ("Bo",), ("Cy",), ("Di",)])
    assert not sql_warnings(running, "SELECT name FROM person")


def test_a_removal_can_be_repeated_with_the_name_of_the_table(database, write_file, start):
    (office,), branch = shops(database, "sqlite"), database("sqlite")
    office.run('CREATE TABLE "price list" (code text PRIMARY KEY)', """INSERT INTO "price list" VALUES ('a')""")
    write_file(office, branch)
    running = start()
    has(branch, 'SELECT * FROM "price list"', [("a",)])
    remove(running, tables=["price list"])
    text = running.config.path.read_text()
    remove(running, tables=["price list"])
    assert running.config.path.read_text() == text and is_healthy(running)


def test_a_table_that_a_migration_has_brought_stays_out(database, write_file, start):
    (office,), branch = shops(database, "sqlite"), database("sqlite")
    write_file(office, branch)
    running = start()
    has(branch, STOCK, [(100,)])
    clock.sleep(5)
    office.run("CREATE TABLE later (code text PRIMARY KEY)", "INSERT INTO later VALUES ('a')")
    has(branch, "SELECT * FROM later", [("a",)])
    remove(running, tables=["later"])
    office.run("INSERT INTO later VALUES ('b')")
    running.stop()
    running = start()
    clock.sleep(30)
    assert branch.run("SELECT * FROM later") == [("a",)] and is_healthy(running)


@pytest.mark.parametrize("table", ["sale", "other"])
def test_a_table_that_a_migration_has_brought_stays_when_another_goes_from_a_stopped_node(
    database, write_file, start, tmp_path, table
):
    (office,), branch = shops(database, "sqlite"), database("sqlite")
    write_file(office, branch)
    with crdtsync.open(tmp_path / "data") as node, start(node=node):
        has(branch, STOCK, [(100,)])
        clock.sleep(5)
        for name in ("later", "other"):
            office.run(f"CREATE TABLE {name} (code text PRIMARY KEY)", f"INSERT INTO {name} VALUES ('a')")
        for name in ("later", "other"):
            has(branch, f"SELECT * FROM {name}", [("a",)])
    done = call(
        "hub", "remove", str(tmp_path / "hub.toml"), "--node", str(tmp_path / "data"), "--yes", "--table", table
    )
    assert done.code == 0, done.err
    office.run("INSERT INTO later VALUES ('b')")
    branch.run("INSERT INTO later VALUES ('c')")
    with crdtsync.open(tmp_path / "data") as node, start(node=node) as running:
        assert "later" in running.config.entities and table not in running.config.entities
        for each in (office, branch):
            has(each, "SELECT * FROM later ORDER BY code", [("a",), ("b",), ("c",)])


def test_the_source_leaves_and_the_others_keep_the_tables_that_its_migrations_have_brought(database, write_file, start):
    office, branch, till = (database("sqlite") for _ in range(3))
    office.run(*PEOPLE)
    write_file(office, branch, till)
    running = start()
    has(till, NAMES, [("Ada",)])
    clock.sleep(5)
    office.run(
        "CREATE TABLE club (id integer PRIMARY KEY, name text)",
        "ALTER TABLE person ADD club integer REFERENCES club (id)",
        "INSERT INTO club VALUES (1, 'Chess')",
    )
    for each in (branch, till):
        has(each, "SELECT name FROM club", [("Chess",)])
    assert "Migrations no longer reach" in str(removal(running, systems=[name_of(office)]).plan()["notes"])
    remove(running, systems=[name_of(office)])
    branch.run("INSERT INTO club (name) VALUES ('Go')")
    till.run("INSERT INTO club (name) VALUES ('Polo')", "UPDATE person SET club = last_insert_rowid()")
    has(branch, "SELECT club.name FROM person JOIN club ON club.id = club", [("Polo",)])
    assert is_healthy(running)


def test_a_renamed_table_stays_when_another_goes_and_can_go_from_a_stopped_node(database, write_file, start, tmp_path):
    (office,), branch = shops(database, "sqlite"), database("sqlite")
    office.run(*PEOPLE)
    write_file(office, branch)
    with crdtsync.open(tmp_path / "data") as node, start(node=node) as running:
        has(branch, NAMES, [("Ada",)])
        clock.sleep(5)
        office.run("ALTER TABLE person RENAME TO human", "ALTER TABLE human RENAME COLUMN name TO called")
        has(branch, "SELECT called FROM human", [("Ada",)])
        remove(running, tables=["sale"], unused=True)
        assert is_healthy(running) and not status_of(running)["leftovers"]
        assert not removal(running, tables=["sale"]).plan()["systems"]
    office.run("INSERT INTO human (called) VALUES ('Bo')")
    tables = ("--table", "human", "--table", "pet")
    done = call("hub", "remove", str(tmp_path / "hub.toml"), "--node", str(tmp_path / "data"), "--yes", *tables)
    assert done.code == 0 and branch.run("SELECT called FROM human") == [("Ada",), ("Bo",)], done.err
    assert not office.run("SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'human'")


def test_a_request_is_refused_before_it_can_do_harm_and_flows_show_that_they_drain(database, write_file, start):
    office, branch = database("sqlite"), database("sqlite")
    office.run(*PEOPLE)
    write_file(office, branch)
    running = start()
    has(branch, NAMES, [("Ada",)])
    with pytest.raises(Rejected, match="without a table, and its local ids would go"):
        removal(running, tables=["person", "pet"])
    with mock.patch("os.access", return_value=False), pytest.raises(Rejected, match="may not write to that file"):
        removal(running, tables=["pet"])

    seen, look = set(), Drain.look

    def look_at_phases(drain):
        seen.update(row["entity"] for row in status_of(running)["flows"] if row["phase"] == "draining")
        return look(drain)

    with mock.patch.object(Drain, "look", look_at_phases):
        remove(running, tables=["pet"])
    assert seen == {"pet"}


def test_ids_that_both_sides_have_given_out_meanwhile_overwrite_no_row(database, write_file, start):
    office, branch = database("postgres"), database("postgres")
    office.run("CREATE TABLE person (id serial PRIMARY KEY, name text)", "CREATE SEQUENCE shared")
    office.run(*(f"CREATE TABLE {name} (id int PRIMARY KEY DEFAULT nextval('shared'))" for name in ("gone", "kept")))
    text = write_file(office, branch)
    running = start()
    has(branch, "SELECT * FROM kept", [])
    assert is_healthy(running)
    branch.run("INSERT INTO gone DEFAULT VALUES", "INSERT INTO person (name) VALUES ('Ada')")
    outcome = remove(running, tables=["gone", "person"])
    assert "sequence person_id_seq" in str(outcome) and "sequence shared" not in str(outcome)

    office.run("INSERT INTO person (name) VALUES ('Bo')")
    branch.run("INSERT INTO person (name) VALUES ('Cy')")
    running.config.path.write_text(text)
    running.reload()
    until(lambda: status_of(running)["conflicts_by_entity"]["person"])
    assert (office.run(NAMES), branch.run(NAMES)) == ([("Ada",), ("Bo",)], [("Ada",), ("Cy",)])


def test_a_system_leaves_and_is_added_again(database, write_file, start):
    office, branch, till = shops(database, "sqlite", "sqlite", "sqlite")
    lower_stock(office, branch, till)
    before, text = schema(till), write_file(office, branch, till)
    running = start()
    settle(office, branch, till)
    sell(till, 8)
    remove(running, systems=[name_of(till)])
    assert schema(till) == before and name_of(till) not in running.config.path.read_text()
    assert in_all(STOCK, office, branch) == [(92,)] and is_healthy(running)

    till.run("UPDATE product SET name = 'Light' WHERE sku = 'lamp'")
    running.stop()
    running.config.path.write_text(text)
    running = start()
    assert in_all("SELECT name, stock FROM product WHERE sku = 'lamp'", office, branch, till) == [("Light", 92)]
    assert is_healthy(running)


def test_a_system_that_has_gone_with_its_local_ids_needs_another_name(database, write_file, start):
    office, branch, till = (database("sqlite") for _ in range(3))
    office.run(*PEOPLE)
    text = write_file(office, branch, till)
    running = start()
    has(till, NAMES, [("Ada",)])
    office.run("INSERT INTO person (name) VALUES ('Bo')")
    till.run("INSERT INTO person (name) VALUES ('Cy')")
    remove(running, systems=[name_of(till)])
    running.stop()
    running.config.path.write_text(text)
    with pytest.raises(ConfigError, match="Give the system another name"):
        start()
    running.config.path.write_text(text.replace(f'"{name_of(till)}"', '"till"').replace(f".{name_of(till)}]", ".till]"))
    start()
    till.run("INSERT INTO person (name) VALUES ('Di')")
    for each in (office, branch, till):
        has(each, NAMES, [("Ada",), ("Bo",), ("Cy",), ("Di",)])


def test_a_file_that_has_left_is_named_until_it_is_removed_or_comes_back(database, write_file, start):
    office, branch, till = shops(database, "sqlite", "sqlite", "sqlite")
    before, text = schema(till), write_file(office, branch, till)
    running = start()
    settle(office, branch, till)
    for comes_back in (True, False):
        edit(running, lambda file: file.remove_system(name_of(till)))
        allow_pauses()
        (planned,) = plan(crdtsync.hub.load(running.config.path), running.node)["leftovers"]
        running = start()
        assert planned["text"] in warnings(running)
        assert f"the table crdtsync_{name_of(till)}_changes" in planned["objects"]
        assert shlex.split(planned["command"])[-2:] == ["--system", name_of(till)]
        if comes_back:
            running.stop()
            running.config.path.write_text(text)
            running = start()
        else:
            remove(running, systems=[name_of(till)])
        assert is_healthy(running)
    assert schema(till) == before


def test_postgres_keeps_what_has_left_the_file_until_it_is_asked(database, write_file, start):
    office, depot, branch = shops(database, "postgres", "postgres", "sqlite")
    office.run("CREATE TABLE visit (page text)", "ALTER TABLE visit REPLICA IDENTITY NOTHING")
    depot.run("CREATE TABLE visit (page text)")
    before = schema(depot)
    write_file(office, depot, branch)
    running = start()
    settle(office, depot, branch)
    edit(running, lambda file: (file.remove_system(name_of(depot)), file.remove_entity("visit")))
    running = start()
    settle(office, branch)
    assert f"replication slot crdtsync_{name_of(depot)}_" in warnings(running) and "--url URL" in warnings(running)
    assert f"the entry in the publication crdtsync_{name_of(office)} for visit" in warnings(running)

    for urls, error in (([], "Pass --url"), ([office.url], "is not the system that the hub knows")):
        assert error in removal(running, systems=[name_of(depot)], urls=urls).plan()["systems"][0]["error"]
    remove(running, unused=True, urls=[office.url, depot.url])
    assert schema(depot) == before and is_healthy(running)
    assert office.run("SELECT relreplident FROM pg_class WHERE relname = 'visit'") == [("n",)]
    assert office.run("SELECT tablename FROM pg_publication_tables ORDER BY 1") == [("product",), ("sale",)]
    office.run("UPDATE visit SET page = ''")
    settle(office, branch)


def test_a_database_that_had_left_before_the_hub_had_an_inventory_is_found(database, write_file, start):
    office, depot, branch = shops(database, "sqlite", "postgres", "sqlite")
    before = schema(depot)
    write_file(office, depot, branch)
    running = start()
    settle(office, depot, branch)
    edit(running, lambda file: file.remove_system(name_of(depot)))
    (running := start()).stop()
    store = running.pipeline.state
    store.rows.delete_all(list(store.bucket.keys("~hub/inventory/")))
    running = start()
    assert f"the replication slot crdtsync_{name_of(depot)}_{name_of(depot)}," in warnings(running)
    remove(running, systems=[name_of(depot)], urls=[depot.url])
    assert schema(depot) == before and is_healthy(running)


def test_a_users_own_slot_and_publication_stay(database, write_file, start, tmp_path):
    office, branch = shops(database, "postgres", "sqlite")
    office.run("CREATE PUBLICATION mine FOR TABLE product")
    office.run("SELECT pg_create_logical_replication_slot('mine', 'pgoutput')")
    before, text = schema(office), write_file(office, branch)
    (tmp_path / "hub.toml").write_text(text.replace('"postgres"', '"postgres"\nslot = "mine"\npublication = "mine"'))
    running = start()
    settle(office, branch)
    assert list(staying(remove(running))) == ["the replication slot mine"]
    assert schema(office) == before


def test_a_second_hub_with_the_same_file_leaves_the_first_ones_objects(database, write_file, start, tmp_path):
    office, branch = shops(database, "postgres", "sqlite")
    write_file(office, branch, two_way=False)
    first = start()
    has(branch, STOCK, [(100,)])
    first.stop()
    before = schema(office)
    with crdtsync.open(tmp_path / "second") as node, start(node=node) as second:
        until(lambda: len(office.run("SELECT hub FROM crdtsync_hubs")) == 2)
        assert "replication slot" in str(list(staying(remove(second, force=True, patience=1))))
    assert schema(office) == before and len(office.run("SELECT hub FROM crdtsync_hubs")) == 1


def test_a_slot_that_the_file_has_replaced_is_named_and_dropped(database, write_file, start):
    office, branch = shops(database, "postgres", "sqlite")
    write_file(office, branch)
    running = start()
    settle(office, branch)
    edit(running, lambda file: file.toml.set(("systems", name_of(office), "slot"), "second"))
    running = start()
    until(lambda: f"replication slot crdtsync_{name_of(office)}_" in warnings(running))
    remove(running, unused=True)
    assert office.run("SELECT slot_name FROM pg_replication_slots WHERE database = current_database()") == [("second",)]


def test_a_copy_that_is_no_longer_read_loses_its_triggers_and_can_be_read_again(database, write_file, start):
    office, branch = shops(database, "sqlite", "sqlite")
    text = write_file(office, branch)
    running = start()
    settle(office, branch)
    running.stop()
    running.config.path.write_text(text.replace('"both"', '"in"', 1).replace('"both"', '"out"'))
    running = start()
    assert f"crdtsync_{name_of(branch)}_changes" in warnings(running)
    remove(running, unused=True)
    assert not branch.run("SELECT name FROM sqlite_master WHERE name LIKE '%changes%'") and is_healthy(running)
    running.stop()
    running.config.path.write_text(text)
    running = start()
    settle(office, branch)
    assert is_healthy(running)


def test_a_copy_whose_slot_was_removed_is_read_again_without_a_gap(database, write_file, start, caplog):
    office, branch = shops(database, "sqlite", "postgres")
    text = write_file(office, branch)
    running = start()
    settle(office, branch)
    running.config.path.write_text(text.replace('"both"', '"in"', 1).replace('"both"', '"out"'))
    running.reload()
    remove(running, unused=True)
    assert not branch.run("SELECT slot_name FROM pg_replication_slots WHERE database = current_database()")
    caplog.clear()
    running.config.path.write_text(text)
    running.reload()
    settle(office, branch)
    assert is_healthy(running) and "verified at once" not in caplog.text


def test_the_pairs_of_ids_stay_when_a_systems_last_table_has_left_the_file(database, write_file, start):
    office, branch = database("sqlite"), database("sqlite")
    office.run(PEOPLE[0], PEOPLE[2])
    text = write_file(office, branch)
    running = start()
    has(branch, NAMES, [("Ada",)])
    running.stop()
    office.run("INSERT INTO person (name) VALUES ('Bo')")
    branch.run("INSERT INTO person (name) VALUES ('Cy')")
    running = start()
    for each in (office, branch):
        has(each, NAMES, [("Ada",), ("Bo",), ("Cy",)])
    edit(running, lambda file: file.remove_entity("person"))
    running = start()
    for asked in ({"unused": True}, {"tables": ["person"]}):
        with pytest.raises(Rejected, match="without a table, and its local ids would go"):
            removal(running, **asked)
    running.config.path.write_text(text)
    running.reload()
    branch.run("UPDATE person SET name = 'Di' WHERE name = 'Cy'")
    has(office, NAMES, [("Ada",), ("Bo",), ("Di",)])


@pytest.mark.parametrize(
    ("kinds", "in_both"), [("sqlite sqlite", False), ("sqlite sqlite", True), ("mariadb postgres", False)]
)
def test_a_table_that_the_database_has_dropped_goes_without_force(database, write_file, start, kinds, in_both):
    office, branch = map(database, kinds.split())
    office.run(*PEOPLE, "INSERT INTO pet VALUES (1, 1)")
    write_file(office, branch)
    running = start()
    has(branch, "SELECT id FROM pet", [(1,)])
    assert is_healthy(running)
    branch.run("INSERT INTO pet VALUES (2, 1)")
    for each in (office, branch) if in_both else (office,):
        each.run("DROP TABLE pet")
    assert "no longer has the table pet" in str(removal(running, tables=["pet"]).plan()["notes"])
    assert not remove(running, tables=["pet"])["undelivered"]
    assert is_healthy(running)
