"""A lake follows the migrations of its model."""

from datetime import date, datetime
from decimal import Decimal

import polars
import pytest

from crdtsync.hub import Column, Unavailable
from crdtsync.hub.connectors.delta import bucket, storage, table
from crdtsync.hub.kit.catalogue import SchemaRefused, TableDefinition
from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.rules.migrations.tracker import Tracker
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import rows, until
from tests.hub.warehouse.lakes import Direct, deletion, put
from tests.hub.warehouse.test_hub import has
from tests.hub.whole_databases.copying import is_in_step
from tests.hub.whole_databases.databases import FOLLOW_DROPS
from tests.hub.whole_databases.test_migrations import rebuild

long = pytest.mark.long
COLUMNS = (Column("id", "integer"), Column("name", "text"), Column("price", "decimal", size=4, scale=2))


def copy_in(folder, system='path = "lake"'):
    """The connector of a flow with `table_like`, whose table has two rows."""
    direct = Direct(folder, system=system)
    direct.flow.table_like = "shop"
    direct.connector.catalogue().create_tables([TableDefinition("item", COLUMNS)])
    direct.write(put(1, name="one", price=Decimal("1.25")), put(2, name="two"))
    return direct, direct.connector.catalogue().alterations()


def fail_once(monkeypatch, owner, name, *, afterwards=False):
    """In place of a kill before or after a call."""
    original = getattr(owner, name)

    def failing(*arguments, **options):
        monkeypatch.setattr(owner, name, original)
        if afterwards:
            original(*arguments, **options)
        raise Unavailable("killed")

    monkeypatch.setattr(owner, name, failing)


@long
@pytest.mark.parametrize("mode", ["current", "history"])
def test_renames_and_a_wider_type_keep_all_rows_and_versions(hub, written, shop, lake, mode):
    running = hub(written(shop, lake, mode))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    shop.run("UPDATE customer SET name = 'Hopper' WHERE id = 2")
    past = [(2, "Grace", None)] * (mode == "history")
    has(lake, "customer", "id name credit", [(1, "Ada", Decimal("10.50")), *past, (2, "Hopper", None)])
    before = lake.table("customer").metadata().id, lake.table("customer").protocol()

    renames = ("name TO title", "id TO number", "TO client")
    shop.run(*(f"ALTER TABLE customer RENAME {each}" for each in renames), "INSERT INTO client VALUES (3, 'Eve', 1)")
    expected = [(1, "Ada", Decimal("10.5")), *past, (2, "Hopper", None), (3, "Eve", 1)]
    has(lake, "client", "number title credit", expected)
    rebuild(shop, "client", "number INTEGER PRIMARY KEY, title TEXT, credit DECIMAL(12, 3)", "*")
    shop.run("INSERT INTO client VALUES (4, 'Rich', 123456789.125)")
    has(lake, "client", "number title credit", [*expected, (4, "Rich", Decimal("123456789.125"))])

    assert [path.name for path in lake.root.iterdir()] == ["client"]
    assert [name for name in lake.frame("client").columns if name[0] != "_"] == ["number", "title", "credit"]
    assert lake.frame("client").schema["credit"] == polars.Decimal(12, 3)
    assert (lake.table("client").metadata().id, lake.table("client").protocol()) == before
    assert is_in_step(running) and not rows(running, state.DEAD_LETTERS)
    assert {row["drift"] for row in verify(running.pipeline.state, wait=60)} == {0}


@long
@pytest.mark.parametrize("change", ["name TO title", "TO client"])
def test_a_hub_that_ends_just_after_a_rename_goes_on_with_the_same_table(hub, written, shop, lake, monkeypatch, change):
    running = hub(text := written(shop, lake, "history"))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    name, column = ("client", "name") if "client" in change else ("customer", "title")
    with monkeypatch.context() as patch:
        patch.setattr(Tracker, "note_names", lambda *_: None)
        shop.run(f"ALTER TABLE customer RENAME {change}")
        has(lake, name, column, [("Ada",), ("Grace",)])
        running.stop()
    shop.run(f"UPDATE {name} SET {column} = 'Lovelace' WHERE id = 1", f"DELETE FROM {name} WHERE id = 2")
    running = hub(text)
    has(lake, name, f"{column} _current", [("Ada", False), ("Grace", False), ("Lovelace", True)])
    clock.sleep(15)
    assert [path.name for path in lake.root.iterdir()] == [name] and len(lake.frame(name).columns) == 9
    assert is_in_step(running)


