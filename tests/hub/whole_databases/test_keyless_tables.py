"""A table without a key is a multiset of rows."""

from collections import Counter
from contextlib import closing, suppress
from random import Random

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.sql.multisets import Multiset
from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.schema.tables.keeper import TableKeeper
from crdtsync.hub.spec import ROW
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.tasks.lifecycle import conditions
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.identity.support import questions
from tests.hub.kept.support import take_back
from tests.hub.whole_databases.copying import become_equal, cases, databases, is_in_step  # noqa: F401
from tests.hub.whole_databases.databases import has, init, run_despite_deadlocks, status_of

pytestmark = pytest.mark.long

SERIAL = {
    "postgres": "serial PRIMARY KEY",
    "mariadb": "int AUTO_INCREMENT PRIMARY KEY",
    "mysql": "int AUTO_INCREMENT PRIMARY KEY",
    "sqlite": "INTEGER PRIMARY KEY AUTOINCREMENT",
}
MOMENT = {"postgres": "timestamptz", "mariadb": "datetime(6)", "mysql": "datetime(6)", "sqlite": "DATETIME"}
LONG_TEXT = "Ünicode / 100% & more, " * 20
LEVELS = "SELECT level, count(*) FROM log WHERE level IS NOT NULL GROUP BY level ORDER BY level"


def delete_one(database, kind, condition):
    locator = {"postgres": "ctid", "sqlite": "rowid"}.get(kind)
    one = f"{locator} = (SELECT {locator} FROM log WHERE {condition} LIMIT 1)" if locator else f"{condition} LIMIT 1"
    run_despite_deadlocks(database, f"DELETE FROM log WHERE {one}")


@cases(
    "postgres postgres one way",
    "postgres postgres two ways",
    "postgres mariadb two ways",
    "mariadb sqlite two ways",
    "mysql postgres two ways",
    "sqlite mariadb one way",
    quick=["sqlite sqlite two ways", "postgres sqlite one way"],
)
def test_equal_rows_are_counted(databases, connect, hub, first, second, options):  # noqa: F811
    source, target = databases
    row = "(1, '2026-03-01 12:00:00.250000', 'disk full', 1.50, 0.1)"
    source.run(
        f"CREATE TABLE log (level int, at {MOMENT[first]}, line text, price numeric(20, 2), share real)",
        f"INSERT INTO log VALUES {row}, {row}, {row}, (2, NULL, '{LONG_TEXT}', NULL, NULL), (2, NULL, '', NULL, NULL)",
        "INSERT INTO log (level) VALUES (NULL), (NULL)",
    )
    running = connect(source, target, options=options)
    has(target, LEVELS, [(1, 3), (2, 2)])
    has(target, "SELECT count(*) FROM log WHERE level IS NULL", [(2,)])

    delete_one(source, first, "level = 1")
    source.run("UPDATE log SET level = 3 WHERE level IS NULL", "DELETE FROM log WHERE line LIKE '%more%'")
    has(target, LEVELS, [(1, 2), (2, 1), (3, 2)])
    source.run("INSERT INTO log SELECT * FROM log WHERE level = 2")
    has(target, LEVELS, [(1, 2), (2, 2), (3, 2)])
    expected = [(1, 2), (2, 2), (3, 2)]
    if options:
        delete_one(target, second, "level = 1")
        target.run("UPDATE log SET level = 4 WHERE level = 2", "INSERT INTO log SELECT * FROM log WHERE level = 3")
        has(source, LEVELS, expected := [(1, 1), (3, 4), (4, 2)])
    assert is_in_step(running)

    running.stop()
    source.run(
        "INSERT INTO log (level) VALUES (9), (9)",
        "DELETE FROM log WHERE level = 9",
        "INSERT INTO log (level) VALUES (9)",
    )
    running = hub(running.pipeline.config)
    has(target, LEVELS, [*expected, (9, 1)])
    assert is_in_step(running)
    assert source.run(LEVELS) == target.run(LEVELS) == [*expected, (9, 1)]
    running.stop()


