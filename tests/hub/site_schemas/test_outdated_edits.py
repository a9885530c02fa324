"""A branch goes on with the old columns while it is out of reach, and the office runs a migration meanwhile."""

from decimal import Decimal

import pytest

from crdtsync.hub.rules.migrations.column_notes import LISTED, NOTES
from crdtsync.hub.stages.outbound import outdated_edits
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.site_schemas.absences import DIRECT, OWN_NODE, STOPPED_HUB, listed, open_business, store_of
from tests.hub.site_schemas.test_files import rebuilt

KEY = "code varchar(9) PRIMARY KEY"
SHOP = (
    f"CREATE TABLE orders ({KEY}, note varchar(20))",
    f"CREATE TABLE people ({KEY}, name varchar(20) NOT NULL, town varchar(20))",
    f"CREATE TABLE goods ({KEY}, price decimal(8, 2), title varchar(20))",
    "INSERT INTO orders VALUES ('old', 'first')",
    "INSERT INTO people VALUES ('ann', 'Ann Lee', 'Ayr')",
    "INSERT INTO goods VALUES ('tea', 2.50, 'Tea'), ('jam', 3, 'Jam'), ('pie', 4.25, 'Pie'), ('oil', 7.75, 'Oil')",
)
SPLIT_NAME = (
    "ALTER TABLE people ADD given varchar(20)",
    "UPDATE people SET given = substr(name, 1, 3)",
    "ALTER TABLE people DROP COLUMN name",
)
DJANGO = (
    "ALTER TABLE orders ADD channel varchar(9) DEFAULT 'shop' NOT NULL",
    "ALTER TABLE orders ALTER channel DROP DEFAULT",
)
MIGRATIONS = {
    "postgres": (*DJANGO, *SPLIT_NAME, "ALTER TABLE goods ALTER price TYPE int USING price * 100"),
    "mariadb": (*DJANGO, *SPLIT_NAME, "UPDATE goods SET price = price * 100", "ALTER TABLE goods MODIFY price int"),
    "sqlite": (
        *rebuilt("orders", f"{KEY}, note varchar(20), channel varchar(9) NOT NULL", "*, 'shop'"),
        *SPLIT_NAME,
        *rebuilt("goods", f"{KEY}, price int, title varchar(20)", "code, price * 100, title"),
    ),
}
LAYOUTS = (OWN_NODE, DIRECT, STOPPED_HUB)
ITEMS = "id INTEGER PRIMARY KEY, name TEXT, price INT, size TEXT, legacy TEXT DEFAULT 'none'"
ROWS = "INSERT INTO items (name, price, size) VALUES ('tea', 2, '10'), ('jam', 3, '20'), ('pie', 4, '30')"
NEW_ROW = "INSERT INTO items (name, price, size) VALUES ('ale', 5, '40')"


def leave(request, kind, layout, statements, query):
    """Start the sites, and take the branch away once it has the answer to a query."""
    sites, databases = open_business(request, kind, layout, statements)
    sites.have(databases, query, databases[0].run(query))
    sites.come_to_rest()
    sites.go_away()
    return sites, databases


@pytest.fixture
def away(request):
    """It has a table with local ids in two SQLite files."""
    return leave(request, "sqlite", OWN_NODE, [f"CREATE TABLE items ({ITEMS})", ROWS], "SELECT name FROM items")


def come_back(sites):
    clock.sleep(8)
    sites.return_again()


def come_back_with_late_log(sites):
    clock.stall("stream/leeds")
    come_back(sites)
    clock.sleep(15)
    clock.stall()


def values(sites):
    return sorted((item for _, _, each in listed(sites) for item in each.items()), key=str)


