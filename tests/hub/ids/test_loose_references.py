"""References without a foreign key where ids are local, and the ids of a first copy.  `hub init` writes the files."""

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.rules.ids.undeclared import undeclared_references
from tests.hub.helpers import until
from tests.hub.kinds.conftest import connect, database
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite, has, init, status_of

__all__ = ["connect", "database"]

ID = {
    Postgres: "id serial PRIMARY KEY",
    MariaDB: "id int AUTO_INCREMENT PRIMARY KEY",
    SQLite: "id INTEGER PRIMARY KEY AUTOINCREMENT",
}
PAIRS = [
    ("sqlite", "sqlite"),
    pytest.param("mariadb", "mariadb", marks=pytest.mark.long),
    pytest.param("postgres", "mariadb", marks=pytest.mark.long),
    pytest.param("sqlite", "postgres", marks=pytest.mark.long),
]
NOTES = """
    SELECT body, coalesce(o.name, c.name) FROM notes
    LEFT JOIN orders o ON subject_type = 'Order' AND o.id = subject_id
    LEFT JOIN companies c ON subject_type = 'Company' AND c.id = subject_id ORDER BY body"""


def create(db, **tables):
    db.run(*(f"CREATE TABLE {name} ({columns.replace('ID', ID[type(db)])})" for name, columns in tables.items()))


def add(db, table, name):
    db.run(f"INSERT INTO {table} (name) VALUES ('{name}')")
    return db.run(f"SELECT id FROM {table} WHERE name = '{name}'")[0][0]


def note(db, kind, id, body):
    db.run(f"INSERT INTO notes (subject_type, subject_id, body) VALUES ('{kind}', {id}, '{body}')")


def shop(db):
    named = "ID, name varchar(20)"
    create(db, orders=named, companies=named, notes="ID, subject_type varchar(40), subject_id int NOT NULL, body text")
    note(db, "Order", add(db, "orders", "Eve"), "Eve")


def is_healthy(running):
    return status_of(running)["healthy"] and not status_of(running)["warnings"]


@pytest.mark.long
@pytest.mark.parametrize(("source", "target"), PAIRS)
def test_a_note_stays_with_the_row_that_its_type_names(database, connect, hub, tmp_path, source, target):
    office, branch = database(source), database(target)
    shop(office)
    running = connect(office, branch, options=["--two-way"])
    declared = 'foreign_keys.subject_id = { type_column = "subject_type", entities = { Order = "orders" } }'
    assert declared in (tmp_path / "hub.toml").read_text()
    has(branch, NOTES, [("Eve", "Eve")])
    running.stop()
    for db, name in ((office, "Ida"), (branch, "Tom")):
        note(db, "Order", add(db, "orders", name), name)
        note(db, "Company", add(db, "companies", f"{name} Ltd"), f"{name} Ltd")
    running = hub(running.config)
    expected = [(name, name) for name in ("Eve", "Ida", "Ida Ltd", "Tom", "Tom Ltd")]
    for db in (office, branch):
        has(db, NOTES, expected)
    office.run("UPDATE notes SET subject_type = 'Company' WHERE body = 'Eve'")  # the id 1 stays
    has(branch, NOTES, [("Eve", "Ida Ltd"), *expected[1:]])
    until(lambda: is_healthy(running))
    running.stop()


@pytest.mark.long
@pytest.mark.parametrize(("source", "target"), PAIRS)
def test_a_first_copy_changes_no_id(database, connect, source, target):
    office, branch = database(source), database(target)
    create(office, users="ID, name varchar(20)", posts="ID, user_id int, FOREIGN KEY (user_id) REFERENCES users (id)")
    exact = ["SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'"] if source == "mariadb" else []
    users = [(-7, "import"), (-1, "system"), (0, "guest"), (1, "Ida"), (90, "Tom")]
    posts = [(-2, -1), (0, 0)]
    office.run(*exact, f"INSERT INTO users VALUES {str(users)[1:-1]}", f"INSERT INTO posts VALUES {str(posts)[1:-1]}")
    connect(office, branch, options=["--two-way"])
    has(branch, "SELECT id, name FROM users ORDER BY id", users)
    has(branch, "SELECT id, user_id FROM posts ORDER BY id", posts)
    assert add(branch, "users", "Ann") > 90


