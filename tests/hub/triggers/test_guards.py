"""Each database reads its triggers, and replaces them without losing anything."""

from contextlib import suppress

import pytest

from crdtsync.hub.config import parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connectors.mysql import guards as mysql_guards
from crdtsync.hub.connectors.mysql.reader import Reader
from crdtsync.hub.connectors.mysql.replacement import Replacer
from crdtsync.hub.connectors.postgres import guards as postgres_guards
from crdtsync.hub.connectors.sql.tokens import tokens
from crdtsync.hub.connectors.sql.trigger_bodies import body_of
from crdtsync.hub.connectors.sqlite import guards as sqlite_guards
from crdtsync.hub.kit.triggers import GuardRefused
from tests.hub.triggers.shops import LOWER_STOCK, STOCK, SQLiteShop, lower_stock, sell, shops

long = pytest.mark.long
POSTGRES, MYSQL, SQLITE = postgres_guards.LEXICON, mysql_guards.lexicon_of(""), sqlite_guards.LEXICON
BODIES = [
    (POSTGRES, "BEGIN IF NEW.a = 1 THEN RAISE 'UPDATE t SET a'; END IF; -- DELETE FROM t\n RETURN NEW; END", "", ""),
    (POSTGRES, "BEGIN PERFORM 1 FROM t FOR UPDATE; PERFORM replace(a, $x$;insert into t$x$); END", "", ""),
    (POSTGRES, 'BEGIN NEW.a = 1; IF b THEN new."B" := 2; END IF; SELECT 1, 2 INTO NEW.c, NEW.d; END', "a b c d", ""),
    (POSTGRES, "BEGIN NEW := f(NEW); END", "*", ""),
    (POSTGRES, "UPDATE ONLY s.t x SET a = f(1, 2), b = (SELECT c FROM u) FROM v, w WHERE 1", "", "U t.a, U t.b"),
    (POSTGRES, "UPDATE t SET (a, b) = (1, 2)", "", "U t.*"),
    (POSTGRES, "WITH d AS (DELETE FROM t RETURNING a) INSERT INTO u (a) SELECT a FROM d", "", "D t.*, I u.*"),
    (POSTGRES, "INSERT INTO t VALUES (1) ON CONFLICT (a) DO UPDATE SET b = 2", "", "I t.*, U t.*"),
    (POSTGRES, "MERGE INTO t USING u ON a WHEN MATCHED THEN UPDATE SET b = 1 WHEN NOT MATCHED THEN INSERT VALUES (1)",
     "", "I t.*, U t.*"),
    (POSTGRES, "TRUNCATE TABLE t, u", "", "D t.*, D u.*"),
    (MYSQL, "SET NEW.a = IF(NEW.b, 1, 2), @c = NEW.c, NEW.`d` := truncate(1, 2)", "a d", ""),
    (MYSQL, "UPDATE t a JOIN u AS b ON a.id = b.id SET b.n = NEW.n # UPDATE v SET w = 1", "", "U u.n"),
    (MYSQL, 'DELETE a FROM t a JOIN u ON a.id = u.id WHERE b = "it\\"; DELETE FROM v"', "", "D t.*"),
    (MYSQL, "INSERT IGNORE t SET a = NEW.a ON DUPLICATE KEY UPDATE b = 1", "", "I t.*, U t.*"),
    (SQLITE, "BEGIN UPDATE OR REPLACE [t t] SET a = 1; REPLACE INTO 'u' VALUES (1); END", "", "D u.*, I u.*, U t t.a"),
]  # fmt: skip


@pytest.mark.parametrize(("lexicon", "text", "stamps", "changes"), BODIES, ids=range(len(BODIES)))
def test_what_a_body_changes_is_read_from_its_text(lexicon, text, stamps, changes):
    body = body_of(tokens(text, lexicon))
    found = [f"{event[0]} {name[1]}.{column}" for name, event, columns in body.changes for column in columns]
    assert (" ".join(sorted(body.stamps)), ", ".join(sorted(found))) == (stamps, changes)


@pytest.fixture
def connector_of(database, tmp_path, request):
    def connect(shop):
        if isinstance(shop, SQLiteShop):
            system = f'type = "sqlite"\npath = "{shop.path}"'
        else:
            system = 'type = "postgres"\ndsn' if shop.url.startswith("postgres") else 'type = "mysql"\nurl'
            system += f' = "{shop.url}"'
        flow = 'system = "db"\nentity = "sale"\ndirection = "out"\nresource = "sale"'
        config = parse(f"[entities.sale]\n[systems.db]\n{system}\n[[flows]]\n{flow}", tmp_path / "hub.toml")
        connector = new_connector(config, "db")
        request.addfinalizer(connector.close)
        return connector

    return connect