@long
def test_columns_that_exchange_their_names_keep_their_values(hub, written, shop, lake):
    running = hub(written(shop, lake))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    renames = ("name TO spare", "credit TO name", "spare TO credit")
    shop.run(*(f"ALTER TABLE customer RENAME {each}" for each in renames), "INSERT INTO customer VALUES (3, 'Eve', 1)")
    has(lake, "customer", "credit name", [("Ada", Decimal("10.5")), ("Eve", 1), ("Grace", None)])
    assert is_in_step(running)


@long
def test_a_table_that_has_followed_by_itself_is_renamed_too(hub, written, shop, lake):
    running = hub(written(shop, lake))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    shop.run("CREATE TABLE coupon (code TEXT PRIMARY KEY)", "INSERT INTO coupon VALUES ('ten')")
    has(lake, "coupon", "code", [("ten",)])
    shop.run("ALTER TABLE coupon RENAME TO voucher")
    has(lake, "voucher", "code", [("ten",)])
    shop.run("INSERT INTO voucher VALUES ('two')")
    has(lake, "voucher", "code", [("ten",), ("two",)])
    assert is_in_step(running)


@long
def test_a_file_of_a_release_keeps_its_names(hub, written, shop, lake):
    running = hub(written(shop, lake).replace("follow_renames = true\n", ""))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    shop.run("ALTER TABLE customer RENAME name TO title", "ALTER TABLE customer RENAME TO client")
    shop.run("UPDATE client SET title = 'Hopper' WHERE id = 2")
    has(lake, "customer", "name", [("Ada",), ("Hopper",)])
    assert is_in_step(running)


def answer(running, side):
    store = running.pipeline.state
    until(lambda: views.questions(store), 90)
    (question,) = views.questions(store)
    actions.resolve(store, question["id"], by="test", reason="known", side=side, wait=5)
    return question["reason"]


def saved_in(lake):
    return [path.name for path in lake.root.iterdir() if "_saved_" in path.name]


@long
def test_a_dropped_column_and_table_are_kept_until_an_answer_and_within_reach_of_forget(hub, written, shop, lake):
    shop.run("CREATE TABLE other (id INTEGER PRIMARY KEY)")
    running = hub(written(shop, lake).replace(FOLLOW_DROPS, ""))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    shop.run("ALTER TABLE customer DROP name")
    assert "Rows with a value in it: 2" in answer(running, "hub")
    shop.run("ALTER TABLE customer ADD name INTEGER", "UPDATE customer SET name = 7 WHERE id = 2")
    has(lake, "customer", "id name", [(1, None), (2, 7)])
    (saved,) = saved_in(lake)
    assert lake.rows(saved, "id", "name") == [(1, "Ada"), (2, "Grace")]

    shop.run("DROP TABLE customer")
    until(lambda: views.questions(running.pipeline.state), 90)
    actions.forget(running.pipeline.state, "customer", "1")
    assert lake.rows("customer", "id") == lake.rows(saved, "id") == [(2,)] and lake.mentions(saved, "Ada") == []
    answer(running, "shop")
    until(lambda: not (lake.root / "customer").exists())
    assert is_in_step(running)


@long
def test_with_the_file_of_init_they_are_saved_without_a_question(hub, written, shop, lake):
    shop.run("CREATE TABLE other (id INTEGER PRIMARY KEY)")
    running = hub(written(shop, lake))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    shop.run("ALTER TABLE customer DROP name")
    until(lambda: "name" not in lake.frame("customer").columns, 60)
    shop.run("DROP TABLE customer")
    until(lambda: not (lake.root / "customer").exists(), 90)
    names, whole = sorted(saved_in(lake))
    assert lake.rows(names, "name") == [("Ada",), ("Grace",)] and lake.rows(whole, "id") == [(1,), (2,)]
    assert is_in_step(running) and not rows(running, state.CLOSED_CONFLICTS)


