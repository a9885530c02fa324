"""What each database does for a mirror: it writes without foreign keys, and shifts and swaps keys and unique values."""

from contextlib import ExitStack, closing, contextmanager

import pytest

import crdtsync.hub
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import BrokenReference, Unavailable, Write
from crdtsync.hub.kit.hub_objects import Use
from crdtsync.hub.kit.identities import Mark
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import Postgres

__all__ = ["database"]

SYSTEMS = {
    "postgres": 'type = "postgres"\ndsn = "{0.url}"',
    "mariadb": 'type = "mysql"\nurl = "{0.url}"',
    "mysql": 'type = "mysql"\nurl = "{0.url}"',
    "sqlite": 'type = "sqlite"\npath = "{0.path}"',
}
FLOW = '\n[entities.{0}]\n[[flows]]\nsystem = "site"\nentity = "{0}"\ndirection = "{2}"\nresource = "{0}"\nkey = {1}\n'
SHOP = (
    "CREATE TABLE parent (id integer PRIMARY KEY, code varchar(5) UNIQUE, own varchar(20), CHECK (code != 'bad'))",
    "CREATE TABLE child (id int PRIMARY KEY, parent int, "
    "FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE ON UPDATE CASCADE)",
    "INSERT INTO parent VALUES (1, 'a', 'it''s'), (2, 'b', NULL), (3, 'c', 'third')",
    "INSERT INTO child VALUES (1, 1)",
)
PARENTS = [(1, "a", "it's"), (2, "b", None), (3, "c", "third")]
every_kind = pytest.mark.parametrize(
    "kind", [*(kind for kind in SYSTEMS if kind != "mysql"), pytest.param("mysql", marks=pytest.mark.long)]
)


class Copy:
    def __init__(self, site, connector):
        self.run, self.site, self.connector = site.run, site, connector
        self.flows = {flow.resource: flow for flow in connector.flows}

    @contextmanager
    def transaction(self, **options):
        with self.connector.without_foreign_keys(**options), self.connector.transaction():
            yield

    def write(self, table, *writes):
        return outcomes(self.connector.write(self.flows[table], writes))

    def rewrite(self, table, *writes):
        with self.transaction():
            return outcomes(self.connector.rewrite(self.flows[table], writes))

    def rows(self, table):
        return [tuple(row) for row in self.run(f"SELECT * FROM {table} ORDER BY 1, 2")]


def outcomes(results):
    return ["curable" if result.curable else result.status for result in results]


def row(id, previous=None, **changed):
    return Write(str(id), {"id": str(id)}, changed, changed, previous=previous and {"id": str(previous)})


def deletion(id):
    return Write(str(id), {"id": str(id)}, {}, {}, deleted=True)


@pytest.fixture
def copy_in(database, tmp_path):
    def make(kind, *statements, direction="out", **keys):
        site = database(kind)
        site.run(*statements or SHOP)
        keys = keys or {"parent": ["id"], "child": ["id"]}
        flows = "".join(FLOW.format(table, key, direction) for table, key in keys.items())
        system = SYSTEMS[kind].format(site)
        (tmp_path / "hub.toml").write_text(f"[systems.site]\n{system}\n{flows}")
        return Copy(site, stack.enter_context(closing(new_connector(crdtsync.hub.load(tmp_path / "hub.toml"), "site"))))

    with ExitStack() as stack:
        yield make


@every_kind
def test_foreign_keys_neither_refuse_nor_cascade_until_the_block_ends(copy_in, kind):
    copy = copy_in(kind)
    with copy.transaction():
        (doomed,) = copy.connector.look_up(copy.flows["parent"], [deletion(1)])
        assert not doomed.cascade
        assert copy.write("child", row(2, parent=9)) == copy.write("parent", deletion(1)) == ["ok"]
        assert copy.write("parent", row(4, code="b"), row(5, code="bad")) == ["curable", "rejected"]
    assert copy.rows("child") == [(1, 1), (2, 9)]
    assert copy.write("child", row(3, parent=9)) == ["curable"]
    with pytest.raises(KeyError), copy.transaction():
        copy.write("parent", deletion(2))
        raise KeyError
    assert copy.write("child", row(3, parent=9), row(4, parent=2)) == ["curable", "ok"]


