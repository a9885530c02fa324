"""What no copy can follow in place is copied again beside the old table, without a question and without a loss."""

import itertools
import threading
from contextlib import contextmanager
from dataclasses import replace

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql.switching import MySQLSwitch
from crdtsync.hub.connectors.sql.journal import Journal
from crdtsync.hub.connectors.sql.switching import Switch
from crdtsync.hub.kit.catalogue import SchemaRefused
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.recopying import switching
from crdtsync.hub.schema.tables.recopying.own_edits import OwnEdits
from crdtsync.hub.schema.tables.recopying.progress import load_recopies
from crdtsync.hub.store import state
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import Postgres, SQLite
from tests.hub.whole_databases.sites import TWO_WAY, has, numbered, site
from tests.hub.whole_databases.test_lossy_migrations import (
    MARIADB,
    POSTGRES,
    answer,
    ends_well,
    saved_tables,
    start_with,
    widen_key,
)
from tests.hub.whole_databases.test_migrations import SQLITE, is_refused, long, pairs, rebuild

__all__ = ["database", "site"]

WORDS, TWO_WORDS = "mark int, word varchar(20)", "(1, 'kettle'), (NULL, 'teapot')"
REFERENCE = "FOREIGN KEY (mark) REFERENCES customer (id)"


@contextmanager
def before_the_switch(site, monkeypatch):
    """Yield a function that waits until the new table of an entity is filled."""
    filled, is_filled = set(), switching.has_had_first_copy
    with monkeypatch.context() as patch:
        patch.setattr(
            switching, "has_had_first_copy", lambda store, flow: is_filled(store, flow) and filled.add(flow.entity)
        )
        yield lambda entity="item_2": until(lambda: entity in filled, 90)


def once_before(monkeypatch, owner, name, action):
    original = getattr(owner, name)

    def patched(*arguments):
        monkeypatch.setattr(owner, name, original)
        action()
        return original(*arguments)

    monkeypatch.setattr(owner, name, patched)


def refuse():
    raise SchemaRefused("the test does not allow it")


def add_id(source, rules=""):
    if isinstance(source, SQLite):
        rebuild(source, "item", f"{WORDS}, id INTEGER PRIMARY KEY{rules}", "*, NULL")
    else:
        source.run(f"ALTER TABLE item ADD {numbered(source)}")


def ends_with(site, query, rows):
    for each in (site.target, site.source):
        has(each, query, rows)
    until(lambda: not load_recopies(site.running.pipeline.state))
    until(
        lambda: not any(Known.load(site.running.pipeline.state, flow).lacks_keys for flow in site.running.config.flows)
    )
    ends_well(site)
    assert site.source.run(query) == site.target.run(query) == rows


@pairs("postgres postgres", "mariadb mariadb", "postgres mariadb", "sqlite postgres", quick=True)
def test_a_table_without_a_key_gets_an_id_and_keeps_the_edits_of_its_copy(site, kinds, monkeypatch):
    source, target = start_with(site, kinds, f"{WORDS}, {REFERENCE}", TWO_WORDS)
    if kinds == POSTGRES:  # whose ids are equal everywhere
        target.run("INSERT INTO customer (name) VALUES ('eve')")
    else:
        site.cross_ids()
    site.stop()
    add_id(source, f", {REFERENCE}")
    target.run("DELETE FROM item WHERE mark = 1", "INSERT INTO item SELECT id, 'cup' FROM customer WHERE name = 'eve'")
    with before_the_switch(site, monkeypatch) as await_rows:
        site.start()
        await_rows()
        target.run("INSERT INTO item VALUES (1, 'jug'), (1, 'jug')", "UPDATE item SET word = 'pot' WHERE mark IS NULL")
        source.run("INSERT INTO item (word) VALUES ('mug')")
    query = "SELECT word, name FROM item LEFT JOIN customer c ON c.id = mark WHERE item.id > 0 ORDER BY word"
    ends_with(site, query, [("cup", "eve"), ("jug", "ann"), ("jug", "ann"), ("mug", None), ("pot", None)])
    assert not saved_tables(target) and is_refused(target, "INSERT INTO item (mark) VALUES (99)")


