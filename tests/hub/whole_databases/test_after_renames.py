"""What staff do around a migration: migrate a copy themselves, edit the file, undo, check and plan."""

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.config.added import followed_in
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql import references
from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.check import check
from crdtsync.hub.rules.migrations.holds import load_holds
from crdtsync.hub.runtime.plan import plan
from crdtsync.hub.store import state
from tests.cli.running import call
from tests.hub.helpers import rows, until
from tests.hub.kept.support import latest, take_back
from tests.hub.kinds.conftest import database
from tests.hub.leaving.removing import allow_pauses
from tests.hub.whole_databases.databases import SQLite, init
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import TABLES, answer, ends_well, start_with, widen_key
from tests.hub.whole_databases.test_migrations import SQLITE, pairs, rebuild, waits_for, with_notes

pytestmark = pytest.mark.long

__all__ = ["database", "site"]

TAGS = "CREATE TABLE tag (id int PRIMARY KEY, label varchar(9))"
BY_HAND = """
[entities.tag]
[systems.main]
type = "sqlite"
path = "main.db"
[systems.branch]
type = "sqlite"
path = "branch.db"
[[flows]]
system = "main"
entity = "tag"
direction = "in"
resource = "tag"
{reading}
[[flows]]
system = "branch"
entity = "tag"
direction = "out"
resource = "tag"
{writing}
"""


def by_hand(hub, folder, reading="", writing=""):
    """A file as for a release, between two tables that the hub has not created."""
    source, target = SQLite(folder / "main.db"), SQLite(folder / "branch.db")
    source.run(TAGS, "INSERT INTO tag VALUES (1, 'a')")
    target.run(TAGS)
    running = hub(BY_HAND.format(reading=reading, writing=writing))
    has(target, "SELECT * FROM tag", [(1, "a")])
    return source, target, running


def with_tags(site, kinds=SQLITE, options=TWO_WAY):
    source, target = site.prepare(kinds, options, TAGS)
    source.run("INSERT INTO tag VALUES (1, 'a')")
    site.start()
    has(target, "SELECT * FROM tag", [(1, "a")])
    site.becomes_healthy()
    return source, target


@pytest.mark.parametrize("writing", ["", 'all_columns = true\ntable_like = "main"'], ids=["plain", "kept"])
def test_a_copy_that_repeats_a_rename_itself_gets_the_rows_under_the_new_name(hub, tmp_path, writing):
    source, target, running = by_hand(hub, tmp_path, writing=writing)
    for old, new in (("label", "title"), ("title", "label")):
        for each in (source, target):
            each.run(f"ALTER TABLE tag RENAME {old} TO {new}")
        source.run(f"UPDATE tag SET {new} = '{new}'")
        has(target, f"SELECT id, {new} FROM tag", [(1, new)])
    assert len(target.run("SELECT * FROM tag")[0]) == 2 and not rows(running, state.DEAD_LETTERS)


@pytest.mark.parametrize("reading", ['map = { label = "label" }', ""], ids=["map", "all"])
def test_a_column_that_is_replaced_step_by_step_goes_on_as_its_field(hub, tmp_path, reading):
    source, target, running = by_hand(hub, tmp_path, reading, 'map = { label = "label" }')
    for step, count in (("RENAME label TO old", 1), ("ADD label text DEFAULT 'b'", 2)):
        source.run(f"ALTER TABLE tag {step}")
        until(lambda count=count: len(running.config.flows[0].renamed) == count)
    rebuild(source, "tag", "id int PRIMARY KEY, label text", "id, label")
    has(target, "SELECT * FROM tag", [(1, "b")])
    source.run("UPDATE tag SET label = 'c'")
    has(target, "SELECT * FROM tag", [(1, "c")])


