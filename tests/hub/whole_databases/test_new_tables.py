"""A table that a migration adds to the source follows by itself."""

from decimal import Decimal

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.recovery.gaps import Gaps
from crdtsync.hub.rules.migrations.helper_tables import is_helper
from crdtsync.hub.runtime.plan import plan
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.change_log import ChangeLog
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import MariaDB, status_of
from tests.hub.whole_databases.sites import TWO_WAY, has, numbered, site

__all__ = ["database", "site"]

long = pytest.mark.long
SERVERS = [("postgres", "sqlite"), ("mariadb", "postgres"), ("sqlite", "mariadb")]
PAIRS = pytest.mark.parametrize(
    "kinds", [("sqlite", "sqlite"), *(pytest.param(each, marks=long) for each in SERVERS)], ids="-".join
)
NAMES = "SELECT body, name FROM note JOIN customer ON customer.id = owner ORDER BY body"


def add_notes(database, table="note"):
    columns = "body varchar(20), owner int, FOREIGN KEY (owner) REFERENCES customer (id)"
    database.run(f"CREATE TABLE {table} ({numbered(database)}, {columns})")


def write_note(database, body, name):
    database.run(f"INSERT INTO note (body, owner) SELECT '{body}', id FROM customer WHERE name = '{name}'")


@long
@PAIRS
def test_a_new_table_follows_both_ways_with_its_references(site, kinds):
    source, target = site.prepare(kinds)
    site.start()
    site.cross_ids()
    text = site.file.read_text()
    add_notes(source)
    write_note(source, "a", "eve")  # before the hub knows the table
    has(target, NAMES, [("a", "eve")])
    write_note(target, "b", "bob")
    write_note(source, "c", "bob")
    for each in (source, target):
        has(each, NAMES, [("a", "eve"), ("b", "bob"), ("c", "bob")])
    site.becomes_healthy()
    assert site.file.read_text() == text


@long
@pytest.mark.parametrize("has_run", [False, True], ids=["before the first start", "while stopped"])
def test_a_table_that_no_hub_has_seen_arrive_follows(site, has_run):
    source, target = site.prepare(options=[])
    if has_run:
        site.start()
        site.stop()
    add_notes(source)
    write_note(source, "a", "ann")
    site.start()
    has(target, NAMES, [("a", "ann")])


@long
@pytest.mark.parametrize("hubs", [1, 2])
def test_the_page_that_is_under_way_when_the_tasks_end_arrives_whole(virtual_cluster, hub, site, monkeypatch, hubs):
    source, target = site.prepare(options=[])
    nodes = list(virtual_cluster(hubs))
    site.edit('type = "sqlite"', f'type = "sqlite"\nnodes = {[node.name for node in nodes]}')
    running, *_ = (hub(site.file.read_text(), node=node) for node in nodes)
    has(target, "SELECT name FROM customer", [("ann",)])
    screen, times = Gaps.screen, []

    def screen_while_a_table_is_added(gaps, events):
        monkeypatch.setattr(Gaps, "screen", screen)
        times.extend(event.time for event in events)
        add_notes(source)
        until(lambda: not running.roles, 60)
        return screen(gaps, events)

    monkeypatch.setattr(Gaps, "screen", screen_while_a_table_is_added)
    source.run("INSERT INTO customer (name) VALUES ('bob')", "UPDATE customer SET name = 'eve' WHERE name = 'ann'")
    has(target, "SELECT * FROM note", [])
    has(target, "SELECT name FROM customer ORDER BY id", [("eve",), ("bob",)])
    changes = list(ChangeLog(running.pipeline.state).changes("customer"))
    assert [each.time for each in changes[1:]] == times, "a later merge would lose what the events say about them"


@pytest.mark.threads
@long
def test_the_commands_see_the_added_entities(site):
    source, target = site.prepare()
    site.start()
    site.stop()
    add_notes(source)
    write_note(source, "a", "ann")
    config, store = crdtsync.hub.load(site.file), site.running.pipeline.state
    systems = {each["name"]: each for each in plan(config, store.node)["systems"]}
    assert [(each["table"], each["action"]) for each in systems["branch"]["tables"]] == [("note", "create")]
    assert site.entities == {"customer"}, "a plan changes nothing"
    site.start()
    has(target, NAMES, [("a", "ann")])
    assert "main.note.note" in [flow["name"] for flow in status_of(site.running)["flows"]]
    assert [row["flow"] for row in Reconciler(store, config, entity="note").with_store("main", False, 0)] == [
        "main.note.note"
    ]