@long
def test_another_type_and_key_follow_if_nothing_is_lost(hub, written, shop, lake):
    shop.run("UPDATE customer SET name = id")
    running = hub(written(shop, lake))
    has(lake, "customer", "name", [("1",), ("2",)])
    rebuild(shop, "customer", "id INTEGER PRIMARY KEY, name INTEGER, credit DECIMAL(4, 1)", "*")
    has(lake, "customer", "name credit", [(1, Decimal("10.5")), (2, None)])
    rebuild(shop, "customer", "id INTEGER, name INTEGER, credit DECIMAL(4, 1), PRIMARY KEY (id, name)", "*")
    shop.run("INSERT INTO customer VALUES (1, 3, NULL)")
    has(lake, "customer", "id name", [(1, 1), (1, 3), (2, 2)])
    assert is_in_step(running) and not saved_in(lake) and not rows(running, state.CLOSED_CONFLICTS)


@long
def test_a_table_without_a_key_is_copied_again(hub, written, shop, lake):
    shop.run("CREATE TABLE visit (n TEXT, note TEXT)", "INSERT INTO visit VALUES ('1', 'a'), ('1', 'a'), ('2', 'b')")
    running = hub(written(shop, lake))
    has(lake, "visit", "n", [("1",), ("1",), ("2",)])
    rebuild(shop, "visit", "n INTEGER", "100 * n")
    has(lake, "visit", "n", [(100,), (100,), (200,)])
    assert "visit_2" in running.config.entities and not rows(running, state.CLOSED_CONFLICTS)
    assert lake.rows(saved_in(lake)[0], "note") == [("a",), ("a",), ("b",)]


@long
def test_a_type_that_past_versions_do_not_fit_is_a_question(hub, written, shop, lake):
    running = hub(written(shop, lake, "history").replace(FOLLOW_DROPS, ""))
    has(lake, "customer", "name", [("Ada",), ("Grace",)])
    shop.run("UPDATE customer SET credit = 11 WHERE id = 1")
    has(lake, "customer", "id", [(1,), (1,), (2,)])
    rebuild(shop, "customer", "id INTEGER PRIMARY KEY, name TEXT, credit INTEGER", "*")
    assert "past versions" in answer(running, "hub")
    until(lambda: lake.frame("customer").schema.get("credit") == polars.Int64, 60)
    until(lambda: (1, 11, True) in lake.frame("customer").select("id", "credit", "_current").rows(), 60)
    assert Decimal("10.5") in lake.frame(saved_in(lake)[0])["credit"].to_list() and is_in_step(running)


def test_a_write_that_was_planned_before_a_rename_reaches_the_renamed_column(tmp_path):
    direct, altering = copy_in(tmp_path)
    for old, new in (("name", "label"), ("label", "title"), ("id", "number")):
        altering.rename_column("item", old, new)
    assert direct.write(put(2, name="second")) == ["ok"]
    assert direct.lake.frame("item").columns == ["number", "title", "price", "_key", "_version"]
    assert direct.lake.rows("item", "number", "title") == [(1, "one"), (2, "second")]
    altering.rename_table("item", "article")
    with pytest.raises(Unavailable, match="is missing"):
        direct.write(deletion(1))


@long
@pytest.mark.parametrize(
    ("old", "value", "new", "expected"),
    [
        (Column("x", "integer"), 7, Column("x", "decimal", size=6, scale=2), Decimal("7.00")),
        (Column("x", "integer"), 7, Column("x", "text"), "7"),
        (Column("x", "text"), "7", Column("x", "integer"), 7),
        (Column("x", "text"), "007", Column("x", "integer"), "007"),
        (Column("x", "text"), '{"a": 1}', Column("x", "json"), '{"a":1}'),
        (Column("x", "date"), date(2026, 1, 2), Column("x", "datetime"), datetime(2026, 1, 2)),
        (Column("x", "datetime"), datetime(2026, 1, 2), Column("x", "date"), date(2026, 1, 2)),
    ],
)
def test_a_column_gets_another_type_unless_a_value_needs_the_old_one(tmp_path, old, value, new, expected):
    direct, altering = copy_in(tmp_path)
    direct.connector.catalogue().add_column("item", old)
    direct.write(put(1, x=value))
    altering.convert_column("item", new)
    assert direct.write(put(3, x=None)) == ["ok"]
    assert direct.lake.rows("item", "id", "x") == [(1, expected), (2, None), (3, None)]
    has_feature = "timestampNtz" in (direct.lake.table("item").protocol().reader_features or ())
    assert has_feature == ("datetime" in (old.kind, new.kind))