@pytest.mark.parametrize(
    ("kind", "layout"),
    [
        ("sqlite", DIRECT),
        *(pytest.param("sqlite", each, marks=pytest.mark.long) for each in (OWN_NODE, STOPPED_HUB)),
        *(pytest.param(each, DIRECT, marks=pytest.mark.long) for each in ("postgres", "mariadb")),
    ],
)
def test_the_edits_of_a_dropped_table_are_listed(request, kind, layout):
    sites, (office, branch) = leave(request, kind, layout, SHOP, "SELECT code FROM goods ORDER BY code")
    branch.run(
        "UPDATE goods SET title = 'Chai' WHERE code = 'tea'",
        "INSERT INTO goods VALUES ('ale', NULL, 'Ale')",
        "DELETE FROM goods WHERE code = 'oil'",
    )
    office.run("UPDATE goods SET title = 'Jelly' WHERE code = 'jam'", "DELETE FROM goods WHERE code = 'pie'")
    settle(*sites.running.values())
    office.run("DROP TABLE goods")
    clock.sleep(15)
    sites.return_again()
    until(lambda: len(listed(sites)) == 2 and branch.rows("SELECT code FROM goods") is None, 60)
    assert listed(sites) == [("goods", "ale", {"price": None, "title": "Ale"}), ("goods", "tea", {"title": "Chai"})]


@pytest.mark.long
def test_a_branch_that_has_run_while_it_was_cut_off_lists_only_the_edits_that_have_not_arrived(sites, files):
    office, branch = both = files[:2]
    office.run(f"CREATE TABLE items ({ITEMS})", ROWS, *SHOP, "CREATE TABLE tags (item INT REFERENCES items, word TEXT)")
    sites.write_file(*both)
    sites.start(*both)
    sites.have(both, "SELECT count(*) FROM items", [(3,)])
    branch.run("UPDATE items SET price = 9 WHERE name = 'jam'", "INSERT INTO items (name) VALUES ('gin')")
    branch.run("INSERT INTO tags SELECT id, 'dry' FROM items WHERE name = 'gin'")
    sites.have(both, "SELECT word FROM tags", [("dry",)])
    sites.leave(branch, is_running=True)
    branch.run("UPDATE items SET size = '15' WHERE name = 'tea'", NEW_ROW, "INSERT INTO tags VALUES (1, 'hot')")
    office.run("UPDATE items SET price = 10 WHERE name = 'jam'", "DELETE FROM items WHERE name = 'pie'")
    settle(*sites.running.values())
    office.run("DROP TABLE tags", "DROP TABLE items")
    clock.sleep(20)
    sites.come_back(branch)
    until(lambda: len(listed(sites)) >= 3, 60)
    clock.sleep(10)
    edit, new_row, new_tag = (payload for _, _, payload in listed(sites))
    assert (new_row["name"], new_tag["word"], edit) == ("ale", "hot", {"size": "15"})
    sites.take_reports()
    sites.come_to_rest()


def prices(sites):
    return {key: Decimal(str(values["price"])) for entity, key, values in listed(sites) if entity == "goods"}


@pytest.mark.long
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("kind", MIGRATIONS)
def test_each_edit_is_carried_over_or_listed(request, kind, layout):
    sites, both = leave(request, kind, layout, SHOP, "SELECT count(*) FROM orders, people, goods")
    office, branch = both
    branch.run(
        "INSERT INTO orders VALUES ('new', 'offline')",
        "INSERT INTO people VALUES ('cy', 'Cy Poe', 'Ely')",
        "UPDATE people SET name = 'Ann Day', town = 'Bath' WHERE code = 'ann'",
        "UPDATE goods SET price = 2.75 WHERE code = 'tea'",
        "INSERT INTO goods VALUES ('ale', 5.50, 'Ale')",
    )
    settle(*sites.running.values())
    office.run(*MIGRATIONS[kind])
    clock.sleep(8)
    branch.run("UPDATE goods SET price = 4, title = 'Gel' WHERE code = 'jam'")
    sites.return_again()

    sites.have(both, "SELECT * FROM orders ORDER BY code", [("new", "offline", "shop"), ("old", "first", "shop")])
    sites.have(both, "SELECT * FROM people ORDER BY code", [("ann", "Bath", "Ann"), ("cy", "Ely", None)])
    goods = [(6, "Ale"), (300, "Gel"), (775, "Oil"), (425, "Pie"), (250, "Tea")]
    sites.have(both, "SELECT price, title FROM goods ORDER BY code", goods)
    until(lambda: len(listed(sites)) >= 5)
    assert prices(sites) == {"ale": Decimal("5.5"), "jam": 4, "tea": Decimal("2.75")}
    assert listed(sites)[3:] == [("people", "ann", {"name": "Ann Day"}), ("people", "cy", {"name": "Cy Poe"})]

    sites.take_reports()
    branch.run("UPDATE goods SET price = 275 WHERE code = 'tea'", "UPDATE people SET town = 'York'")
    sites.have(both, "SELECT price, town FROM goods, people WHERE title = 'Tea'", [(275, "York")] * 2)
    sites.come_to_rest()