@pytest.fixture
def triggers_of(connector_of):
    return lambda shop: connector_of(shop).triggers()


def read(triggers):
    return {each.name: each for each in triggers.read(["sale", "product"])}


def set_all(triggers, *, is_wanted):
    for each in read(triggers).values():
        triggers.set_guard(each, is_wanted=is_wanted)
    assert {each.is_guarded for each in read(triggers).values()} == {is_wanted}


def test_sqlite_keeps_the_condition_the_order_and_the_text(database, triggers_of):
    (shop,) = shops(database, "sqlite")
    shop.run(
        "CREATE TRIGGER begin AFTER INSERT ON sale WHEN NEW.amount = 1 OR CASE WHEN NEW.amount = 2 THEN 1 END "
        "-- begin\nBEGIN UPDATE product SET stock = stock * 2; END",
    )
    lower_stock(shop)
    before, triggers = shop.definitions(), triggers_of(shop)
    for _ in range(2):
        triggers.set_guard(read(triggers)["begin"], is_wanted=True)
    sell(shop, 2)
    sell(shop, 6)
    assert shop.run(STOCK) == [((100 - 2) * 2 - 6,)]
    shop.run("INSERT INTO crdtsync_writing VALUES (1)")
    sell(shop, 1)
    assert shop.run(STOCK) == [(189,)]
    set_all(triggers, is_wanted=False)
    assert shop.definitions() == before


STATES = """
    SELECT tgrelid::regclass::text, tgname, tgenabled, tgdeferrable, obj_description(oid, 'pg_trigger')
    FROM pg_trigger WHERE NOT tgisinternal ORDER BY 1, 2"""


@long
def test_postgres_keeps_conditions_states_and_comments_of_every_sort(database, triggers_of):
    shop = database("postgres")
    shop.run("""
        CREATE TABLE product (sku text, stock int); INSERT INTO product VALUES ('lamp', 100);
        CREATE TABLE sale (code text, sku text, amount int) PARTITION BY LIST (sku);
        CREATE TABLE lamps PARTITION OF sale FOR VALUES IN ('lamp'); CREATE TABLE rest PARTITION OF sale DEFAULT;
        CREATE PROCEDURE take() LANGUAGE sql BEGIN ATOMIC UPDATE product SET stock = stock - 1; END;
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN CALL take(); RETURN NEW; END';
        CREATE TRIGGER "a%" AFTER INSERT ON sale FOR EACH ROW WHEN (NEW.amount > 1 AND NEW.code != ' AND ')
            EXECUTE FUNCTION f('WHEN');
        CREATE TRIGGER b BEFORE INSERT ON lamps FOR EACH ROW WHEN (NEW.amount > 1 OR NEW.amount < 0)
            EXECUTE FUNCTION f();
        CREATE TRIGGER c AFTER INSERT ON sale REFERENCING NEW TABLE AS n EXECUTE FUNCTION f();
        CREATE CONSTRAINT TRIGGER d AFTER INSERT ON sale DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
            EXECUTE FUNCTION f();
        CREATE RULE e AS ON INSERT TO sale WHERE NEW.amount > 1 DO ALSO UPDATE product SET stock = stock - 1 WHERE true;
        COMMENT ON TRIGGER "a%" ON sale IS 'one'; COMMENT ON TRIGGER d ON sale IS 'it''s';
        ALTER TABLE sale ENABLE ALWAYS TRIGGER d; ALTER TABLE rest DISABLE TRIGGER "a%"
    """)
    triggers, before, states = triggers_of(shop), shop.definitions(), shop.run(STATES)
    assert {(each.table, change.table) for each in read(triggers).values() for change in each.changes} == {
        ("sale", "product")
    }
    assert all(each.changes for each in read(triggers).values())
    set_all(triggers, is_wanted=True)
    guarded = shop.definitions()
    set_all(triggers, is_wanted=True)
    assert shop.run(STATES) == states and shop.definitions() == guarded
    shop.run(f"SET {postgres_guards.SETTING} = on", "INSERT INTO sale VALUES ('x', 'lamp', 2)")
    assert shop.run(STOCK) == [(100,)]
    sell(shop, 2)
    assert shop.run(STOCK) == [(95,)]
    sell(shop, 1)
    assert shop.run(STOCK) == [(93,)]
    set_all(triggers, is_wanted=False)
    assert shop.definitions() == before and shop.run(STATES) == states