@pairs("postgres postgres", "mariadb mariadb")
@pytest.mark.parametrize("rule", ["SET NULL", "CASCADE"])
@pytest.mark.parametrize("has_key", [False, True], ids=["keyless", "keyed"])
def test_the_deletion_of_a_parent_reaches_the_children_that_only_the_old_table_has(
    site, kinds, monkeypatch, rule, has_key
):
    """SQLite gives the id of bob to dan."""
    columns = f"mark int, word varchar(20){' PRIMARY KEY' * has_key}, {REFERENCE} ON DELETE {rule}"
    source, target = start_with(site, kinds, columns, TWO_WORDS)
    source.run("INSERT INTO customer (name) VALUES ('cat'), ('bob')")
    source.run("INSERT INTO item SELECT id, 'mug' FROM customer WHERE name = 'cat'")
    has(target, "SELECT count(*) FROM item", [(3,)])
    site.stop()
    if isinstance(source, SQLite):
        rebuild(source, "item", f"id INTEGER PRIMARY KEY, {columns.replace(' PRIMARY KEY', '')}", "NULL, *")
    else:
        key = "CONSTRAINT item_pkey" if isinstance(source, Postgres) else "PRIMARY KEY"
        source.run(f"ALTER TABLE item {f'DROP {key}, ' * has_key}ADD {numbered(source)}")
    adding = "INSERT INTO item (mark, word) SELECT id, '{}' FROM customer WHERE name = '{}'".format
    target.run(adding("cup", "bob"))
    with before_the_switch(site, monkeypatch) as await_rows:
        site.start()
        await_rows()
        target.run(
            adding("jug", "cat"),
            "UPDATE item SET mark = (SELECT id FROM customer WHERE name = 'bob') WHERE word = 'kettle'",
            "DELETE FROM customer WHERE name = 'bob'",
            "INSERT INTO customer (name) VALUES ('dan')",
            "DELETE FROM customer WHERE name = 'cat'",
            adding("pan", "dan"),
            "UPDATE item SET word = 'wok' WHERE word = 'pan'",
            "DELETE FROM item WHERE word = 'mug'",
        )
        has(source, "SELECT name FROM customer ORDER BY 1", [("ann",), ("dan",)])
    orphans = [("cup", None), ("jug", None), ("kettle", None)] if rule == "SET NULL" else []
    query = "SELECT word, name FROM item LEFT JOIN customer c ON c.id = mark WHERE item.id > 0 ORDER BY word"
    ends_with(site, query, [*orphans, ("teapot", None), ("wok", "dan")])
    assert target.run(f"SELECT count(*) FROM {saved_tables(target)[0]}") == [(5,)]


@pairs("postgres postgres", "mariadb mariadb")
def test_edits_reach_the_rows_under_a_new_key_and_one_that_is_contested_is_saved(site, kinds, monkeypatch):
    source, target = start_with(site, kinds, "id int PRIMARY KEY, n int", "(1, 7), (2, 2)")
    source.run("INSERT INTO item VALUES (3, 3), (4, 4), (5, 5)")
    has(target, "SELECT count(*) FROM item", [(5,)])
    site.stop()
    widen_key(source)
    target.run("UPDATE item SET n = 8 WHERE id = 1", "DELETE FROM item WHERE id = 2", "INSERT INTO item VALUES (6, 6)")
    with before_the_switch(site, monkeypatch) as await_rows:
        source.run("UPDATE item SET n = 41 WHERE id = 4")
        site.start()
        await_rows()
        target.run("UPDATE item SET n = 10 * n WHERE id IN (3, 4, 6)", "DELETE FROM item WHERE id = 5")
    store = site.running.pipeline.state
    until(lambda: list(store.rows.items(state.DEAD_LETTERS)), 60)
    ((id, letter),) = store.rows.items(state.DEAD_LETTERS)
    assert saved_tables(target)[0] in letter["reason"]
    store.rows.delete(state.DEAD_LETTERS + id)
    rows = [(1, 1, 8), (1, 2, 50), (3, 1, 30), (4, 1, 41), (6, 1, 60)]
    ends_with(site, "SELECT id, place, n FROM item ORDER BY 1, 2", rows)
    assert target.run(f"SELECT n FROM {saved_tables(target)[0]} WHERE id = 4") == [(40,)]