def test_a_new_row_gets_the_value_of_all_earlier_ones_and_a_dropped_value_is_listed(request):
    statements = [f"CREATE TABLE items ({ITEMS})", ROWS]
    sites, both = leave(request, "sqlite", STOPPED_HUB, statements, "SELECT name FROM items")
    both[1].run(NEW_ROW)
    columns = "id INTEGER PRIMARY KEY, name TEXT, price INT, stars INT NOT NULL"
    both[0].run(*rebuilt("items", columns, "id, name, price, 3"))
    sites.return_again()
    sites.have(both, "SELECT price, stars FROM items WHERE name = 'ale'", [(5, 3)])
    assert values(sites) == [("size", "40")]  # nobody has entered the default of `legacy`


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "declared", "default", "entered"),
    [
        ("sqlite", "blob", "X'fffe'", "X'ff'"),
        ("sqlite", "text", r"'a\b'", "'ab'"),
        ("sqlite", "real", "1e22", "1e21"),
        ("sqlite", "", "7", "8"),
        ("postgres", "bytea", r"'\xfffe'", r"'\xff'"),
        ("mariadb", "varchar(9)", "'5%'", "'6%'"),
    ],
)
def test_a_dropped_default_that_other_kinds_of_database_lack_is_not_listed(request, kind, declared, default, entered):
    table = f"CREATE TABLE goods ({KEY}, title varchar(20), legacy {declared} DEFAULT {default})"
    statements = [table, "INSERT INTO goods (code) VALUES ('tea')"]
    sites, both = leave(request, kind, STOPPED_HUB, statements, "SELECT code FROM goods")
    both[1].run("INSERT INTO goods (code) VALUES ('ale')", f"INSERT INTO goods VALUES ('gin', 'Gin', {entered})")
    both[0].run("ALTER TABLE goods DROP COLUMN legacy")
    sites.return_again()
    sites.have(both, "SELECT code FROM goods ORDER BY code", [("ale",), ("gin",), ("tea",)])
    until(lambda: listed(sites))
    assert [key for _, key, _ in listed(sites)] == ["gin"]


@pytest.mark.long
@pytest.mark.parametrize("default", ["'none'", "NULL"])
def test_a_row_that_is_inserted_again_without_a_dropped_column_is_not_listed(request, default):
    table = f"CREATE TABLE goods ({KEY}, title text, legacy text DEFAULT {default})"
    rows = "INSERT INTO goods (code, legacy) VALUES ('ale', 'a'), ('gin', 'g'), ('jam', 'j'), ('tea', 't')"
    sites, both = leave(request, "sqlite", STOPPED_HUB, [table, rows], "SELECT code FROM goods")
    both[1].run(
        "DELETE FROM goods WHERE code = 'ale'",
        "REPLACE INTO goods (code, title) VALUES ('ale', 'Ale'), ('gin', 'Gin')",
        "REPLACE INTO goods VALUES ('jam', 'Jam', 'entered')",
        f"UPDATE goods SET title = 'Tea', legacy = {default} WHERE code = 'tea'",
    )
    both[0].run("ALTER TABLE goods DROP COLUMN legacy")
    sites.return_again()
    sites.have(both, "SELECT title FROM goods ORDER BY code", [("Ale",), ("Gin",), ("Jam",), ("Tea",)])
    until(lambda: len(listed(sites)) >= 2)
    assert [key for _, key, _ in listed(sites)] == ["jam", "tea"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("backfill", "wanted"),
    [("'shop'", "shop"), ("name", None), ("CASE name WHEN 'tea' THEN NULL ELSE 'shop' END", None)],
    ids=["one value", "several", "a null"],
)
def test_a_later_update_counts_if_it_gives_all_rows_one_value(away, backfill, wanted):
    sites, (office, branch) = away
    branch.run(NEW_ROW)
    office.run("ALTER TABLE items ADD channel TEXT")
    clock.sleep(8)
    office.run(f"UPDATE items SET channel = {backfill}")
    come_back(sites)
    sites.have([office, branch], "SELECT channel FROM items WHERE name = 'ale'", [(wanted,)])
    sites.come_to_rest()