@pytest.mark.long
@pytest.mark.parametrize("target", ["sqlite", "mariadb"])
def test_a_row_from_a_database_without_sequences_gets_its_number_from_the_source(database, connect, target):
    office, branch = database("postgres"), database(target)
    create(office, invoices="ID, number serial UNIQUE, name text")
    add(office, "invoices", "Ida")
    running = connect(office, branch, options=["--two-way"])
    has(branch, "SELECT name, number FROM invoices", [("Ida", 1)])
    add(branch, "invoices", "Tom")
    for db in (office, branch):
        has(db, "SELECT name, number FROM invoices ORDER BY 1", [("Ida", 1), ("Tom", 2)])
    until(lambda: is_healthy(running))


@pytest.mark.long
@pytest.mark.parametrize("target", ["sqlite", "postgres"])
def test_the_type_may_refer_to_a_table_of_types_with_local_ids(database, connect, hub, target):
    office, branch = database("sqlite"), database(target)
    create(
        office,
        django_content_type="ID, app_label text, model text",
        shop_order="ID, name text",
        shop_basket="ID, name text",
        django_admin_log="ID, object_id text, content_type_id int REFERENCES django_content_type, name text",
    )
    running = connect(office, branch, options=["--two-way"])
    has(branch, "SELECT count(*) FROM django_admin_log", [(0,)])
    running.stop()
    for db, model in ((office, "order"), (branch, "basket")):
        db.run(f"INSERT INTO django_content_type (app_label, model) VALUES ('shop', '{model}')")
        ids = {each: add(db, f"shop_{each}", f"{each} beside {model}") for each in ("order", "basket")}
        db.run(
            "INSERT INTO django_admin_log (object_id, content_type_id, name) "
            f"SELECT '{ids[model]}', id, '{model}' FROM django_content_type"
        )
    running = hub(running.config)
    query = """
        SELECT l.name, coalesce(o.name, b.name) FROM django_admin_log l
        JOIN django_content_type t ON t.id = content_type_id
        LEFT JOIN shop_order o ON model = 'order' AND CAST(o.id AS text) = object_id
        LEFT JOIN shop_basket b ON model = 'basket' AND CAST(b.id AS text) = object_id ORDER BY 1"""
    for db in (office, branch):
        has(db, query, [("basket", "basket beside basket"), ("order", "order beside order")])
    until(lambda: is_healthy(running))
    running.stop()


@pytest.mark.long
@pytest.mark.parametrize("key", [", PRIMARY KEY (tag, taggable_type, taggable_id)", ""])
def test_a_key_may_depend_on_a_type(database, connect, hub, key):
    office, branch = database("sqlite"), database("sqlite")
    columns = "tag text NOT NULL, taggable_type text NOT NULL, taggable_id int NOT NULL"
    create(office, posts="ID, name text", taggables=columns + key)

    def tag(db, name):
        db.run(f"INSERT INTO taggables VALUES ('new', 'App\\Models\\Post', {add(db, 'posts', name)})")

    tag(office, "Eve")
    running = connect(office, branch, options=["--two-way"])
    tagged = "SELECT tag, name FROM taggables LEFT JOIN posts ON id = taggable_id ORDER BY 2"
    has(branch, tagged, [("new", "Eve")])
    running.stop()
    tag(office, "Ida"), tag(branch, "Tom")
    hub(running.config)
    for db in (office, branch):
        has(db, tagged, [("new", "Eve"), ("new", "Ida"), ("new", "Tom")])
    branch.run("DELETE FROM taggables WHERE taggable_id = 2")
    office.run("UPDATE taggables SET tag = 'old' WHERE taggable_id = 2")
    for db in (office, branch):
        has(db, tagged, [("new", "Eve"), ("old", "Ida")])


@pytest.mark.long
def test_notes_that_both_databases_have_under_other_ids_are_not_doubled(database, connect):
    office, branch = database("sqlite"), database("sqlite")
    for db, names in ((office, ["Ida", "Tom"]), (branch, ["Tom", "Ida"])):
        shop(db)
        for name in names:
            note(db, "Order", add(db, "orders", name), name)
    note(branch, "Order", add(branch, "orders", "Ann"), "Ann")
    running = connect(office, branch, options=["--two-way"])
    for db in (office, branch):
        has(db, NOTES, [(name, name) for name in ("Ann", "Eve", "Ida", "Tom")])
    until(lambda: is_healthy(running))