@long
@pytest.mark.parametrize("kinds", [POSTGRES, MARIADB, ("mysql", "mysql")], ids=["postgres", "mariadb", "mysql"])
def test_an_application_writes_to_the_copy_throughout(site, kinds):
    source, target = start_with(site, kinds, WORDS, TWO_WORDS)
    is_over, numbers, failures = threading.Event(), itertools.count(2), []

    def write():
        while not is_over.wait(0.02):
            number = next(numbers)
            statements = (
                f"INSERT INTO item (mark) VALUES ({number})",
                f"UPDATE item SET word = 'x' WHERE mark = {number}",
            )
            failures.extend(each for each in statements if is_refused(target, each))

    writer = threading.Thread(target=write)
    writer.start()
    try:
        add_id(source)
        has(target, "SELECT 1 FROM item WHERE id > 0 LIMIT 1", [(1,)])
    finally:
        is_over.set()
        writer.join()
    rows = [(number, "x") for number in range(2, next(numbers))]
    ends_with(site, "SELECT mark, word FROM item WHERE mark > 1 ORDER BY 1", rows)
    assert not failures


@pairs("postgres postgres", "mariadb sqlite")
def test_rows_without_a_key_do_not_double_when_a_column_is_converted(site, kinds):
    source, target = start_with(site, kinds, "n varchar(9), word varchar(9)", "('007', 'a'), ('8', 'b')")
    if isinstance(source, SQLite):
        rebuild(source, "item", "n int, word varchar(9)", "*")
    else:
        source.run(
            f"ALTER TABLE item {'ALTER n TYPE int USING n::int' if isinstance(source, Postgres) else 'MODIFY n int'}"
        )
    ends_with(site, "SELECT * FROM item ORDER BY n", [(7, "a"), (8, "b")])
    assert target.run(f"SELECT n FROM {saved_tables(target)[0]} ORDER BY n") == [("007",), ("8",)]


@pairs("postgres postgres")
def test_the_source_migrates_again_while_the_new_table_is_filled(site, kinds, monkeypatch):
    source, target = start_with(site, kinds, WORDS, TWO_WORDS)
    with before_the_switch(site, monkeypatch) as await_rows:
        add_id(source)
        await_rows()
        target.run("INSERT INTO item VALUES (2, 'cup')")
        source.run("ALTER TABLE item RENAME word TO term", "ALTER TABLE item ADD n int NOT NULL DEFAULT 5")
        await_rows("item_3")
    ends_with(site, "SELECT term, n FROM item ORDER BY 1", [("cup", 5), ("kettle", 5), ("teapot", 5)])
    assert not saved_tables(target)


@long
@pytest.mark.parametrize("options", [[], TWO_WAY], ids=["one-way", "two-way"])
@pytest.mark.parametrize("step", ["under_lock", "after_switch", "_note_final_name", "_drop_old_table", "_end"])
def test_a_hub_that_ends_during_the_switch_goes_on(site, monkeypatch, step, options):
    source, target = start_with(site, SQLITE, WORDS, TWO_WORDS, options)
    failures = []

    def fail(*_):
        failures.append(step)
        raise Unavailable("The hub is stopping.")

    with monkeypatch.context() as patch:
        patch.setattr(switching if step.startswith("_") else OwnEdits, step, fail)
        source.run("ALTER TABLE item DROP mark")
        until(lambda: failures, 90)
        site.stop()
    (target if options else source).run("INSERT INTO item (word) VALUES ('cup')")
    site.start()
    ends_with(site, "SELECT * FROM item ORDER BY 1", [("cup",), ("kettle",), ("teapot",)])
    assert target.run(f"SELECT word FROM {saved_tables(target)[0]} WHERE mark = 1") == [("kettle",)]