@every_kind
def test_keys_and_unique_values_shift_and_swap(copy_in, kind):
    copy = copy_in(kind)
    assert copy.rewrite("parent", row(2, 1), row(3, 2), row(4, 3), row(8, 7)) == ["ok", "ok", "ok", "stale"]
    assert copy.rewrite("parent", row(2, code="b"), row(4, 3, code="a"), row(3, 4)) == ["ok"] * 3
    assert copy.rows("parent") == [(2, "b", "it's"), (3, "c", "third"), (4, "a", None)]
    assert copy.rows("child") == [(1, 1)]


@every_kind
def test_a_refused_row_stays_with_those_that_need_its_place(copy_in, kind):
    copy = copy_in(kind)
    assert copy.rewrite("parent", row(2, 1), row(3, 2)) == ["curable"] * 2
    assert copy.rewrite("parent", row(1, code="b"), row(2, code="c")) == ["curable"] * 2
    assert copy.rewrite("parent", row(2, 1), row("x", 2)) == ["curable", "rejected"]
    assert copy.rewrite("parent", row(1, code="\udc80"), row(2, lacking=1)) == ["rejected"] * 2
    assert copy.rows("parent") == PARENTS
    assert copy.rewrite("parent", row(2, 1), row(1, 2, code="bad"), row(9, 3)) == ["curable", "rejected", "ok"]
    assert copy.rows("parent") == [*PARENTS[:2], (9, "c", "third")]


@every_kind
def test_a_long_chain_is_refused_in_one_round(copy_in, kind):
    count = 1200
    rows = ", ".join(f"({id}, {id})" for id in range(count + 1))
    table = "CREATE TABLE line (id int PRIMARY KEY, place int UNIQUE)"
    copy = copy_in(kind, table, f"INSERT INTO line VALUES {rows}", line=["id"])
    shift = [row(id, place=id + 1) for id in range(count + 1)]
    assert set(copy.rewrite("line", *shift[:-1])) == {"curable"}
    assert set(copy.rewrite("line", *shift)) == {"ok"}
    assert copy.rows("line") == [(id, id + 1) for id in range(count + 1)]


@every_kind
def test_a_plain_change_of_keys_is_an_update_for_triggers(copy_in, kind):
    copy = copy_in(
        kind,
        "CREATE TABLE line (a int, b varchar(5), PRIMARY KEY (a, b))",
        "CREATE TABLE seen (a int, b text, c int, d text)",
        "INSERT INTO line VALUES (1, 'x'), (1, 'y'), (2, 'x'), (3, 'x')",
        *trigger(kind, "watch", "AFTER UPDATE ON line", "INSERT INTO seen VALUES (OLD.a, OLD.b, NEW.a, NEW.b);"),
        line=["a", "b"],
    )
    moves = [(1, "x", 1, "p"), (1, "y", 1, "q"), (2, "x", 5, "z"), (3, "x", 6, "x")]
    writes = [Write(f"{c}/{d}", {"a": str(c), "b": d}, {}, {}, previous={"a": str(a), "b": b}) for a, b, c, d in moves]
    assert copy.rewrite("line", *writes) == ["ok"] * 4
    assert copy.rows("seen") == moves and copy.rows("line") == [move[2:] for move in moves]


@every_kind
def test_a_key_without_an_index_is_not_given_to_two_rows(copy_in, kind):
    rows = "INSERT INTO tag VALUES ('a', 1), ('A', 2), ('b', 3), ('c', 4)"
    copy = copy_in(kind, "CREATE TABLE tag (id varchar(5), n int)", rows, tag=["id"])
    assert copy.rewrite("tag", row("c", "b")) == ["curable"]
    assert copy.rewrite("tag", row("b", "a"), row("a", "b")) == ["ok"] * 2
    assert sorted(copy.rows("tag")) == [("A", 2), ("a", 3), ("b", 1), ("c", 4)]