@long
def test_postgres_knows_a_check_by_its_condition_and_its_functions_but_not_by_its_guard(database, triggers_of):
    (shop,) = shops(database, "postgres")
    limit = "CREATE OR REPLACE FUNCTION most() RETURNS int STABLE LANGUAGE sql AS 'SELECT {}'"
    trigger = "CREATE TRIGGER {} BEFORE INSERT ON sale FOR EACH ROW WHEN ({}) EXECUTE FUNCTION a()"
    shop.run(limit.format(10))
    shop.add_check("a", "BEFORE INSERT ON sale", "NEW.amount > most()", "too many")
    shop.run(
        *(trigger.format(name, f"NEW.amount > {n} AND NEW.sku > ''") for name, n in zip("bcd", "112", strict=True))
    )
    triggers = triggers_of(shop)

    def digests():
        return [each.check.digest for _, each in sorted(read(triggers).items())]

    a, b, c, d = before = digests()
    set_all(triggers, is_wanted=True)
    assert b == c and len({a, b, d}) == 3 and digests() == before
    shop.run(limit.format(20))
    assert set(digests()).isdisjoint(before)


@long
def test_postgres_prints_what_the_owner_of_a_table_has_to_run(database, triggers_of):
    (shop,) = shops(database, "postgres")
    lower_stock(shop)
    shop.administer("ALTER TABLE sale OWNER TO postgres; GRANT SELECT, INSERT, UPDATE, DELETE ON sale TO PUBLIC")
    triggers = triggers_of(shop)
    with pytest.raises(GuardRefused) as refusal:
        set_all(triggers, is_wanted=True)
    shop.administer(str(refusal.value).partition(" run: ")[2])
    assert read(triggers)["lower_stock"].is_guarded


@long
@pytest.mark.parametrize("kind", ["mariadb", "mysql"])
def test_mysql_keeps_order_definer_mode_and_text(database, triggers_of, kind):
    (shop,) = shops(database, kind)
    shop.run(
        "SET sql_mode = 'PIPES_AS_CONCAT,NO_BACKSLASH_ESCAPES', collation_connection = 'latin1_german1_ci'",
        "CREATE PROCEDURE mark(x varchar(9), OUT y int) BEGIN UPDATE product SET name = name || x; SET y = 1; END",
        "CREATE TRIGGER b BEFORE INSERT ON sale FOR EACH ROW "
        "l: BEGIN DECLARE x int; CALL mark('b''\\', NEW.amount); END l",
        "CREATE TRIGGER c BEFORE INSERT ON sale FOR EACH ROW UPDATE product SET name = name || 'ç'",
        'CREATE TRIGGER a BEFORE INSERT ON sale FOR EACH ROW PRECEDES b UPDATE product SET name = name || "a"',
    )
    triggers, before = triggers_of(shop), shop.definitions()
    assert read(triggers)["b"].stamps == {"amount"} and read(triggers)["b"].changes[0].table == "product"
    assert triggers.lacking_privilege() == triggers.obstacle(read(triggers)["b"]) == ""
    set_all(triggers, is_wanted=True)
    assert [row[:-1] for row in shop.definitions()] == [row[:-1] for row in before]
    shop.run(mysql_guards.ANNOUNCEMENT, "INSERT INTO sale VALUES ('x', 'lamp', 2)")
    sell(shop, 2)
    assert shop.run("SELECT name FROM product") == [("Lampab'\\ç",)]
    set_all(triggers, is_wanted=False)
    assert shop.definitions() == before


class Killed(BaseException):
    pass


@long
@pytest.mark.parametrize("drops_before_kill", [0, 1, 2, None])
def test_mysql_9_replaces_a_trigger_that_leads_back_to_its_table(database, triggers_of, monkeypatch, drops_before_kill):
    (shop,) = shops(database, "mysql9")
    counting = "UPDATE product SET name = concat(name, '{}', (SELECT count(*) FROM sale))"
    shop.run(*(f"CREATE TRIGGER {name} AFTER INSERT ON sale FOR EACH ROW {counting.format(name)}" for name in "ab"))
    triggers, before, drop, dropped = triggers_of(shop), shop.definitions(), Replacer._drop, []

    def drop_or_die(replacer, name):
        if len(dropped) == drops_before_kill:
            raise Killed
        drop(replacer, name)
        dropped.append(name)

    with monkeypatch.context() as patch, suppress(Killed):
        patch.setattr(Replacer, "_drop", drop_or_die)
        set_all(triggers, is_wanted=True)
    sell(shop, 1)
    assert shop.run("SELECT name FROM product") == [("Lampa1b1",)] and sorted(read(triggers)) == ["a", "b"]
    triggers.recover()
    set_all(triggers, is_wanted=True)
    set_all(triggers, is_wanted=False)
    assert shop.definitions() == before