@pairs("postgres postgres", "mariadb mariadb")
def test_no_trigger_or_cascade_fires_and_what_uses_the_table_goes_on(site, kinds, monkeypatch):
    noting = "INSERT INTO audit VALUES (NEW.word);"
    function = f"CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {noting} RETURN NULL; END'"
    body = "EXECUTE FUNCTION note()" if kinds == POSTGRES else f"BEGIN {noting} END"
    source, target = site.prepare(
        kinds,
        TWO_WAY,
        f"CREATE TABLE item ({WORDS} NOT NULL UNIQUE)",
        "CREATE TABLE part (word varchar(20) PRIMARY KEY, FOREIGN KEY (word) REFERENCES item (word) ON DELETE CASCADE)",
        "CREATE TABLE audit (word varchar(20))",
        "CREATE VIEW words AS SELECT word FROM item",
        f"INSERT INTO item VALUES {TWO_WORDS}",
        "INSERT INTO part VALUES ('kettle')",
        *[function] * (kinds == POSTGRES),
        trigger := f"CREATE TRIGGER noting AFTER INSERT ON item FOR EACH ROW {body}",
    )
    site.start()
    site.becomes_healthy()
    target.run(
        "CREATE UNIQUE INDEX own ON item (mark)", *["GRANT SELECT ON item, words TO pg_monitor"] * (kinds == POSTGRES)
    )
    with before_the_switch(site, monkeypatch) as await_rows:
        if kinds == SQLITE:
            source.run("DROP VIEW words")
            rebuild(source, "item", f"{WORDS} NOT NULL UNIQUE, id INTEGER PRIMARY KEY", "*, NULL")
            source.run("CREATE VIEW words AS SELECT word FROM item", trigger)
        else:
            add_id(source)
        await_rows()
        target.run("INSERT INTO item VALUES (2, 'cup')", "INSERT INTO part VALUES ('cup')")
    ends_with(site, "SELECT word FROM part JOIN item USING (word) WHERE id > 0 ORDER BY 1", [("cup",), ("kettle",)])
    target.run("INSERT INTO item (word) VALUES ('jug')")
    ends_with(site, "SELECT word FROM audit JOIN words USING (word) ORDER BY 1", [("cup",), ("jug",)])
    assert is_refused(target, "INSERT INTO part VALUES ('none')") and is_refused(target, "UPDATE item SET mark = 1")
    for name in ("item", "words") if kinds == POSTGRES else ():
        assert target.run(f"SELECT has_table_privilege('pg_monitor', '{name}', 'SELECT')") == [(True,)]


@long
def test_the_source_drops_the_table_while_the_new_one_is_filled(site, monkeypatch):
    source, target = start_with(site, SQLITE, WORDS, TWO_WORDS)
    with before_the_switch(site, monkeypatch) as await_rows:
        add_id(source)
        await_rows()
        target.run("INSERT INTO item VALUES (2, 'cup')")
        source.run("DROP TABLE item")
    has(target, "SELECT * FROM item", None)
    ends_well(site)
    assert target.run(f"SELECT count(*) FROM {saved_tables(target)[0]}") == [(3,)]


@long
def test_a_table_without_a_key_that_returns_does_not_get_its_old_rows_back(site):
    source, _ = start_with(site, SQLITE, WORDS, TWO_WORDS)
    source.run("DROP TABLE item")
    until(lambda: "item" not in site.entities, 90)
    source.run("CREATE TABLE item (word text)", "INSERT INTO item VALUES ('cup')")
    ends_with(site, "SELECT * FROM item", [("cup",)])


@pairs("postgres postgres", "mariadb mariadb")
def test_a_table_without_a_key_is_refilled_without_a_question(site, kinds):
    source, _ = start_with(site, kinds, "version int", "(1), (2)")
    for first in (11, 21):
        refill = "TRUNCATE item", f"INSERT INTO item VALUES ({first}), ({first + 1})"
        if kinds == SQLITE:
            rebuild(source, "item", "version int", "version + 10")
        else:
            source.run(*(["; ".join(refill)] if kinds == POSTGRES else refill))
        ends_with(site, "SELECT * FROM item ORDER BY 1", [(first,), (first + 1,)])


@long
def test_a_parent_and_its_child_get_new_keys_together(site):
    child = "name text, n int, {}PRIMARY KEY ({key}, n), FOREIGN KEY ({key}) REFERENCES parent ({key})"
    tables = "CREATE TABLE parent (name text PRIMARY KEY)", f"CREATE TABLE child ({child.format('', key='name')})"
    source, target = site.prepare(SQLITE, TWO_WAY, *tables)
    source.run("INSERT INTO parent VALUES ('a')", "INSERT INTO child VALUES ('a', 1)")
    site.start()
    site.becomes_healthy()
    rebuild(source, "parent", "name text, space int, PRIMARY KEY (space, name)", "*, 1")
    rebuild(source, "child", child.format("space int, ", key="space, name"), "*, 1")
    ends_with(site, "SELECT n FROM child JOIN parent USING (space, name)", [(1,)])
    assert target.run("SELECT \"table\" FROM pragma_foreign_key_list('child')") == [("parent",)] * 2


