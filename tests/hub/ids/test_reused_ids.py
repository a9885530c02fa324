"""Only proof makes a row of a reloaded or restored table the record that had its id, however alike the two are."""

import re

import pytest

import crdtsync.hub
from crdtsync.hub.config.ids import id_columns
from crdtsync.hub.config.routes import compile_routes
from crdtsync.hub.operations import actions, incidents, views
from crdtsync.hub.recovery.proofs import Proofs
from crdtsync.hub.store import state
from tests.hub.helpers import ready, rows, until
from tests.hub.idleness import settle
from tests.hub.ids.databases import Database, Postgres, hub_file, letters, until_all, until_names
from tests.hub.ids.test_failures import TABLES, copy
from tests.hub.ids.test_first_pairs import answer, questions
from tests.hub.servers.postgres import PostgresServer

LINES = "SELECT product, quantity, price, unit FROM lines ORDER BY product"
ADA = {"name": "Ada", "email": "ada@example.com", "number": "C-1", "shop": 7, "stock": 5}


@pytest.mark.parametrize(
    ("entity", "unique", "changes", "proof"),
    [
        ("", [], {}, "equal"),
        ("", [], {"stock": 4}, "unknown"),
        ("", [("email",)], {"name": "Eve", "number": "C-2", "stock": 4}, "same"),
        ("", [("email",)], {"email": "eve@example.com"}, "other"),
        ("", [("email",)], {"email": None}, "unknown"),
        ("", [("number",)], {"number": "C-2"}, "unknown"),
        ("", [("number",)], {"name": "Eve"}, "same number"),
        ("", [("number",), ("email",)], {"email": "eve@example.com"}, "same number"),
        ("", [("id", "email")], {"name": "Eve"}, "same"),
        ("", [("id",)], {"name": "Eve"}, "unknown"),
        ("", [("shop", "number")], {"name": "Eve"}, "same"),
        ('match = "name"', [("email",)], {"email": "eve@example.com"}, "same"),
        ('match = ["name", "stock"]', [("email",)], {"stock": 4}, "other"),
    ],
)
def test_only_proof_decides(office, till, tmp_path, entity, unique, changes, proof):
    entity = f'ids = "local"\nforeign_keys = {{ shop = "customers" }}\n{entity}'
    (tmp_path / "hub.toml").write_text(hub_file(office, till, entity=entity))
    config = crdtsync.hub.load(tmp_path / "hub.toml")
    table = id_columns(config, "office")["customers"]
    proofs = Proofs(compile_routes(config, None)[table.reader], table, unique)
    assert proofs.compare("1", {"id": 1} | ADA | changes, ADA).proof == proof


def create_lines(*databases):
    for db in databases:
        db(f"CREATE TABLE lines (id {db.id}, product text, quantity integer, price integer, unit text)")


def enter(db, *products):
    values = ", ".join(f"('{product}', 1, 5, 'kg')" for product in products)
    db(f"INSERT INTO lines (product, quantity, price, unit) VALUES {values}")


def drop_triggers(db):
    for (trigger,) in db("SELECT name FROM sqlite_master WHERE type = 'trigger'"):
        db(f'DROP TRIGGER "{trigger}"')


def question(running):
    until(lambda: questions(running, "reused"))
    return views.conflict(running.pipeline.state, questions(running, "reused")[0]["id"])


def until_products(databases, *products):
    until_all(databases, lambda db: [row[0] for row in db(LINES)], sorted(products))


@pytest.mark.long
@pytest.mark.parametrize("ids", ["local", "shared"])
def test_a_new_line_after_a_dump_is_kept_although_it_shares_most_values_with_the_lost_one(hub, office, branch, ids):
    create_lines(*(both := [office, branch]))
    running = ready(hub(hub_file(*both, tables=["lines"], entity=f'ids = "{ids}"')))
    branch("INSERT INTO lines (product, quantity) VALUES ('tea', 1)")
    until_products(both, "tea")
    branch("UPDATE lines SET quantity = 2, price = 5, unit = 'kg'")
    enter(branch, "jam")
    until_products(both, "jam", "tea")
    branch("TRUNCATE lines RESTART IDENTITY")
    branch("INSERT INTO lines (product, quantity) VALUES ('tea', 1)")  # the dump has values that were all edited since
    enter(branch, "rice")
    if ids == "local":
        answer(running, "2", "reused")
    answer(running, "hub", "held")
    new = [("rice", 1, 5, "kg")] if ids == "local" else []  # a shared key has room for one, so a letter has the other
    until_all(both, lambda db: db(LINES), [("jam", 1, 5, "kg"), *new, ("tea", 2, 5, "kg")])
    assert ["rice" in str(letter) for letter in views.dead_letters(running.pipeline.state)] == ([] if new else [True])