@pytest.mark.parametrize("kind", ["mariadb", pytest.param("mysql", marks=pytest.mark.long)])
def test_rows_keep_the_values_that_strict_mode_refuses(copy_in, kind):
    columns = "code varchar(3) UNIQUE, size enum('s', 'm'), old enum('x') CHARACTER SET latin1, day date"
    rows = "(1, 'a', '', '', '2020-02-30'), (2, 'b', '', NULL, NULL)"
    insertion = f"SET sql_mode = 'ALLOW_INVALID_DATES'; INSERT INTO parent VALUES {rows}"
    copy = copy_in(kind, f"CREATE TABLE parent (id int PRIMARY KEY, {columns})", insertion, parent=["id"])
    assert copy.rewrite("parent", row(1, code="b", size=""), row(2, code="a")) == ["ok", "ok"]
    assert copy.rewrite("parent", row(1, code="too long")) == ["rejected"]
    assert copy.rows("parent") == [(1, "b", "", "", "2020-02-30"), (2, "a", "", None, None)]


def test_a_key_that_only_its_column_takes_for_equal_stays(copy_in):
    table = "CREATE TABLE tag (id text COLLATE NOCASE, n int, UNIQUE (id COLLATE BINARY))"
    copy = copy_in("sqlite", table, "INSERT INTO tag VALUES ('a', 1), ('A', 2), ('b', 3)", tag=["id"])
    assert copy.rewrite("tag", row("b", "a"), row("a", "b")) == ["ok"] * 2
    assert sorted(copy.rows("tag")) == [("A", 2), ("a", 3), ("b", 1)]


@every_kind
def test_a_column_that_is_added_between_two_transactions_keeps_its_values(copy_in, kind):
    copy, swap = copy_in(kind), (row(1, 2), row(2, 1))
    copy.rewrite("parent", *swap)
    copy.run("ALTER TABLE parent ADD later int", "UPDATE parent SET later = id")
    copy.rewrite("parent", *swap)
    assert copy.rows("parent") == [(*parent, later) for parent, later in zip(PARENTS, (2, 1, 3), strict=True)]


@every_kind
def test_a_note_is_committed_with_its_transaction(copy_in, kind):
    copy = copy_in(kind)
    connector, flow, mark = copy.connector, copy.flows["parent"], Mark("hub", "site", 1)
    connector.hub_id = lambda: mark.hub
    with copy.transaction():
        assert connector.swap_note(flow, "there is no table yet") == ""
    connector.leave_mark(mark)
    with copy.transaction():
        assert connector.swap_note(flow, "it's 100% \\ é") == connector.swap_note(copy.flows["child"], "other") == ""
    with pytest.raises(KeyError), copy.transaction():
        connector.swap_note(flow, "undone")
        raise KeyError
    with copy.transaction():
        assert [connector.swap_note(flow, text) for text in ("", "last")] == ["it's 100% \\ é", ""]
    assert connector.identity().marks == [mark] and connector.delivery_numbers().read(mark.hub) == {}


def test_postgres_keeps_deferrable_constraints_and_identities(copy_in):
    copy = copy_in(
        "postgres",
        "CREATE TABLE line (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, place int UNIQUE DEFERRABLE, "
        "twice int GENERATED ALWAYS AS (2 * place) STORED)",
        "INSERT INTO line (place) VALUES (1), (2)",
        line=["id"],
    )
    with copy.transaction():
        assert copy.write("line", row(3, place=1)) == ["curable"]
    assert copy.rewrite("line", row(1, place=2)) == ["curable"]
    assert copy.rewrite("line", row(1, place=2), row(2, place=1)) + copy.rewrite("line", row(7, 1)) == ["ok"] * 3
    copy.run("INSERT INTO line (place) VALUES (3)")
    assert copy.rows("line") == [(2, 1, 2), (7, 2, 4), (8, 3, 6)]