@long
def test_rows_do_not_double_if_the_copy_has_had_the_migration_too(site):
    source, target = start_with(site, SQLITE, WORDS, TWO_WORDS)
    site.stop()
    for each, value in ((source, 1), (target, 2)):
        each.run(f"ALTER TABLE item ADD n int NOT NULL DEFAULT {value}")
    site.start()
    ends_with(site, "SELECT word, n FROM item ORDER BY 1", [("kettle", 1), ("teapot", 1)])


@pairs("postgres postgres", "mariadb mariadb")
def test_a_counter_keeps_the_changes_of_both_sides(site, kinds, monkeypatch):
    options = [*TWO_WAY, "--counters", "item.n"]
    source, target = start_with(site, kinds, "id int PRIMARY KEY, n int", "(1, 7), (2, 10)", options)
    site.stop()
    widen_key(source)
    target.run(sale := "UPDATE item SET n = n - 1 WHERE id = 2")
    with before_the_switch(site, monkeypatch) as await_rows:
        source.run(sale, sale)
        site.start()
        await_rows()
        target.run(sale)
    ends_with(site, "SELECT n FROM item WHERE id = 2 AND place = 1", [(6,)])


@long
def test_the_policies_and_checks_of_a_person_stay(site):
    source, target = start_with(site, POSTGRES, WORDS, TWO_WORDS, [])
    target.run(
        "ALTER TABLE item ENABLE ROW LEVEL SECURITY, ADD CHECK (mark < 9); CREATE POLICY own ON item USING (mark = 1)"
    )
    add_id(source)
    ends_with(site, "SELECT count(id) FROM item", [(2,)])
    policies = "SELECT polname, relrowsecurity FROM pg_policy JOIN pg_class c ON c.oid = polrelid AND relname = 'item'"
    assert target.run(policies) == [("own", True)] and is_refused(target, "UPDATE item SET mark = 9")


@long
def test_an_index_and_a_trigger_of_the_copy_outlast_an_exchange_that_is_cut_short(site, monkeypatch):
    source, target = start_with(site, MARIADB, WORDS, TWO_WORDS)
    target.run(
        "CREATE UNIQUE INDEX own ON item (mark)",
        "CREATE TRIGGER marking BEFORE INSERT ON item FOR EACH ROW SET NEW.mark = 9",
    )

    def fail(_):
        raise Unavailable("The hub is stopping.")

    exchange = MySQLSwitch.exchange
    monkeypatch.setattr(MySQLSwitch, "exchange", lambda self, tables: exchange(self, replace(tables, after=fail)))
    add_id(source)
    ends_with(site, "SELECT count(id) FROM item", [(2,)])
    target.run("INSERT INTO item (word) VALUES ('cup')")
    has(source, "SELECT word FROM item WHERE mark = 9", [("cup",)])
    assert is_refused(target, "UPDATE item SET mark = 1")


@long
@pytest.mark.parametrize("allows_triggers", [True, False])
def test_a_row_that_changes_again_during_the_comparison_is_not_taken_for_deleted(site, monkeypatch, allows_triggers):
    source, target = start_with(site, MARIADB, "id int PRIMARY KEY, n int", "(1, 7), (2, 2)")
    once_before(monkeypatch, Journal, "_find_rows", lambda: target.run("UPDATE item SET n = 4 WHERE id = 2"))
    if not allows_triggers:
        once_before(monkeypatch, MySQLSwitch, "create_triggers", refuse)
    with before_the_switch(site, monkeypatch) as await_rows:
        widen_key(source)
        source.run("UPDATE item SET place = 9 WHERE id = 2")
        await_rows()
        target.run("UPDATE item SET n = 3 WHERE id = 2")
    ends_with(site, "SELECT place, n FROM item WHERE id = 2", [(9, 4)])


@pairs("postgres postgres", "mariadb mariadb")
def test_without_new_tables_rows_without_a_key_are_saved_and_do_not_double(site, kinds):
    site.follows_drops = site.follows_tables = False
    source, target = start_with(site, kinds, WORDS, TWO_WORDS, [])
    target.run("ALTER TABLE item ADD own varchar(9) DEFAULT 'mine'")
    source.run("ALTER TABLE item DROP mark")
    has(target, "SELECT mark, word FROM item ORDER BY word", [(None, "kettle"), (None, "teapot")])
    (saved,) = saved_tables(target)
    assert saved in answer(site, "hub")["reason"]
    source.run("DELETE FROM item WHERE word = 'teapot'")
    ends_with(site, "SELECT word FROM item", [("kettle",)])
    assert target.run(f"SELECT * FROM {saved} WHERE mark = 1") == [(1, "kettle", "mine")]