@long
def test_what_was_left_out_stays_out(site):
    secret = "CREATE TABLE {} (id int PRIMARY KEY, {} text)"
    source, target = site.prepare(("sqlite", "sqlite"), [], secret.format("secret", "hash"))
    site.edit('[entities.secret]\nresource = "secret"\nkey = "id"\n', "")
    source.run(secret.format("later", "pin"))
    entity = '\n[entities.later]\nresource = "later"\n'
    site.file.write_text(site.file.read_text() + entity)
    site.start()
    site.edit(entity, "")
    site.start()
    site.follows_another_table()
    source.run("ALTER TABLE secret RENAME TO hidden")
    site.warns("hidden of main is not copied. It seems to be secret under a new name, which is left out.")
    assert site.entities == {"customer", "marker"} and target.rows("SELECT * FROM hidden") is None

    site.edit("known_tables = [", 'known_tables = ["hid*", "marker",')
    site.start()
    site.follows_another_table("second")
    assert site.entities == {"customer", "second"}
    site.becomes_healthy()


@long
def test_without_known_tables_those_of_the_first_start_are_not_new(site):
    site.prepare(("sqlite", "sqlite"), [], "CREATE TABLE secret (id int PRIMARY KEY)")
    site.edit('[entities.secret]\nresource = "secret"\nkey = "id"\n', "")
    site.edit('known_tables = [\n    "customer", "secret",\n]', "")
    site.start()
    site.follows_another_table()
    assert site.entities == {"customer", "marker"}


@long
def test_only_what_matches_a_pattern_follows(site):
    source, _ = site.prepare(
        ("sqlite", "sqlite"), ["--tables", "customer,mark*"], "CREATE TABLE mark (id int PRIMARY KEY)"
    )
    site.start()
    add_notes(source)
    site.follows_another_table()
    assert site.entities == {"customer", "mark", "marker"}


@long
def test_the_file_takes_an_entity_over(site):
    source, target = site.prepare()
    site.start()
    site.cross_ids()
    add_notes(source)
    write_note(source, "a", "eve")
    has(target, NAMES, [("a", "eve")])
    write_note(target, "b", "bob")
    has(source, "SELECT count(*) FROM note", [(2,)])

    site.file.write_text(site.file.read_text() + '\n[entities.memo]\nresource = "note"\n')
    with pytest.raises(ConfigError, match=r"Name it \[entities.note\]"):
        site.start()
    site.edit("[entities.memo]", '[entities.note]\nfields.body = "fww"')
    site.start()
    write_note(target, "c", "eve")
    for each in (source, target):
        has(each, NAMES, [("a", "eve"), ("b", "bob"), ("c", "eve")])
    assert site.running.config.entities["note"].fields["body"].merge == "fww"

    site.edit('[entities.note]\nfields.body = "fww"\nresource = "note"\n', "")
    site.start()
    site.follows_another_table()
    assert "note" not in site.entities


@long
def test_an_entity_that_was_deleted_with_its_entry_in_known_tables_stays_out(site):
    site.prepare(("sqlite", "sqlite"), [], "CREATE TABLE secret (id int PRIMARY KEY)")
    site.start()
    site.edit('[entities.secret]\nresource = "secret"\nkey = "id"\n', "")
    site.edit(' "secret",', "")
    site.start()
    site.follows_another_table()
    assert site.entities == {"customer", "marker"}


@long
def test_an_entity_that_the_file_has_taken_over_without_new_tables_stays_out(site):
    site.prepare(options=[])
    site.start()
    site.follows_another_table()
    site.edit("new_tables = true", "")
    site.edit('known_tables = [\n    "customer",\n]', "")
    text = site.file.read_text()
    for entity in ('\n[entities.marker]\nresource = "marker"\nkey = "marker_key"\n', ""):
        site.file.write_text(text + entity)
        site.start()
    assert site.entities == {"customer"}