@long
def test_a_saved_column_and_a_drop_can_be_repeated_after_a_kill(tmp_path, monkeypatch):
    direct, altering = copy_in(tmp_path)
    assert (altering.count_rows("item"), altering.count_rows("item", "price")) == (2, 1)
    fail_once(monkeypatch, table.Table, "overwrite")
    with pytest.raises(Unavailable):
        altering.save_columns("item", ["id", "price"], "saved")
    altering.save_columns("item", ["id", "price"], "saved")
    digest = altering.digest_rows("item")
    altering.drop_column("item", "price")
    direct.write(put(1, name="first", price=Decimal(2)))
    assert direct.lake.frame("item").columns == ["id", "name", "_key", "_version"]
    assert direct.lake.rows("saved", "id", "price") == [(1, Decimal("1.25")), (2, None)]

    altering.drop_table("item", "all", digest)
    assert direct.lake.rows("all", "name") == [("first",), ("two",)]
    fail_once(monkeypatch, storage.Folder, "remove")
    with pytest.raises(Unavailable):
        altering.drop_table("all")
    altering.drop_table("all")
    assert [path.name for path in direct.lake.root.iterdir()] == ["saved"]


@long
def test_a_change_that_is_refused_or_cut_off_leaves_the_table_as_it_was(tmp_path, monkeypatch):
    direct, altering = copy_in(tmp_path)
    before = direct.lake.files("item")
    with pytest.raises(SchemaRefused, match="not all values"):
        altering.convert_column("item", Column("price", "integer"))
    with pytest.raises(SchemaRefused, match="is taken"):
        altering.rename_column("item", "name", "PRICE")
    (tmp_path / "lake/article").mkdir()
    (tmp_path / "lake/article/notes.txt").touch()
    with pytest.raises(SchemaRefused, match="other files"):
        altering.rename_table("item", "article")
    assert direct.lake.files("item") == before
    fail_once(monkeypatch, table.Table, "overwrite")
    with pytest.raises(Unavailable):
        altering.rename_column("item", "name", "title")
    assert direct.lake.rows("item", "id", "name") == [(1, "one"), (2, "two")]
    direct.write(deletion(2, erase=True))
    assert direct.lake.mentions("item", "two") == []


@long
@pytest.mark.parametrize("step", ["transfer", "remove"])
def test_a_move_on_s3_that_is_cut_off_loses_no_row_and_hides_none_from_an_erasure(
    tmp_path, lake_on_s3, monkeypatch, step
):
    lake, options = lake_on_s3, lake_on_s3.options
    keys = {"path": lake.root, "endpoint_url": options["aws_endpoint_url"]}
    keys |= {"access_key_id": options["aws_access_key_id"], "secret_access_key": options["aws_secret_access_key"]}
    direct, altering = copy_in(tmp_path, "\n".join(f'{key} = "{value}"' for key, value in keys.items()))
    fail_once(monkeypatch, bucket.Bucket, step, afterwards=step == "transfer")
    with pytest.raises(Unavailable):
        altering.rename_table("item", "article")
    has_moved = direct.connector.catalogue().table("item") is None
    assert has_moved == (step == "remove") and lake.files("item") and lake.files("article")
    if has_moved:
        direct.flow.resource = "article"
        direct.connector._sinks.clear()
    direct.write(deletion(2, erase=True))
    assert lake.mentions("item", "two") == lake.mentions("article", "two") == []
    if not has_moved:
        altering.rename_table("item", "article")
    assert lake.rows("article", "id", "name") == [(1, "one")] and not lake.files("item")