@long
def test_the_answer_to_drop_a_column_also_drops_the_rows_that_were_saved_for_it(site):
    site.follows_drops = site.follows_tables = False
    source, target = start_with(site, SQLITE, WORDS, TWO_WORDS)
    source.run("ALTER TABLE item DROP mark")
    until(lambda: saved_tables(target))
    answer(site, "source")
    ends_with(site, "SELECT * FROM item ORDER BY 1", [("kettle",), ("teapot",)])
    assert not saved_tables(target)


@long
@pytest.mark.parametrize("kinds", [POSTGRES, MARIADB], ids=["postgres", "mariadb"])
def test_the_last_rows_of_the_old_table_in_the_log_are_not_the_new_table_s(site, kinds, monkeypatch):
    source, target = start_with(site, kinds, WORDS, TWO_WORDS)
    exchange = switching.Exchange

    def after_an_insert(*arguments):
        target.run("INSERT INTO item VALUES (2, 'cup')")
        return exchange(*arguments)

    monkeypatch.setattr(switching, "Exchange", after_an_insert)
    add_id(source)
    ends_with(site, "SELECT word FROM item WHERE id > 0 ORDER BY 1", [("cup",), ("kettle",), ("teapot",)])


def around_the_baseline(monkeypatch, target, before, after):
    take = Switch.take_baseline

    def between_two_edits(*arguments):
        target.run(before)
        take(*arguments)
        target.run(after)

    monkeypatch.setattr(Switch, "take_baseline", between_two_edits)


@long
def test_a_row_that_existed_only_while_the_baseline_was_taken_is_no_lost_edit(site, monkeypatch):
    source, target = start_with(site, SQLITE, WORDS, TWO_WORDS)
    around_the_baseline(monkeypatch, target, "INSERT INTO item VALUES (2, 'cup')", "DELETE FROM item WHERE mark = 2")
    add_id(source)
    ends_with(site, "SELECT count(id) FROM item", [(2,)])
    assert not saved_tables(target)


@long
def test_a_sale_before_the_baseline_and_a_return_after_it_cancel_out(site, monkeypatch):
    options = [*TWO_WAY, "--counters", "item.n"]
    source, target = start_with(site, SQLITE, "id int PRIMARY KEY, n int", "(1, 7), (2, 10)", options)
    around_the_baseline(monkeypatch, target, *(f"UPDATE item SET n = n {sign} 1 WHERE id = 2" for sign in "-+"))
    widen_key(source)
    ends_with(site, "SELECT n FROM item WHERE id = 2 AND place = 1", [(10,)])


@long
@pytest.mark.parametrize("options", [[], TWO_WAY], ids=["one-way", "two-way"])
def test_rows_without_a_key_do_not_double_when_a_column_is_converted_in_place(site, options):
    site.follows_tables = False
    source, _ = site.prepare(
        SQLITE, options, "CREATE TABLE item (sizes text)", "INSERT INTO item VALUES ('[1]'), ('[2]')"
    )
    site.start()
    site.becomes_healthy()
    rebuild(source, "item", "sizes json", "replace(sizes, ']', ',0]')")
    has(site.target, "SELECT lower(type) FROM pragma_table_info('item')", [("json",)])
    ends_with(site, "SELECT json(sizes) FROM item ORDER BY 1", [("[1,0]",), ("[2,0]",)])
    assert "item" in site.entities


@long
@pytest.mark.parametrize("kinds", [SQLITE, POSTGRES, MARIADB], ids=["sqlite", "postgres", "mariadb"])
def test_without_follow_drops_a_two_way_table_without_a_key_follows_in_place_and_does_not_double(site, kinds):
    site.follows_drops = False
    source, target = start_with(site, kinds, WORDS, TWO_WORDS)
    source.run("ALTER TABLE item DROP mark", "INSERT INTO item VALUES ('kettle')")
    words = ["kettle", "kettle", "teapot"]
    has(target, "SELECT mark, word FROM item ORDER BY word", [(None, word) for word in words])
    answer(site, "source")
    ends_with(site, "SELECT * FROM item ORDER BY 1", [(word,) for word in words])
    source.run("ALTER TABLE item ADD size int NOT NULL DEFAULT 5")
    ends_with(site, "SELECT * FROM item ORDER BY 1", [(word, 5) for word in words])
    assert "item" in site.entities