@pytest.mark.long
def test_only_the_rows_from_before_the_column_get_the_value_that_it_had_at_first(away):
    sites, (office, branch) = away
    branch.run(NEW_ROW)
    office.run(*rebuilt("items", f"{ITEMS}, channel TEXT", "*, 'shop'"))
    for channel in ("web", "phone"):
        clock.sleep(8)
        office.run(f"UPDATE items SET channel = '{channel}'")
    come_back(sites)
    sites.have([office, branch], "SELECT channel FROM items WHERE name = 'ale'", [("shop",)])
    sites.come_to_rest()
    branch.run("INSERT INTO items (name) VALUES ('gin')")
    sites.have([office, branch], "SELECT channel FROM items WHERE name = 'gin'", [(None,)])


@pytest.mark.long
def test_values_that_are_computed_without_another_type_are_noticed(away):
    sites, (office, branch) = away
    office.run(*rebuilt("items", ITEMS, "id, name, price * 100, size, legacy"))
    clock.sleep(8)
    branch.run(NEW_ROW, "UPDATE items SET price = 7, size = '11' WHERE name = 'tea'")
    come_back(sites)
    wanted = [(5, "40"), (300, "20"), (400, "30"), (200, "11")]
    sites.have([office, branch], "SELECT price, size FROM items ORDER BY name", wanted)
    assert values(sites) == [("price", 5), ("price", 7)]


@pytest.mark.long
@pytest.mark.parametrize(
    ("change", "oil", "tea", "reported"),
    [
        ("int USING CASE code WHEN 'oil' THEN price * 100 ELSE price END", 775, 2, {"tea": 9}),
        ("decimal(8, 2) USING CASE code WHEN 'oil' THEN price * 100 ELSE price END", 775, 2, {"tea": 9}),
        ("int", 8, 9, {}),
    ],
    ids=["another type", "the same type", "only rounded"],
)
def test_a_formula_that_changes_few_values_is_noticed(request, change, oil, tea, reported):
    statements = [SHOP[2], "INSERT INTO goods VALUES ('tea', 2, 'Tea'), ('jam', 3, 'Jam'), ('oil', 7.75, 'Oil')"]
    sites, (office, branch) = leave(request, "postgres", DIRECT, statements, "SELECT count(*) FROM goods")
    office.run(f"ALTER TABLE goods ALTER price TYPE {change}")
    clock.sleep(8)
    branch.run("UPDATE goods SET price = 9, title = 'Chai' WHERE code = 'tea'")
    sites.return_again()
    wanted = [(3, "Jam"), (oil, "Oil"), (tea, "Chai")]
    sites.have([office, branch], "SELECT price, title FROM goods ORDER BY code", wanted)
    assert prices(sites) == reported


def test_a_copy_has_followed_computed_values_once_it_has_them_although_its_next_look_is_late(request):
    sites, both = leave(request, "sqlite", DIRECT, [f"CREATE TABLE items ({ITEMS})", ROWS], "SELECT name FROM items")
    office, branch = both
    clock.stall("tables/leeds")
    office.run(*rebuilt("items", ITEMS, "id, name, price * 100, size, legacy"))
    clock.sleep(8)
    branch.run(NEW_ROW)
    sites.return_again()
    sites.have(both, "SELECT price FROM items ORDER BY name", [(5,), (300,), (400,), (200,)])
    clock.sleep(1)
    branch.run("INSERT INTO items (name, price) VALUES ('gin', 900)")
    sites.have(both, "SELECT price FROM items WHERE name = 'gin'", [(900,)])
    assert values(sites) == [("price", 5)]