@pairs("postgres postgres", "mariadb mariadb", quick=True)
def test_an_undo_puts_back_what_was_saved_under_the_old_names(site, kinds):
    source, target = with_tags(site, kinds, [])
    target.run("ALTER TABLE tag ADD shelf text", "UPDATE tag SET shelf = 'top'")
    source.run("DELETE FROM tag")
    has(target, "SELECT * FROM tag", [])
    source.run("ALTER TABLE tag RENAME COLUMN id TO number", "ALTER TABLE tag RENAME TO mark")
    has(target, "SELECT number FROM mark", [])
    until(lambda: {flow.resource for flow in site.running.config.flows_about("tag")} == {"mark"})
    done = take_back(site.running, change=latest(site.running, "delete")["id"])
    assert (done["put_back"], done["skipped"]) == (1, 0)
    has(target, "SELECT number, label, shelf FROM mark", [(1, "a", "top")])


def test_a_hold_ends_when_its_table_is_no_longer_read(site):
    source, target = with_tags(site)
    rebuild(target, "tag", "id int, label varchar(9)", "*")
    until(lambda: load_holds(site.running.pipeline.state, "branch").held)
    site.stop()
    target.run("CREATE UNIQUE INDEX again ON tag (id)")
    assert init(site.file.parent, source, target, options=["--one-way"]).code == 0
    site.start()
    source.run("INSERT INTO tag VALUES (2, 'b')")
    has(target, "SELECT id FROM tag ORDER BY id", [(1,), (2,)])


@pytest.mark.parametrize("options", [[], TWO_WAY], ids=["one-way", "two-way"])
def test_a_changed_primary_key_goes_on_as_the_guide_says(site, options):
    source, target = with_tags(site, SQLITE, options)
    wider = "id int, label varchar(9), PRIMARY KEY (id, label)"
    rebuild(source, "tag", wider, "*")
    source.run("INSERT INTO tag VALUES (1, 'twin')")
    until(lambda: "key" in waits_for(site))
    rebuild(target, "tag", wider, "*")
    site.edit(
        '[entities.tag]\nresource = "tag"\nkey = "id"', '[entities.tags]\nresource = "tag"\nkey = ["id", "label"]'
    )
    site.start()
    has(target, "SELECT * FROM tag ORDER BY label", [(1, "a"), (1, "twin")])
    source.run("DELETE FROM tag WHERE label = 'a'")
    has(target, "SELECT * FROM tag", [(1, "twin")])
    site.becomes_healthy()


def test_a_key_that_gets_another_column_in_the_file_is_a_question_and_loses_no_row(site):
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, n int NOT NULL, v int", "(1, 7, 0), (2, 2, 0)")
    site.edit('resource = "item"\nkey = "id"', 'resource = "item"\nkey = ["id", "n"]')
    site.start()
    assert "give the entity a new name" in answer(site, "source", 2)["reason"]
    answer(site, "source")
    source.run("UPDATE item SET v = 1 WHERE id = 1")  # before the hub has compared the rows under their new keys
    store = site.running.pipeline.state
    until(lambda: list(views.conflict_log(store, status="open")))
    (question,) = views.conflict_log(store, status="open")
    assert question["kind"] == "held"
    actions.resolve(store, question["id"], by="test", reason="edited", side="main", wait=0)
    has(target, "SELECT * FROM item", [(1, 7, 1), (2, 2, 0)])
    ends_well(site)


def test_check_plan_and_init_after_a_rename(site):
    source, target = with_notes(site)
    source.run("ALTER TABLE customer RENAME TO client", "ALTER TABLE note RENAME COLUMN owner TO client_id")
    errors = [row["message"] for row in check(site.file) if row["level"] == "error"]
    assert errors and all("`crdtsync hub plan` knows" in each for each in errors)
    allow_pauses()
    planned = plan(crdtsync.hub.load(site.file), site.running.node)
    assert not [text for each in planned["systems"] for text in each["errors"] + each["notes"]]
    assert planned["complete"] and not any(planned["totals"].values())

    refused = init(site.file.parent, source, target, options=["--tables", "client"])
    assert refused.code and "may be one of them: customer" in refused.err
    site.file.write_text(site.file.read_text() + '[entities.client]\nresource = "client"\nids = "local"\n')
    with pytest.raises(ConfigError, match="client is the former customer"):
        plan(crdtsync.hub.load(site.file), site.running.node)