@every_kind
def test_references_are_checked_before_the_commit(copy_in, kind):
    copy = copy_in(kind)
    with copy.transaction():
        copy.write("child", row(9, parent=9))  # an orphan that nobody touches later
    move, follower = ("parent", row(7, 1)), ("child", row(1, parent=7))
    for steps in [("child", row(2, parent=8))], [("parent", deletion(1))], [move], [follower]:
        with pytest.raises(BrokenReference, match="A row of child"), copy.transaction(checks_references=True):
            assert [copy.write(*step) for step in steps] == [["ok"]]
    with pytest.raises(BrokenReference), copy.connector.without_foreign_keys(checks_references=True):
        copy.write("parent", deletion(1))
    assert copy.rows("parent") == PARENTS and copy.rows("child") == [(1, 1), (9, 9)]
    with copy.transaction(checks_references=True):
        for step in follower, ("child", row(2, parent=None), row(3, parent=1)), move, ("parent", row(1, 2)):
            assert set(copy.write(*step)) == {"ok"}
    assert copy.rows("child") == [(1, 7), (2, None), (3, 1), (9, 9)]


@every_kind
def test_a_row_that_no_flow_writes_gets_no_other_parent(copy_in, kind):
    copy = copy_in(kind, parent=["id"])
    flows = copy.connector.flows
    assert copy.connector.mirror_obstacle(flows) and not copy.connector.mirror_obstacle(flows, checks_references=True)
    for steps in [row(7, 1), row(1, 2)], [deletion(1), row(1, code="new")]:
        with pytest.raises(BrokenReference, match="A row of child"), copy.transaction(checks_references=True):
            assert [copy.write("parent", step) for step in steps] == [["ok"]] * 2
    with copy.transaction(checks_references=True):
        for step in row(1, code="z"), row(7, 2), row(2, 3):
            assert copy.write("parent", step) == ["ok"]
    assert copy.rows("parent") == [(1, "z", "it's"), (2, "c", "third"), (7, "b", None)]


@every_kind
def test_checked_writes_are_still_known_as_the_hubs_own(copy_in, kind):
    copy = copy_in(kind, direction="both")
    with closing(copy.connector.stream(None)) as pages:
        events = list(next(pages).events)
        with copy.transaction(checks_references=True):
            copy.write("parent", row(7, 1))
            copy.write("child", row(1, parent=7))
        copy.run("UPDATE parent SET own = 'last' WHERE id = 3")
        while not any(event.data.get("own") == "last" for event in events):
            events += (page := next(pages)).events
            assert not page.gaps
    seen = [(event.resource, event.data["id"], event.previous, event.own) for event in events]
    assert seen == [("parent", 7, {"id": 1}, True), ("child", 1, None, True), ("parent", 3, None, False)]


def test_a_row_that_the_server_numbers_needs_its_parent_too(copy_in):
    copy = copy_in("mariadb", *SHOP, "ALTER TABLE child MODIFY id int AUTO_INCREMENT")
    with pytest.raises(BrokenReference), copy.transaction(checks_references=True):
        copy.connector.numbering().insert(copy.flows["child"], [row(0, parent=1), row(0, parent=9)])


def test_a_row_that_ends_the_transaction_is_found_without_one(copy_in):
    ending = "SELECT RAISE(ROLLBACK, 'never') WHERE NEW.id = 3;"
    copy = copy_in("sqlite", *SHOP, *trigger("sqlite", "refuse", "BEFORE INSERT ON child", ending))
    with copy.connector.without_foreign_keys():
        assert copy.write("child", row(2, parent=9), row(3, parent=1)) == ["ok", "rejected"]


def trigger(kind, name, event, body):
    if kind != "postgres":
        return [f"CREATE TRIGGER {name} {event} FOR EACH ROW BEGIN {body} END"]
    function = f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {body} RETURN NEW; END$$"
    return [function, f"CREATE TRIGGER {name} {event} FOR EACH ROW EXECUTE FUNCTION {name}()"]


@every_kind
def test_foreign_keys_that_others_need_are_obstacles(copy_in, kind):
    copy = copy_in(kind)
    flows = list(copy.flows.values())
    assert copy.connector.mirror_obstacle(flows) == ""
    assert "The table child has a foreign key to parent" in copy.connector.mirror_obstacle(flows[:1])
    copy.run(
        "CREATE TABLE report (id int PRIMARY KEY)",
        "CREATE TABLE page (report int, FOREIGN KEY (report) REFERENCES report (id) ON DELETE CASCADE)",
    )
    assert copy.connector.mirror_obstacle(flows) == ""
    copy.run(*trigger(kind, "expire", "AFTER UPDATE ON parent", "DELETE FROM report;"))
    assert "parent.expire may delete rows of report" in copy.connector.mirror_obstacle(flows)