@pytest.mark.long
def test_one_value_for_all_rows_just_after_a_rebuild_is_an_ordinary_edit(away):
    sites, (office, branch) = away
    office.run(*rebuilt("items", ITEMS, "*"), "UPDATE items SET price = 1")
    clock.sleep(8)
    branch.run(NEW_ROW, "UPDATE items SET price = 7 WHERE name = 'tea'")
    come_back(sites)
    sites.have([office, branch], "SELECT price FROM items ORDER BY name", [(5,), (1,), (1,), (7,)])
    assert values(sites) == []
    sites.come_to_rest()


@pytest.mark.long
def test_a_plain_conversion_lists_only_the_values_that_do_not_fit(away):
    sites, (office, branch) = away
    branch.run(NEW_ROW, "INSERT INTO items (name, size) VALUES ('gin', 'large')")
    branch.run("UPDATE items SET size = '11' WHERE name = 'tea'", "UPDATE items SET size = 'tiny' WHERE name = 'jam'")
    office.run(*rebuilt("items", ITEMS.replace("size TEXT", "size INT"), "*"))
    come_back(sites)
    wanted = [("ale", 40), ("gin", None), ("jam", 20), ("pie", 30), ("tea", 11)]
    sites.have([office, branch], "SELECT name, size FROM items ORDER BY name", wanted)
    assert values(sites) == [("size", "large"), ("size", "tiny")]
    sites.take_reports()
    sites.come_to_rest()


@pytest.mark.long
def test_a_column_that_has_to_be_replaced_gets_all_values_although_its_log_is_late(request):
    sites, both = leave(request, "sqlite", OWN_NODE, SHOP, "SELECT count(*) FROM goods")
    both[1].run("INSERT INTO goods VALUES ('ale', 5.50, 'Ale'), ('gin', 9, 'Gin')", "UPDATE goods SET title = code")
    both[0].run(*MIGRATIONS["sqlite"][-7:])
    come_back_with_late_log(sites)
    sites.have(both, "SELECT price FROM goods ORDER BY title", [(6,), (9,), (300,), (775,), (425,), (250,)])
    assert prices(sites) == {"ale": Decimal("5.5"), "gin": 9}
    sites.take_reports()
    sites.come_to_rest()


@pytest.mark.long
def test_an_edit_is_listed_although_its_log_is_read_after_the_drop_and_the_notes_end(away, monkeypatch):
    monkeypatch.setattr(outdated_edits, "LINGER_SECONDS", 5)
    sites, (office, branch) = away
    branch.run("UPDATE items SET size = '11' WHERE name = 'tea'")
    office.run("ALTER TABLE items DROP size")
    come_back_with_late_log(sites)
    until(lambda: values(sites) == [("size", "11")])
    for price in (8, 9):
        clock.sleep(10)
        office.run(f"UPDATE items SET price = {price}")
    sites.have([branch], "SELECT DISTINCT price FROM items", [(9,)])
    assert [key for prefix in (NOTES, LISTED) for key in store_of(sites).bucket.keys(prefix)] == []
    assert values(sites) == [("size", "11")]


@pytest.mark.long
@pytest.mark.parametrize("layout", [OWN_NODE, STOPPED_HUB])
@pytest.mark.parametrize("renamer", [0, 1], ids=["office", "branch"])
def test_an_edit_is_listed_once_although_its_row_changes_its_key(request, layout, renamer):
    sites, both = leave(request, "sqlite", layout, SHOP, "SELECT code FROM people")
    office, branch = both
    branch.run("UPDATE people SET town = 'Bath'")
    office.run("ALTER TABLE people DROP COLUMN town")
    come_back(sites)
    until(lambda: listed(sites) == [("people", "ann", {"town": "Bath"})], 60)
    sites.have(both, "SELECT * FROM people", [("ann", "Ann Lee")])

    def rename(code):
        both[renamer].run(f"UPDATE people SET code = '{code}', name = '{code}'")
        sites.have(both, "SELECT * FROM people", [(code, code)])
        clock.sleep(5)

    rename("anna")
    assert listed(sites) == [("people", "anna", {"town": "Bath"})]
    sites.take_reports()
    rename("anne")
    assert listed(sites) == []