@pytest.mark.long
def test_existing_notes_are_paired_after_a_table_that_only_their_type_names(database, hub, tmp_path, caplog):
    office, branch = database("sqlite"), database("sqlite")
    for db, names in ((office, ["Ida", "Tom"]), (branch, ["Tom", "Ida"])):
        shop(db)
        for name in names:
            note(db, "Order", add(db, "orders", name), name)
    assert init(tmp_path, office, branch, options=["--two-way"]).code == 0
    text = (tmp_path / "hub.toml").read_text()
    running = hub(text.replace(', entities = { Order = "orders" }', ""))
    assert not running.config.entities["notes"].loose_keys["subject_id"].entities
    note(branch, "Order", add(branch, "orders", "Ann"), "Ann")
    for db in (office, branch):
        has(db, NOTES, [(name, name) for name in ("Ann", "Eve", "Ida", "Tom")])
    assert "KeyError" not in caplog.text


@pytest.mark.long
def test_a_reference_may_outlast_its_row_and_never_names_another(database, connect, hub):
    office, branch = database("sqlite"), database("sqlite")
    shop(office)
    note(office, "Order", add(office, "orders", "gone"), "gone early")
    add(office, "orders", "Max")
    office.run("DELETE FROM orders WHERE name = 'gone'")
    running = connect(office, branch, options=["--two-way"])
    has(branch, "SELECT subject_id FROM notes ORDER BY id", [(1,), (2,)])
    running.stop()
    note(office, "Order", add(office, "orders", "gone"), "gone late")
    office.run("DELETE FROM orders WHERE name = 'gone'")
    assert add(branch, "orders", "Tom") == 4
    running = hub(running.config)
    for db in (office, branch):
        has(db, NOTES, [("Eve", "Eve"), ("gone early", None), ("gone late", None)])
    branch.run("UPDATE notes SET body = 'edited' WHERE body = 'gone late'")
    has(office, "SELECT subject_id FROM notes WHERE body = 'edited'", [(4,)])
    until(lambda: is_healthy(running))


@pytest.mark.long
def test_a_row_with_an_unknown_type_waits_until_the_file_names_it(database, connect, hub, tmp_path):
    office, branch = database("sqlite"), database("sqlite")
    shop(office)
    running = connect(office, branch, options=["--two-way"])
    has(branch, NOTES, [("Eve", "Eve")])
    running.stop()
    add(office, "orders", "Ida")
    note(branch, "Purchase", add(branch, "orders", "Tom"), "Tom")
    running = hub(running.config)
    until(lambda: status_of(running)["dead_letters"] == 1)
    assert office.run("SELECT body FROM notes") == [("Eve",)]
    running.stop()
    running = hub((tmp_path / "hub.toml").read_text().replace("{ Order =", '{ Purchase = "orders", Order ='))
    for db in (office, branch):
        has(
            db,
            "SELECT body, name FROM notes JOIN orders o ON o.id = subject_id ORDER BY 1",
            [("Eve", "Eve"), ("Tom", "Tom")],
        )
    until(lambda: is_healthy(running))