@cases(
    "mariadb mariadb two ways",
    "mariadb mariadb one way",
    "postgres postgres two ways",
    "mysql postgres one way",
    quick=["sqlite sqlite two ways"],
)
def test_an_update_that_keeps_the_name_of_a_row_arrives(databases, connect, hub, first, second, options):  # noqa: F811
    source, target = databases
    stamp = "timestamp NULL ON UPDATE CURRENT_TIMESTAMP" if first == "mariadb" else MOMENT[first]
    source.run(
        f"CREATE TABLE log (level int, doc json, line text, at {stamp})",
        "INSERT INTO log (level, doc, line) VALUES (1, 'null', NULL), (1, 'null', NULL), (1, 'null', NULL), "
        "(2, NULL, NULL), (3, '[1,2]', '2026-03-01 12:00')",
    )

    def arrives(change, writer=source):
        writer.run(change.replace(" WHERE", ", at = at WHERE") if change.startswith("UPDATE") else change)
        are_alike(writer)

    def rows(database):
        kind = first if database is source else second
        text = "doc::text" if kind == "postgres" else "CAST(doc AS char)"
        found = database.run(f"SELECT level, {text}, line, at FROM log")
        return Counter(
            tuple(str(each).replace(", ", ",") if first != second else each for each in row) for row in found
        )

    def are_alike(writer=source):
        expected = rows(writer)
        with suppress(AssertionError):  # the last line says more
            until(lambda: rows(source) == rows(target) == expected)
        assert rows(source) == rows(target) == expected

    running = connect(source, target, options=options)
    has(target, LEVELS, [(1, 3), (2, 1), (3, 1)])
    arrives("UPDATE log SET doc = NULL WHERE level = 1")
    arrives("UPDATE log SET doc = 'null' WHERE level = 2")
    arrives("UPDATE log SET doc = '[1,  2]' WHERE level = 3")
    arrives("UPDATE log SET line = '2026-03-01T12:00:00' WHERE level = 3")
    source.run("INSERT INTO log (level) VALUES (2)")  # beside the row with JSON's null
    until(lambda: is_refused_for_spelling(running))
    assert target.run(LEVELS) == [(1, 3), (2, 1), (3, 1)]
    arrives("DELETE FROM log WHERE level = 2 AND doc IS NULL")
    arrives("UPDATE log SET doc = '[1,2]' WHERE level = 3", target if options else source)

    running.stop()
    source.run("UPDATE log SET doc = 'null', at = at WHERE level = 1")
    delete_one(source, first, "level = 1")
    running = hub(running.pipeline.config)
    are_alike()
    assert is_in_step(running)
    assert rows(source) == rows(target)
    running.stop()


@cases("postgres postgres two ways", "mariadb postgres two ways", quick=["sqlite sqlite two ways"])
def test_a_join_table_refers_to_the_rows_of_each_database(databases, connect, hub, first, second, options):  # noqa: F811
    source, target = databases
    source.run(
        f"CREATE TABLE users (id {SERIAL[first]}, name varchar(9))",
        f"CREATE TABLE roles (id {SERIAL[first]}, name varchar(9))",
        "CREATE TABLE roles_users (user_id int NOT NULL, role_id int, "
        "FOREIGN KEY (user_id) REFERENCES users (id) ON DELETE CASCADE, FOREIGN KEY (role_id) REFERENCES roles (id))",
        "INSERT INTO users (name) VALUES ('Ida'), ('Tom')",
        "INSERT INTO roles (name) VALUES ('admin')",
        "INSERT INTO roles_users VALUES (1, 1), (2, NULL)",
    )
    links = (
        "SELECT u.name, r.name FROM roles_users JOIN users u ON u.id = user_id LEFT JOIN roles r ON r.id = role_id "
        "ORDER BY 1"
    )
    running = connect(source, target, options=options)
    has(target, links, [("Ida", "admin"), ("Tom", None)])
    assert is_in_step(running)
    running.stop()
    for database, name in ((source, "Ann"), (target, "Bob")):  # with local ids, both get the id 3
        database.run(
            f"INSERT INTO users (name) VALUES ('{name}')",
            f"INSERT INTO roles_users SELECT id, 1 FROM users WHERE name = '{name}'",
        )
    target.run("DELETE FROM roles_users WHERE role_id IS NULL")
    source.run("DELETE FROM users WHERE name = 'Ida'")
    running = hub(running.pipeline.config)
    for database in databases:
        has(database, links, [("Ann", "admin"), ("Bob", "admin")])
    assert is_in_step(running)
    running.stop()