@long
def test_the_tables_of_a_migration_tool_and_of_a_moment_do_not_follow(site):
    source, target = site.prepare()
    site.start()
    for name in ("_customer_gho", "new__customer", "brief"):
        add_notes(source, name)
    clock.sleep(2)
    source.run("DROP TABLE brief", "CREATE VIEW seen AS SELECT 1")
    site.follows_another_table()
    assert site.entities == {"customer", "marker"} and target.rows("SELECT * FROM brief") is None
    site.becomes_healthy()


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        *((name, True) for name in ("__orders_new", "_orders_20260101120000_del", "altered_orders", "repack.log_1")),
        *((name, True) for name in ("lhma_2026_01_01_12_00_00_000_orders", "_alembic_tmp_orders", "sales._item_old")),
        *((name, False) for name in ("new_orders", "orders_old", "_invoices_new", "altered_states")),
    ],
)
def test_a_helper_table_is_named_after_another(name, expected):
    assert is_helper(name, [name, "orders", "sales.item"]) is expected


@PAIRS
@long
def test_a_dropped_table_destroys_nothing(site, kinds):
    site.follows_drops = False
    source, target = site.prepare(kinds)
    site.start()
    add_notes(source)
    write_note(source, "a", "ann")
    has(target, NAMES, [("a", "ann")])
    source.run("DROP TABLE note")
    until(lambda: site.entities == {"customer"}, 40)
    site.becomes_healthy()

    add_notes(source)
    write_note(source, "b", "ann")
    site.warns("crdtsync hub conflicts show")
    assert ("a", "ann") in target.run(NAMES) and source.run(NAMES) == [("b", "ann")]


@long
def test_a_target_that_migrates_itself_is_waited_for(site):
    source, target = site.prepare(both_migrate=True)
    site.start()
    tags = [
        f"CREATE TABLE tag ({numbered(source)}, label text NOT NULL UNIQUE)",
        "INSERT INTO tag (label) VALUES ('x')",
    ]
    source.run(*tags, "INSERT INTO tag (label) VALUES ('y')")
    site.warns("It follows once branch has it too")
    target.run(*tags)
    for each in (target, source):
        has(each, "SELECT label FROM tag ORDER BY label", [("x",), ("y",)])
    site.becomes_healthy()


@long
def test_new_tables_whose_ids_disagree_get_local_ids_and_the_others_ranges(site):
    source, target = site.prepare(("postgres", "postgres"), both_migrate=True)
    site.start()
    for each, labels in ((source, "('x'), ('y')"), (target, "('y'), ('x')")):
        for table, rows in (("tag", labels), ("unit", "('kg')")):
            each.run(f"CREATE TABLE {table} (id serial PRIMARY KEY, label text NOT NULL UNIQUE)")
            each.run(f"INSERT INTO {table} (label) VALUES {rows}")
    until(lambda: "tag" in site.running.config.entities, 40)
    assert [site.running.config.entities[name].ids for name in ("tag", "unit")] == ["local", "ranges"]
    target.run("INSERT INTO tag (label) VALUES ('z')")
    has(source, "SELECT label FROM tag ORDER BY label", [("x",), ("y",), ("z",)])
    site.becomes_healthy()


@long
def test_a_new_table_of_migrations_is_copied_one_way(site):
    source, target = site.prepare()
    site.start()
    source.run(
        "CREATE TABLE alembic_version (version_num text PRIMARY KEY)", "INSERT INTO alembic_version VALUES ('a')"
    )
    has(target, "SELECT * FROM alembic_version", [("a",)])
    assert {flow.system: flow.direction for flow in site.running.config.flows_about("alembic_version")} == {
        "main": "in",
        "branch": "out",
    }


@long
def test_a_table_that_cannot_follow_is_named_until_it_can(site):
    source, target = site.prepare()
    site.start()
    target.run("CREATE TABLE note (code text PRIMARY KEY)")
    add_notes(source)
    source.run("CREATE TABLE reply (id int PRIMARY KEY, note int REFERENCES note)")
    site.warns("note of main is not copied. In branch, note exists there, but lacks the key column 'id'.")
    site.warns("reply of main is not copied.")
    assert "lacks the key column" in call("hub", "check", str(site.file)).out
    target.run("DROP TABLE note")
    until(lambda: site.entities == {"customer", "note", "reply"})
    site.becomes_healthy()