def test_a_table_without_transactions_is_an_obstacle(copy_in):
    copy = copy_in("mariadb", "CREATE TABLE line (id int PRIMARY KEY) ENGINE=MyISAM", line=["id"])
    copy.run(copy.connector.mirror_obstacle(copy.connector.flows).partition("Run: ")[2])
    assert copy.connector.mirror_obstacle(copy.connector.flows) == ""


def administrator(server, copy):
    return Postgres(server.dsn(copy.run("SELECT current_database()")[0][0]))


def test_a_granted_privilege_is_noticed(copy_in, postgres_server, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.connectors.sql.connector.OBSTACLE_SECONDS", 0)
    copy = copy_in("postgres")
    with postgres_server.without_replica_role():
        administrator(postgres_server, copy).run(copy.connector.mirror_obstacle([]).partition("Run: ")[2])
        assert copy.connector.mirror_obstacle([]) == ""
    assert copy.write("child", row(2, parent=9)) == ["curable"]


def test_postgres_runs_its_triggers_for_the_hub_and_not_for_a_subscriber(copy_in, postgres_server):
    copy = copy_in(
        "postgres",
        "CREATE TABLE line (id int PRIMARY KEY) PARTITION BY RANGE (id)",
        "CREATE TABLE first_lines PARTITION OF line DEFAULT; CREATE TABLE seen (id int, n int)",
        *trigger("postgres", "number", "BEFORE INSERT ON seen", "NEW.n = -NEW.id;"),
        line=["id"],
    )
    connector = copy.connector
    with copy.transaction():
        copy.write("line", row(1))
    copy.run(*trigger("postgres", "watch", "AFTER INSERT ON line", "INSERT INTO seen VALUES (NEW.id);"))
    triggers = "SELECT tgenabled, pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal ORDER BY 2"
    before, schema = copy.run(triggers), [each.definition for each in connector.catalogue().schema_objects()]
    assert connector.mirror_obstacle(connector.flows) == "" and copy.run(triggers) == before
    with copy.transaction():
        copy.write("line", row(2))
    copy.run("INSERT INTO line VALUES (3)", "SET session_replication_role = replica; INSERT INTO line VALUES (4)")
    assert copy.rows("seen") == [(2, -2), (3, -3)]
    assert [each.definition for each in connector.catalogue().schema_objects()] == schema
    assert not any(each.is_guarded for each in connector.triggers().read(["line"]))
    for found in connector.hub_objects(Use((), ["line"], True)):
        connector.remove_hub_object(found)
    assert copy.run(triggers) == before


@pytest.mark.parametrize(
    ("statement", "obstacle"),
    [
        ("ALTER TABLE child ENABLE REPLICA TRIGGER watch", "child.watch has ENABLE REPLICA"),
        ("CREATE RULE tell AS ON INSERT TO child DO ALSO NOTIFY news", "rule child.tell would not run"),
        ("ALTER TABLE child OWNER TO postgres; GRANT ALL ON child TO PUBLIC", "trigger child.watch would not run"),
    ],
)
def test_postgres_writes_nothing_while_a_trigger_would_misfire(copy_in, postgres_server, statement, obstacle):
    copy = copy_in("postgres", *SHOP, *trigger("postgres", "watch", "AFTER INSERT ON child", ""))
    administrator(postgres_server, copy).run(statement)
    found = copy.connector.mirror_obstacle(copy.connector.flows)
    assert obstacle in found
    with pytest.raises(Unavailable, match=obstacle), copy.transaction():
        copy.write("child", row(2, parent=9))
    administrator(postgres_server, copy).run(found.partition("run: ")[2])
    assert copy.connector.mirror_obstacle(copy.connector.flows) == ""


def test_a_deferrable_exclusion_is_an_obstacle(copy_in):
    copy = copy_in("postgres", *SHOP, "ALTER TABLE child ADD CONSTRAINT lone EXCLUDE (parent WITH =) DEFERRABLE")
    assert "the constraint lone of child" in copy.connector.mirror_obstacle(copy.connector.flows)