@long
@pytest.mark.parametrize("kind", ["mariadb", "mysql"])
@pytest.mark.parametrize("steps", [1, 2, 3])
def test_mysql_has_the_effect_once_wherever_the_replacement_is_cut_off(database, triggers_of, monkeypatch, kind, steps):
    (shop,) = shops(database, kind)
    lower_stock(shop)
    triggers, left = triggers_of(shop), [steps]

    def counted(step):
        def take(*arguments, **options):
            step(*arguments, **options)
            with pytest.raises(Exception, match="Lock wait timeout"):
                shop.run("SET lock_wait_timeout = 1", "INSERT INTO sale VALUES ('x', 'lamp', 50)")
            left[0] -= 1
            if not left[0]:
                raise Killed

        return take

    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(Replacer, "_create", counted(Replacer._create))
        patch.setattr(Replacer, "_drop", counted(Replacer._drop))
        set_all(triggers, is_wanted=True)
    sell(shop, 8)
    assert shop.run(STOCK) == [(92,)] and list(read(triggers)) == ["lower_stock"]
    triggers.recover()
    set_all(triggers, is_wanted=True)
    assert [(row[0], row[-1]) for row in shop.definitions()] == [
        ("lower_stock", mysql_guards.OPENING + LOWER_STOCK + mysql_guards.CLOSING)
    ]


@long
@pytest.mark.parametrize("kind", ["mariadb", "mysql"])
def test_mysql_lists_a_trigger_while_it_is_replaced_and_has_a_new_version_after(database, connector_of, kind):
    """A copy would drop a trigger that its model does not list, and get it back only with a new version."""
    (shop,) = shops(database, kind)
    lower_stock(shop)
    connector = connector_of(shop)
    catalogue, triggers, drop = connector.catalogue(), connector.triggers(), Replacer._drop
    before = catalogue.schema_version()

    def drop_and_die(replacer, name):
        drop(replacer, name)
        raise Killed

    with pytest.MonkeyPatch.context() as patch, pytest.raises(Killed):
        patch.setattr(Replacer, "_drop", drop_and_die)
        set_all(triggers, is_wanted=True)
    assert [each.id.name for each in catalogue.schema_objects() if each.id.kind == "trigger"] == ["lower_stock"]
    triggers.recover()
    assert catalogue.schema_version() != before


@long
@pytest.mark.parametrize("kind", ["mariadb", "mysql"])
@pytest.mark.parametrize("listed", ["lower_stock", mysql_guards.SPARE_PREFIX])
def test_mysql_reads_a_trigger_that_is_replaced_between_its_listing_and_its_text(database, triggers_of, kind, listed):
    """Another system's trigger would seem to have lost its twin."""
    (shop,) = shops(database, kind)
    lower_stock(shop)
    reading, replacing, drop, list_triggers = triggers_of(shop), triggers_of(shop), Replacer._drop, Reader.triggers

    def drop_and_die(replacer, name):
        drop(replacer, name)
        raise Killed

    def leave_only_the_spare():
        with pytest.MonkeyPatch.context() as patch, pytest.raises(Killed):
            patch.setattr(Replacer, "_drop", drop_and_die)
            set_all(replacing, is_wanted=True)

    steps = [leave_only_the_spare, replacing.recover]
    if listed != "lower_stock":
        steps.pop(0)()

    def list_and_go_on(reader, database):
        patch.undo()
        (entry,) = list_triggers(reader, database)
        assert entry.name.startswith(listed)
        steps[0]()
        return [entry]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Reader, "triggers", list_and_go_on)
        assert list(read(reading)) == ["lower_stock"]


@long
@pytest.mark.parametrize("kind", ["mariadb", "mysql"])
def test_mysql_says_what_it_may_not_read(database, triggers_of, kind):
    (shop,) = shops(database, kind)
    shop.administer("CREATE PROCEDURE secret() UPDATE product SET stock = 0")
    shop.add_trigger("calls", "AFTER INSERT ON sale", "CALL secret")
    assert "may not read the procedure secret" in read(triggers_of(shop))["calls"].unreadable
    user = shop.url.partition("//")[2].partition("@")[0]
    shop.administer(f"REVOKE TRIGGER ON {shop.url.rpartition('/')[2]}.* FROM {user}")
    shop.administer(triggers_of(shop).lacking_privilege())
    assert triggers_of(shop).lacking_privilege() == ""


@long
def test_mariadb_guards_a_trigger_on_a_table_that_uses_a_sequence(database, triggers_of):
    (shop,) = shops(database, "mariadb")
    shop.run("CREATE SEQUENCE numbers", "ALTER TABLE sale ADD number bigint DEFAULT nextval(numbers)")
    lower_stock(shop)
    set_all(triggers_of(shop), is_wanted=True)
    sell(shop, 8)
    assert shop.run(STOCK) == [(92,)]