@long
def test_a_paused_system_gets_no_new_table(site):
    source, target = site.prepare(options=[])
    site.start()
    actions.pause(site.running.pipeline.state, "branch")
    add_notes(source)
    site.warns("It follows once branch is resumed.")
    actions.resume(site.running.pipeline.state, "branch")
    has(target, "SELECT * FROM note", [])


@PAIRS
@pytest.mark.parametrize("both_migrate", [False, True], ids=["copy", "both migrate"])
@long
def test_a_new_reference_to_local_ids_is_translated(site, kinds, both_migrate):
    source, target = site.prepare(
        kinds, TWO_WAY, "CREATE TABLE note (body varchar(9) PRIMARY KEY)", both_migrate=both_migrate
    )
    site.start()
    site.cross_ids()
    for each in (source, target) if both_migrate else (source,):
        constraint = ", ADD FOREIGN KEY (owner)" if isinstance(each, MariaDB) else ""
        each.run(f"ALTER TABLE note ADD owner int {constraint} REFERENCES customer (id)")
    write_note(source, "a", "eve")
    write_note(source, "b", "bob")
    if not both_migrate:
        has(target, NAMES, [("a", "eve"), ("b", "bob")])
    write_note(target, "c", "eve")
    for each in (source, target):
        has(each, NAMES, [("a", "eve"), ("b", "bob"), ("c", "eve")])
    site.becomes_healthy()
    assert not list(site.running.pipeline.state.rows.items(state.DEAD_LETTERS))


@long
def test_new_references_without_a_foreign_key_are_found_as_by_init(site):
    source, target = site.prepare(("sqlite", "sqlite"), TWO_WAY, "CREATE TABLE desk (code text PRIMARY KEY)")
    site.start()
    site.cross_ids()
    site.stop()
    source.run(
        "CREATE TABLE photo (title text PRIMARY KEY, subject_type text, subject_id int)",
        "INSERT INTO photo SELECT name, 'Customer', id FROM customer",
        "ALTER TABLE desk ADD customer_id int",
        "INSERT INTO desk SELECT name, id FROM customer",
    )
    site.start()
    everybody = [("ann",), ("bob",), ("eve",)]
    has(target, "SELECT name FROM photo JOIN customer ON id = subject_id AND name = title ORDER BY 1", everybody)
    until(lambda: "desk.customer_id" in " ".join(status_of(site.running)["warnings"]))
    site.stop()
    site.edit("[entities.desk]\n", '[entities.desk]\nforeign_keys.customer_id = { entity = "customer" }\n')
    site.start()
    has(target, "SELECT name FROM desk JOIN customer ON id = customer_id AND name = code ORDER BY 1", everybody)
    site.becomes_healthy()


@long
def test_a_new_decimal_column_keeps_its_digits(site):
    source, target = site.prepare(("sqlite", "sqlite"))
    site.start()
    source.run("ALTER TABLE customer ADD credit DECIMAL(10, 2)", "UPDATE customer SET credit = 12.1")
    until(lambda: "credit" in site.running.config.entities["customer"].fields)
    until(lambda: site.running.node.map("customer:1").value.get("credit") == Decimal("12.1"))
    has(target, "SELECT credit FROM customer", [(12.1,)])


@long
def test_a_standby_has_the_same_entities_and_follows_further_tables(virtual_cluster, hub, site):
    nodes = list(virtual_cluster(3))
    source, target = site.prepare()
    site.edit('type = "sqlite"', f'type = "sqlite"\nnodes = {[node.name for node in nodes]}')
    first, site.running = (hub(site.file.read_text(), node=node) for node in nodes[:2])
    has(target, "SELECT name FROM customer", [("ann",)])
    add_notes(source)
    write_note(source, "a", "ann")
    has(target, NAMES, [("a", "ann")])
    assert (sorted(first.roles), site.running.roles) == (["branch", "main"], []), "the roles stay where they are"
    assert "note" in site.running.config.entities
    first.stop()
    write_note(target, "b", "ann")
    has(source, NAMES, [("a", "ann"), ("b", "ann")])
    site.follows_another_table()