def test_check_knows_a_dropped_table_and_a_new_key(site):
    source, target = site.prepare(
        SQLITE, TWO_WAY, *(f"CREATE TABLE {name} (id int PRIMARY KEY, n int)" for name in TABLES)
    )
    site.start()
    site.becomes_healthy()
    source.run("DROP TABLE stock")
    widen_key(source)
    until(lambda: site.entities == {"customer", "item_2"}, 90)
    has(target, "SELECT place FROM item", [(2,)])
    assert "error" in {row["level"] for row in check(site.file)}
    stores = [site.running.pipeline.state]
    findings = list(check(site.file, find_followed=lambda config: followed_in(stores, config)))
    assert [row["message"] for row in findings if row["level"] != "ok" and "WAL" not in row["message"]] == []


@pytest.mark.threads
def test_check_and_init_find_the_renames_in_the_directory_of_the_hub(site, tmp_path):
    source, target = with_notes(site)
    source.run("CREATE TABLE coupon (code text PRIMARY KEY)", "INSERT INTO coupon VALUES ('ten')")
    has(target, "SELECT * FROM coupon", [("ten",)])
    source.run("ALTER TABLE customer RENAME TO client", "ALTER TABLE coupon RENAME TO voucher")
    source.run(*(f"ALTER TABLE note RENAME {each}" for each in ("owner TO client_id", "id TO number", "body TO text")))
    has(target, "SELECT number, client_id, text, code FROM note, client, voucher", [(1, 1, "a", "ten")])
    until(lambda: len(site.running.config.namings) == 6)
    site.becomes_healthy()
    site.stop()
    site.running.node.close()
    checked, before = call("hub", "check", str(site.file)), site.file.read_text()
    assert checked.code == 0 and "column" not in checked.out, checked.out
    assert init(tmp_path, source, options=["--tables", "client"]).code == 0 and site.file.read_text() == before

    (moved := tmp_path / "elsewhere/data").parent.mkdir()
    (tmp_path / "hub-node").rename(moved)
    assert call("hub", "check", str(site.file)).code == 1
    empty, migrated = SQLite(tmp_path / "empty.db"), SQLite(tmp_path / "migrated.db")
    migrated.run(*(sql for (sql,) in source.run("SELECT sql FROM sqlite_master WHERE name IN ('client', 'note')")))
    done = init(tmp_path, source, empty, migrated, options=["--two-way", "--tables", "voucher", "--node", str(moved)])
    assert done.code == 0 and ": error: " not in done.err, done.err
    with crdtsync.open(moved) as node, crdtsync.hub.run(node, site.file) as site.running:
        for number, each in enumerate((empty, migrated)):
            has(each, "SELECT number, name, code FROM note, client, voucher WHERE client_id = id", [(1, "ann", "ten")])
            each.run(f"UPDATE note SET text = 'edit {number}'")
            for other in (source, target, empty, migrated):
                has(other, "SELECT text FROM note", [(f"edit {number}",)])
        assert site.entities == {"customer", "note", "coupon"}
        site.becomes_healthy()


@pytest.mark.parametrize("kinds", [("postgres", "mariadb")])
def test_foreign_keys_come_back_if_the_hub_was_cut_off_while_it_widened_a_key(site, kinds, monkeypatch):
    source, target = with_notes(site, kinds, [])
    alter, cuts = references.alter, []

    def cut_off_once(db, statements):
        if "ADD" in statements[-1] and not cuts:
            cuts.append(statements)
            raise Unavailable("The connection is lost.")
        alter(db, statements)

    monkeypatch.setattr(references, "alter", cut_off_once)
    source.run("ALTER TABLE customer ALTER id TYPE bigint; ALTER TABLE note ALTER owner TYPE bigint")
    source.run("INSERT INTO customer VALUES (5000000000, 'bob')")
    has(target, "SELECT count(*) FROM customer", [(2,)])
    keys = "SELECT delete_rule FROM information_schema.referential_constraints WHERE constraint_schema = database()"
    has(target, keys, [("CASCADE",)])
    assert cuts