@pytest.mark.long
def test_a_new_line_that_no_log_shows_is_kept_although_it_shares_most_values_with_the_lost_one(hub, office):
    with PostgresServer() as server:
        create_lines(*(both := [office, branch := Postgres("branch", server.dsn(server.create_database()))]))
        enter(branch, "tea")
        running = ready(hub(text := hub_file(*both, tables=["lines"], entity='ids = "local"')))
        until_products(both, "tea")
        server.stop()
        server.save()
        server.start()
        enter(branch, "jam")
        until_products(both, "jam", "tea")
        running.stop()
        server.restore()
        branch("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        enter(branch, "rice")
        answer(running := hub(text), "new", "reused")
        answer(running, "hub", "held")
        until_products(both, "jam", "rice", "tea")
        running.stop()


@pytest.mark.long
@pytest.mark.parametrize(
    ("count", "email", "edited"),
    [(2, "text UNIQUE", "true"), (12, "text", "true"), (2, "text", "id = 1")],
    ids=["a unique column", "a column that is unique in the load", "a higher id that is kept"],
)
def test_a_reloaded_row_stays_its_record_although_most_of_its_columns_are_edited(
    hub, office, branch, count, email, edited
):
    for db in (both := [office, branch]):
        db(f"CREATE TABLE customers (id {db.id}, name text, email {email}, city text, street text)")
    rows = ", ".join(f"({id}, 'ada {id}', '{id}@example.com', 'bath', 'high')" for id in range(1, count + 1))
    office(f"INSERT INTO customers VALUES {rows}")
    running = ready(hub(hub_file(*both, entity='ids = "local"')))
    until_names(both, *office.names())
    branch("CREATE TABLE staged AS TABLE customers")
    branch(f"UPDATE staged SET name = upper(name), city = 'york', street = 'low' WHERE {edited}")
    branch("TRUNCATE customers; INSERT INTO customers TABLE staged")
    if email == "text":
        answer(running, "same", "reused")
    until(lambda: "ADA 1" in office.ids())
    until_all(both, lambda db: db("SELECT * FROM customers ORDER BY id"), branch("SELECT * FROM staged ORDER BY id"))


@pytest.mark.long
def test_a_new_row_differs_from_a_lost_one_in_its_personal_values(hub, office, till, tmp_path):
    for db in (both := [office, till]):
        db("CREATE TABLE customers (id INTEGER PRIMARY KEY, name text, country text)")
    add = "INSERT INTO customers (name, country) VALUES ('{}', 'UK')".format
    office(add("Ada"))
    text = hub_file(*both, entity='ids = "local"\nfields = { name = { pii = true }, country = "lww" }')
    text = f"[hub]\npii_key = '{'A' * 43}='\n" + text.replace("backoff = 0.02", "backoff = 0.02\npii = true")
    running = ready(hub(text))
    until_names(both, "Ada")
    copy(till.path, tmp_path / "backup")
    till(add("Ben"))
    until_names(both, "Ada", "Ben")
    running.stop()
    copy(tmp_path / "backup", till.path)
    drop_triggers(till)
    till(add("Dev"))
    running = hub(text)
    assert not re.search("Ben|Dev", str(question(running)))
    answer(running, "new", "reused")
    answer(running, "hub", "held")
    until_names(both, "Ada", "Ben", "Dev")


def test_merge_keeps_a_logged_sale_from_before_the_question(hub, office, till, tmp_path):
    for db in (both := [office, till]):
        db("CREATE TABLE items (id INTEGER PRIMARY KEY, quantity integer)")
    office("INSERT INTO items VALUES (1, 100)")
    text = hub_file(*both, tables=["items"], entity='fields = { quantity = "sum" }')
    running = ready(hub(text))
    until_all(both, lambda db: db("SELECT quantity FROM items"), [(100,)])
    copy(till.path, tmp_path / "backup")
    till("UPDATE items SET quantity = quantity - 30")
    until_all(both, lambda db: db("SELECT quantity FROM items"), [(70,)])
    running.stop()
    copy(tmp_path / "backup", till.path)
    till("UPDATE items SET quantity = quantity - 3")
    answer(hub(text), "merge", "held")
    until_all(both, lambda db: db("SELECT quantity FROM items"), [(67,)])


def restore_without_log(hub, office, till, backup, work):
    """Let the till go back to having only Ada, after some `work` that the hub has synced.  Return the hub file."""
    both = [db.create(*TABLES) for db in (office, till)]
    running = ready(hub(text := hub_file(*both, tables=TABLES)))
    till.add("Ada")
    until_names(both, "Ada")
    copy(till.path, backup)
    work()
    until_names(both, *till.names())
    running.stop()
    copy(backup, till.path)
    drop_triggers(till)
    return text


@pytest.mark.long
def test_a_new_row_is_not_mistaken_for_a_lost_one_because_the_next_row_is_as_it_was(hub, office, till, tmp_path):
    text = restore_without_log(hub, office, till, tmp_path / "backup", lambda: till.add("Ben", "Walk-in"))
    till.add("Dev", "Walk-in")
    till.order("Dev", "tea")
    settle(running := hub(text))
    assert (office.names(), office.orders()) == (["Ada", "Ben", "Walk-in"], [])
    same, new = question(running)["sides"]
    assert same["results"][0]["now"] == new["results"][0]["now"] == {"hub": "Ben", "till": "Dev"}
    answer(running, "new", "reused")
    answer(running, "hub", "held")
    until_names([office, till], "Ada", "Ben", "Dev", "Walk-in")
    until_all([office, till], Database.orders, [("Dev", "tea")])
    assert letters(running) == []


@pytest.mark.long
def test_a_row_that_was_edited_after_a_restore_is_not_doubled(hub, office, till, tmp_path):
    text = restore_without_log(hub, office, till, tmp_path / "backup", lambda: till.add("Ben"))
    till("UPDATE customers SET name = 'Ada L'")
    ids = office.ids()
    settle(running := hub(text))
    assert office.ids() == ids
    answer(running, "same", "reused")
    answer(running, "merge", "held")
    until_names([office, till], "Ada L", "Ben")
    assert office.ids()["Ada L"] == ids["Ada"]


@pytest.mark.long
def test_one_answer_tells_a_reverted_row_from_a_new_one_and_outlasts_a_restart(hub, office, till, tmp_path):
    def work():
        till("UPDATE customers SET name = 'Ada L'")
        till.add("Ben")

    text = restore_without_log(hub, office, till, tmp_path / "backup", work)
    first_new = till.add("Dev")
    asked = question(running := hub(text))
    running.stop()
    running = hub(text)
    assert question(running)["id"] == asked["id"]
    answer(running, str(first_new), "reused")
    answer(running, "hub", "held")
    until_names([office, till], "Ada L", "Ben", "Dev")


@pytest.mark.long
def test_the_deletion_of_a_new_row_before_the_answer_leaves_the_lost_record_alone(hub, office, till, tmp_path):
    text = restore_without_log(hub, office, till, tmp_path / "backup", lambda: till.add("Ben"))
    till.add("Dev")
    question(running := hub(text))
    till("DELETE FROM customers WHERE name = 'Dev'")
    answer(running, "new", "reused")
    answer(running, "hub", "held")
    until_names([office, till], "Ada", "Ben")


@pytest.mark.long
def test_a_restored_file_with_its_log_needs_no_question_about_ids(hub, office, till, tmp_path):
    running = ready(hub(text := hub_file(*(both := [office.create(), till.create()]))))
    till.add("Ada")
    until_names(both, "Ada")
    copy(till.path, tmp_path / "backup")
    till("UPDATE customers SET name = 'Ada L'")
    till.add("Ben")
    until_names(both, "Ada L", "Ben")
    running.stop()
    copy(tmp_path / "backup", till.path)
    till.add("Dev")
    answer(hub(text), "hub", "held")
    until_names(both, "Ada L", "Ben", "Dev")


def sync_lines(hub, office, branch, constraint=""):
    create_lines(*(both := [office, branch]))
    if constraint:
        branch(f"ALTER TABLE lines ADD {constraint}")
    enter(branch, *(products := [f"P-{number}" for number in range(10, 22)]))
    running = ready(hub(hub_file(branch, office, tables=["lines"], entity='ids = "local"')))
    until_products(both, *products)
    return running


def reload_lines(running, branch, change):
    until(lambda: not rows(running, state.GAPS))
    branch(f"CREATE TABLE staged AS TABLE lines; UPDATE staged SET {change}")
    branch("TRUNCATE lines; INSERT INTO lines TABLE staged; DROP TABLE staged")


@pytest.mark.long
@pytest.mark.parametrize(("constraint", "change"), [("", "price = price"), ("UNIQUE (product)", "price = price + 1")])
def test_a_reload_with_unchanged_rows_or_a_unique_key_is_quiet(hub, office, branch, constraint, change):
    running = sync_lines(hub, office, branch, constraint)
    reload_lines(running, branch, change)
    enter(branch, "tea")
    until_all([office], lambda db: db(LINES), sorted(branch(LINES)))
    until(lambda: not rows(running, state.GAPS))
    assert rows(running, state.OPEN_CONFLICTS) == []


@pytest.mark.long
def test_an_answer_about_a_reload_holds_for_the_next_only_with_always(hub, office, branch):
    running = sync_lines(hub, office, branch)
    for night in range(3):
        before = office(LINES)
        reload_lines(running, branch, "price = price + 1")
        if night < 2:
            id = question(running)["id"]
            assert office(LINES) == before
            actions.resolve(running.pipeline.state, id, by="me", reason="A job.", side="same", always=night == 1)
        until_all([office], lambda db: db(LINES), branch(LINES))


@pytest.mark.long
def test_a_job_that_gives_the_ids_to_new_rows_is_asked_about_once(hub, office, branch):
    running = sync_lines(hub, office, branch)
    store, answered = running.pipeline.state, []

    def has_followed():
        for row in rows(running, state.OPEN_CONFLICTS):
            if row["id"] not in dict(answered):
                answered.append((row["id"], row["kind"]))
                side = "new" if row["kind"] == "reused" else "branch"
                actions.resolve(store, row["id"], by="me", reason="A job.", side=side, always=bool(row["always"]))
        return sorted(office(LINES)) == sorted(branch(LINES))

    for _ in range(2):
        reload_lines(running, branch, "product = product || 'x'")
        until(has_followed, 90)
    assert [kind for _, kind in answered].count("reused") == 1


@pytest.mark.long
def test_an_erasure_reaches_the_preview_of_such_rows(hub, office, branch):
    running = sync_lines(hub, office, branch)
    reload_lines(running, branch, "product = product || 'x'")
    shown = question(running)["sides"][0]["results"][0]
    actions.forget(running.pipeline.state, *shown["record"].split(":"), wait=0)
    until(lambda: shown["value"] not in str(rows(running, state.OPEN_CONFLICTS)))


def test_an_answer_about_ids_decides_no_other_part_of_an_incident():
    sides = [{"system": name, "is_system": False} for name in ("same", "new", "17")]
    reused = {"kind": "reused", "key": "", "sides": sides}
    missing = {"kind": "deletions", "flow": "erp.a", "key": "", "sides": [{"system": "erp"}, {"system": "hub"}]}
    for side in sides:
        assert list(incidents.choices([reused, missing], side["system"])) == [(reused, side)]
    assert list(incidents.choices([reused, missing], "branch")) == [(missing, {"system": "hub"})]


@pytest.mark.long
@pytest.mark.parametrize("way", ["a number is given again", "a swap", "a table that is only read"])
def test_a_load_whose_rows_cannot_get_new_records_overwrites_none_unasked(hub, office, branch, way):
    if way == "a table that is only read":
        create_lines(office, branch)
        enter(branch, "jam", "tea")
        text = hub_file(branch, office, tables=["lines"], entity='ids = "local"', directions={"branch": "in"})
        running = ready(hub(text))
        until_products([office], "jam", "tea")
    else:
        running = sync_lines(hub, office, branch, "UNIQUE (product)" * (way != "a swap"))
    before = office(LINES)
    if way == "a swap":
        branch("CREATE TABLE staged (LIKE lines INCLUDING ALL)")
        branch("INSERT INTO staged SELECT 13 - id, product, quantity, price, unit FROM lines")
        branch("ALTER SEQUENCE lines_id_seq OWNED BY staged.id; DROP TABLE lines; ALTER TABLE staged RENAME TO lines")
    else:
        branch("TRUNCATE lines RESTART IDENTITY; INSERT INTO lines (product, quantity) VALUES ('P-10', 9)")
    until(lambda: questions(running, "held"))
    assert office(LINES) == before
    answer(running, "branch", "held")
    until_all([office], lambda db: db(LINES), branch(LINES))