@cases(quick=["sqlite sqlite one way"])
def test_verification_corrects_the_number_of_copies(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    source.run("CREATE TABLE log (level int)", "INSERT INTO log VALUES (1), (1), (2), (3)")
    running = connect(source, target)
    has(target, LEVELS, [(1, 2), (2, 1), (3, 1)])
    assert is_in_step(running)
    delete_one(target, second, "level = 1")
    target.run("INSERT INTO log VALUES (2)", "DELETE FROM log WHERE level = 3")
    verify(running.pipeline.state, wait=60)
    has(target, LEVELS, [(1, 2), (2, 1), (3, 1)])


@cases("postgres postgres one way", "mariadb mariadb one way", quick=["sqlite sqlite one way"])
def test_an_own_column_of_a_copy_never_names_its_rows(databases, connect, monkeypatch, first, second, options):  # noqa: F811
    source, target = databases
    source.run("CREATE TABLE log (level int)", "INSERT INTO log VALUES (1), (2), (3)")
    running = connect(source, target)
    has(target, LEVELS, [(1, 1), (2, 1), (3, 1)])
    assert is_in_step(running)
    with monkeypatch.context() as patch:
        skipped = []
        patch.setattr(TableKeeper, "_look", lambda keeper, *_: skipped.append(keeper))
        patch.setattr(TableKeeper, "_is_retry_due", lambda _: True)
        until(lambda: skipped)  # so no look is under way
        target.run("ALTER TABLE log ADD own varchar(9) DEFAULT 'mine'")
        source.run("DELETE FROM log WHERE level = 2", "INSERT INTO log VALUES (3), (4)")
        has(target, "SELECT level FROM log WHERE level = 4", [(4,)])
        verify(running.pipeline.state, wait=60)
        assert target.run(LEVELS) == [(1, 1), (3, 2), (4, 1)]
        assert target.run("SELECT own FROM log WHERE level = 1") == [("mine",)]

    source.run("ALTER TABLE log ADD note varchar(9)", "INSERT INTO log VALUES (1, 'a'), (1, 'b')")
    has(target, "SELECT count(*), count(note) FROM log WHERE level = 1", [(3, 2)])
    source.run("ALTER TABLE log RENAME COLUMN note TO remark")
    has(target, "SELECT count(remark) FROM log", [(2,)])
    source.run("DELETE FROM log WHERE remark = 'a' OR remark IS NULL")
    has(target, "SELECT level, remark FROM log", [(1, "b")])


@cases("postgres postgres two ways", quick=["sqlite sqlite two ways"])
def test_rows_that_both_sides_have_are_not_doubled(databases, connect, first, second, options):  # noqa: F811
    for database, own in zip(databases, (3, 4), strict=True):
        database.run("CREATE TABLE log (level int)", f"INSERT INTO log VALUES (1), (1), (2), ({own})")
    running = connect(*databases, options=options)
    for database in databases:
        has(database, LEVELS, [(1, 2), (2, 1), (3, 1), (4, 1)])
    assert is_in_step(running)


@pytest.mark.parametrize(("side", "copies"), [(0, 2), (1, 3)], ids=["the source", "the other"])
@cases("postgres postgres two ways", quick=["sqlite sqlite two ways"])
def test_a_person_chooses_between_two_numbers_of_copies(databases, connect, first, second, options, side, copies):  # noqa: F811
    for database, rows in zip(databases, ("(1), (1), (2)", "(1), (1), (1), (2)"), strict=True):
        database.run("CREATE TABLE log (level int)", f"INSERT INTO log VALUES {rows}")
    running = connect(*databases, options=options)
    (question,) = questions(running)
    clock.sleep(2)
    assert "how often" in question["reason"]
    assert [each.run(LEVELS) for each in databases] == [[(1, 2), (2, 1)], [(1, 3), (2, 1)]]
    system = list(running.config.systems)[side]
    actions.resolve(running.pipeline.state, question["id"], by="test", reason="counted", side=system, wait=0)
    for database in databases:
        has(database, LEVELS, [(1, copies), (2, 1)])
    assert is_in_step(running)


@cases("postgres postgres two ways", quick=["sqlite sqlite two ways"])
def test_the_application_can_still_migrate_the_table(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    source.run("CREATE TABLE log (level int, tag text UNIQUE, old text)", "INSERT INTO log VALUES (1, 'a', NULL)")
    running = connect(source, target, options=options)
    has(target, LEVELS, [(1, 1)])
    source.run("ALTER TABLE log ADD COLUMN note text")
    has(target, "SELECT note FROM log", [(None,)])
    source.run("UPDATE log SET note = 'new'")
    has(target, "SELECT level, note FROM log", [(1, "new")])
    if first == "sqlite":
        source.run("INSERT OR REPLACE INTO log (level, tag) VALUES (2, 'a')")
        has(target, LEVELS, [(2, 1)])
    source.run("ALTER TABLE log DROP COLUMN old", "DELETE FROM log", "INSERT INTO log (level) VALUES (5)")
    has(target, LEVELS, [(5, 1)])
    running.stop()


@cases("mariadb sqlite two ways", "postgres postgres two ways", "postgres mariadb one way", "sqlite sqlite two ways")
def test_a_column_is_dropped_in_a_copy_that_is_behind(databases, connect, monkeypatch, first, second, options):  # noqa: F811
    """The drop gives the copy's rows other names, under which no deletion would find them."""
    source, target = databases
    source.run("CREATE TABLE log (level int, old int)", "INSERT INTO log VALUES (1, 7), (1, 8), (2, 7), (3, 7)")
    running = connect(source, target, options=options, follows_drops=False)
    has(target, LEVELS, [(1, 2), (2, 1), (3, 1)])
    assert is_in_step(running)
    with monkeypatch.context() as backlog:
        backlog.setattr(Delivery, "reason_to_wait", lambda _: conditions.SURVEY.about("copy"))
        clock.sleep(1)
        source.run("DELETE FROM log WHERE level = 2", "UPDATE log SET level = 4 WHERE level = 3")
        source.run("ALTER TABLE log DROP COLUMN old")
        (question,) = questions(running)
        side = question["sides"][0]["system"]
        actions.resolve(running.pipeline.state, question["id"], by="test", reason="known", side=side, wait=0)
        clock.sleep(4)
    for each in (target, source):
        has(each, "SELECT * FROM log ORDER BY level", [(1,), (1,), (4,)])


@cases("postgres postgres one way")
def test_a_key_of_json_and_partitions_get_a_full_replica_identity(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    source.run("""
        CREATE TABLE route (stops int[] PRIMARY KEY, about json);
        CREATE TABLE visit (day date, twice int GENERATED ALWAYS AS (2) STORED) PARTITION BY RANGE (day);
        CREATE TABLE visit_all PARTITION OF visit DEFAULT;
        INSERT INTO route VALUES ('{1,2}', '{"a":1}'), ('{3}', NULL); INSERT INTO visit VALUES ('2026-01-01')
    """)
    running = connect(source, target)
    become_equal(source, target)
    source.run("UPDATE route SET about = '[]' WHERE about IS NOT NULL; UPDATE visit SET day = '2026-02-02'")
    become_equal(source, target)
    assert is_in_step(running)


@cases("postgres sqlite one way")
def test_without_the_permission_the_table_is_not_published(databases, hub, tmp_path, first, second, options):  # noqa: F811
    source, target = databases
    source.run("CREATE TABLE item (id int PRIMARY KEY); CREATE TABLE log (level int); INSERT INTO log VALUES (1), (2)")
    statement, file = "ALTER TABLE public.log REPLICA IDENTITY FULL;", tmp_path / "hub.toml"
    assert f"The hub will run: {statement}" in init(tmp_path, source, target).err
    file.write_text(file.read_text().replace("set_replica_identity = true", ""))
    checked = call("hub", "check", str(file))
    assert checked.code and f"Run: {statement}" in checked.out + checked.err
    running = hub(file.read_text())
    until(lambda: statement in str(status_of(running)))
    source.run("DELETE FROM log WHERE level = 2", statement)
    has(target, LEVELS, [(1, 1)])
    running.stop()


@cases(quick=["postgres postgres one way"])
def test_a_row_with_a_date_bc_is_found(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    source.run("CREATE TABLE log (day date, at timestamp)", "INSERT INTO log VALUES ('0044-03-15 BC', '0044-03-15 BC')")
    connect(source, target, options=options)
    has(target, "SELECT day::text FROM log", [("0044-03-15 BC",)])
    source.run("DELETE FROM log")
    has(target, "SELECT day::text FROM log", [])


@cases("mariadb mariadb one way")
def test_a_row_with_a_uuid_and_addresses_is_deleted(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    source.run(
        "CREATE TABLE log (id uuid, old inet4, new inet6)",
        "INSERT INTO log VALUES ('5d1745d1-745d-4745-9174-5d1745d1745c', '192.0.2.1', '2001:db8::1')",
    )
    connect(source, target, options=options)
    has(target, "SELECT old FROM log", [("192.0.2.1",)])
    source.run("DELETE FROM log")
    has(target, "SELECT old FROM log", [])


@cases(quick=["sqlite sqlite two ways"])
def test_a_row_that_the_target_would_change_is_refused(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    source.run("CREATE TABLE log (level text)", "INSERT INTO log VALUES ('007'), ('1')")
    target.run("CREATE TABLE log (level int, own text DEFAULT 'x')")
    running = connect(source, target, options=options)
    until(lambda: status_of(running)["dead_letters"])
    has(target, "SELECT * FROM log", [(1, "x")])
    assert source.run("SELECT level FROM log") == [("007",), ("1",)]


@cases("postgres mariadb two ways", "sqlite postgres two ways")
def test_no_change_is_lost_while_both_sides_write_and_the_hub_restarts(databases, connect, hub, first, second, options):  # noqa: F811
    """Each side changes rows of its own, so it knows how many copies there must be."""
    databases[0].run("CREATE TABLE log (level int, line varchar(9))", "INSERT INTO log VALUES (0, 'first')")
    running, expected, random = connect(*databases, options=options), Counter({0: 1}), Random(1)
    has(databases[1], LEVELS, [(0, 1)])
    for step in range(300):
        side = random.randrange(2)
        level, other = (10 * side + random.randrange(3) for _ in range(2))
        action = random.choice(["insert", "insert", "delete", "delete", "update"])
        if action == "insert":
            databases[side].run(f"INSERT INTO log VALUES ({level}, 'first')")
            expected[level] += 1
        elif action == "delete":
            delete_one(databases[side], (first, second)[side], f"level = {level}")
            expected -= Counter([level])
        else:
            run_despite_deadlocks(databases[side], f"UPDATE log SET level = {other} WHERE level = {level}")
            expected.update({other: expected.pop(level, 0)})
        if step % 100 == 50:
            running.stop()
            running = hub(running.pipeline.config)
        clock.sleep(0.01)
    for database in databases:
        has(database, LEVELS, sorted((+expected).items()))
    assert is_in_step(running)
    running.stop()


@pytest.mark.threads  # SQLite dates a change by the machine's clock
@cases("postgres postgres one way", "mariadb mariadb two ways", "sqlite sqlite two ways")
def test_the_plan_counts_the_rows_and_a_deletion_can_be_undone(databases, connect, tmp_path, first, second, options):  # noqa: F811
    source, target = databases
    source.run("CREATE TABLE log (level int, line text)", "INSERT INTO log VALUES (1, NULL), (1, NULL), (NULL, 'a')")
    init(tmp_path, source, target, options=options)
    planned = call("hub", "plan", str(tmp_path / "hub.toml"))
    assert planned.code == 0 and "log" in planned.out, planned
    running = connect(source, target, options=[*options, "--force"])
    become_equal(source, target)
    clock.sleep(1.1)
    since = clock.time()
    clock.sleep(0.01)  # SQLite rounds the time of a change down to the millisecond
    source.run("DELETE FROM log")
    has(target, "SELECT count(*) FROM log", [(0,)])
    take_back(running, since=since)
    has(target, "SELECT level, count(*) FROM log GROUP BY level ORDER BY 2", [(None, 1), (1, 2)])


@pytest.mark.parametrize("kind", ["postgres", "mariadb", "sqlite"])
def test_a_lookup_reads_hardly_more_rows_than_it_asks_for(database, tmp_path, monkeypatch, kind):
    """Otherwise each batch would bring much of the table into the hub."""
    source = database(kind, "main")
    numbers = [(a, b) for a in range(20) for b in range(20)]
    moments = [f"('2026-03-01 12:{a:02}:{b:02}.999900')" for a, b in numbers]
    source.run(
        "CREATE TABLE link (a int, b int)",
        f"CREATE TABLE visit (at {MOMENT[kind]})",
        "CREATE TABLE log (line text)",
        f"INSERT INTO link VALUES {', '.join(map(str, numbers))}",
        f"INSERT INTO visit VALUES {', '.join(moments)}",
        "INSERT INTO log VALUES " + ", ".join(f"('line {a:02}{'x' * a}{b:02}')" for a, b in numbers[:200]),
    )
    init(tmp_path, source, database("sqlite"))
    parsed, named = [], Multiset.named
    monkeypatch.setattr(Multiset, "named", lambda *arguments: parsed.append(arguments) or named(*arguments))
    config = crdtsync.hub.load(tmp_path / "hub.toml")
    with closing(new_connector(config, config.flows[0].system)) as db:
        for flow in db.flows:
            events = [event for page in db.scan(flow, None) for event in page.events][::21]
            writes = [Write("", {ROW: event.data[ROW]}, {}, {}) for event in events]
            parsed.clear()
            assert [row.data for row in db.look_up(flow, writes)] == [event.data for event in events]
            assert len(parsed) <= 5 * len(writes)


def test_what_a_multiset_cannot_do_is_a_mistake_in_the_file():
    text = """
        systems.a = { type = "sqlite", path = "a.db" }
        entities.log = { resource = "log", key = "*" }
        flows = [{ system = "a", entity = "log", direction = "both", read_only = ["level"], map = { level = "level" } }]
    """
    with pytest.raises(ConfigError, match="a row is known by its values"):
        crdtsync.hub.parse(text)


def is_refused_for_spelling(running):
    reasons = [letter["reason"] for letter in views.dead_letters(running.pipeline.state)]
    return len(reasons) == 1 and "rows that differ only in spelling" in reasons[0]


@pytest.mark.parametrize(
    ("column", "one", "other"),
    [("doc", "NULL", "'null'"), ("doc", "'[1,2]'", "'[1, 2]'"), ("line", "'2026-03-01 12:00'", "'2026-03-01T12:00'")],
    ids=["null", "document", "time"],
)
@cases("postgres postgres one way", quick=["sqlite sqlite one way", "sqlite sqlite two ways"])
def test_rows_that_differ_only_in_spelling_wait_until_they_are_alike(databases, connect, options, column, one, other):  # noqa: F811
    source, target = databases
    insert = f"INSERT INTO log (level, {column}) VALUES"
    source.run("CREATE TABLE log (level int, doc json, line text)", f"{insert} (1, {one}), (1, {other}), (2, {one})")
    running = connect(source, target, options=options)
    has(target, LEVELS, [(2, 1)])
    until(lambda: is_refused_for_spelling(running))
    source.run(f"{insert} (1, {one}), (3, {one})")
    has(target, LEVELS, [(2, 1), (3, 1)])
    clock.sleep(0 if clock.virtual is None else 40)  # verification leaves them alone too
    assert is_refused_for_spelling(running) and target.run(LEVELS) == [(2, 1), (3, 1)]

    source.run(f"UPDATE log SET {column} = {other} WHERE level = 1")
    spellings = f"SELECT CAST({column} AS text) FROM log WHERE level = 1"
    has(target, spellings, source.run(spellings))
    until(lambda: not list(views.dead_letters(running.pipeline.state)))
    until(lambda: status_of(running)["state"] == "healthy", 60, every=1)  # after the next verification
    assert is_in_step(running)