@pytest.mark.long
def test_the_status_warns_of_each_likely_reference_until_the_file_settles_it(database, connect, hub, tmp_path):
    office, branch = database("sqlite"), database("sqlite")
    create(office, posts="ID, name text", comments="ID, post_id int, stripe_id int, paid int, name text")
    office.run(f"INSERT INTO comments (post_id, stripe_id) VALUES ({add(office, 'posts', 'Eve')}, 77), (0, 78)")
    running = connect(office, branch, options=["--two-way"])
    has(branch, "SELECT post_id FROM comments ORDER BY id", [(1,), (0,)])
    until(lambda: status_of(running)["warnings"])
    about_post, about_stripe = sorted(status_of(running)["warnings"])
    assert 'post_id = { entity = "posts" }' in about_post and "stripe_id = false" in about_stripe
    text = (tmp_path / "hub.toml").read_text()
    assert "post_id" not in text
    running.stop()
    for db, name in ((office, "Ida"), (branch, "Tom")):
        db.run(f"INSERT INTO comments (post_id, name) VALUES ({add(db, 'posts', name)}, '{name}')")
    declared = 'foreign_keys = { post_id = { entity = "posts" }, stripe_id = false }\n'
    running = hub(text.replace("[entities.comments]\n", f"[entities.comments]\n{declared}"))
    for db in (office, branch):
        has(
            db,
            "SELECT c.name FROM comments c JOIN posts p ON p.id = post_id AND p.name = c.name ORDER BY 1",
            [("Ida",), ("Tom",)],
        )
    until(lambda: is_healthy(running))
    office.run("ALTER TABLE posts ADD created_by int")
    until(lambda: "posts.created_by" in " ".join(status_of(running)["warnings"]), 40)


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("true", "one of these values"),
        ('{ entity = "orders", type_column = "subject_type" }', "one of these values"),
        ('{ type_column = "subject_type", entities = { Order = "order" } }', "needs `false`, or one of"),
        ('{ type_column = "subject_type", type_names = ["model"] }', "needs both or neither"),
        ('{ type = "subject_type" }', "Unknown key `type`"),
    ],
)
def test_a_mistake_in_a_declaration_is_named_with_its_line(database, tmp_path, value, message):
    shop(office := database("sqlite"))
    init(tmp_path, office, database("sqlite"), options=["--two-way"])
    lines = (tmp_path / "hub.toml").read_text().splitlines()
    (place,) = (place for place, line in enumerate(lines) if line.startswith("foreign_keys.subject_id"))
    lines[place] = f"foreign_keys.subject_id = {value}"
    with pytest.raises(ConfigError, match=f"hub.toml:{place + 1}: .*{message}"):
        crdtsync.hub.parse("\n".join(lines), tmp_path / "hub.toml")


def test_the_names_that_look_like_references():
    def table(name, *columns):
        numbers = (Column(each, "text" if each.endswith("_type") else "integer") for each in columns)
        return TableDefinition(name, (Column("id", "integer", generated=True), *numbers), ("id",))

    names = ["personId", "categoryid", "parent_id", "post_author", "item_id", "item_type", "paid", "position"]
    found = undeclared_references([table("people"), table("categories"), table("posts", *names)])
    assert [each[1:4] for each in found] == [
        ("personId", ["people"], ""),
        ("categoryid", ["categories"], ""),
        ("parent_id", ["posts"], ""),
        ("post_author", [], ""),
        ("item_id", [], "item_type"),
    ]


@pytest.mark.parametrize(
    ("schema", "expected"),
    [
        ("st_ware ware_id; st_bundle_ware bundle_ware_id ware_id; st_review review_id ware_id", "st_ware"),
        ("st_ware id; st_bundle_ware id ware_id; st_bundle_item id ware_id", "st_ware"),
        ("buyer id_buyer; purchase id_purchase id_buyer", "buyer"),
        ("ps_address id_address; ps_cart id_cart id_address_delivery", "ps_address"),
        ("buyer idbuyer; purchase idpurchase idbuyer", "buyer"),
        ("llx_buyer rowid; llx_purchase rowid fk_buyer", "llx_buyer"),
        ("page page_id; revision rev_id rev_page", "page"),
        ("node nid; comment cid nid", "node"),
        ("buyers id; purchases id buyer", "buyers"),
        ("buyers id; purchases id buyer_ref", "buyers"),
        ("issue_categories id; issues id category_id", "issue_categories"),
        ("categories id; issue_categories id; issues id category_id", "unclear"),
        ("return_type id; wares id type_id", "unclear"),
        ("images id; posts id image_ids", "within"),
        ("posts id; postmeta id post_id meta_key meta_value", "within"),
        ("orders id; wares id sort_order", None),
        ("comments id; posts id comments", None),
        ("settings id name value", None),
    ],
)
def test_what_the_last_column_is_taken_for(schema, expected):
    def table(name, key, *columns):
        others = (
            Column(each, "text" if each.endswith(("name", "key", "value", "ids")) else "integer") for each in columns
        )
        return TableDefinition(name, (Column(key, "integer", generated=True), *others), (key,))

    tables = [table(*each.split()) for each in schema.split(";")]
    verdicts = {
        each[:2]: "within" if each.is_within_value else each.parents[0] if each.is_clear else "unclear"
        for each in undeclared_references(tables)
    }
    assert verdicts.get((tables[-1].name, tables[-1].columns[-1].name)) == expected
