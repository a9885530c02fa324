"""Both databases are full when `hub init --two-way` writes the file.  Nothing is doubled, merged on a guess or lost."""

import gzip
import shutil
from subprocess import run
from urllib.parse import urlsplit

import pytest

import crdtsync.hub
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.operations import actions
from crdtsync.hub.rules.ids import blocks
from crdtsync.hub.rules.ids.pairs import Pairs
from crdtsync.hub.runtime.plan import plan
from crdtsync.hub.store import state
from tests.hub.existing_rows.shops import OLD_SALES, SALES, TIME, create, questions, refers, sell, shop, troubles
from tests.hub.helpers import rows, until
from tests.hub.servers import mysql, postgres, sample
from tests.hub.whole_databases.comparison import await_equal, sizes_of
from tests.hub.whole_databases.databases import Postgres, SQLite, has, status_of

pytestmark = pytest.mark.long

long = pytest.mark.long
PAIRS = [
    ("sqlite", "sqlite"),
    pytest.param("postgres", "postgres", marks=long),
    pytest.param("mariadb", "mariadb", marks=long),
    pytest.param("postgres", "mariadb", marks=long),
    pytest.param("sqlite", "postgres", marks=long),
]
NEW_SALES = [("x@example.com", "in the office", 8), ("y@example.com", "in the branch", 9)]


def sell_in_both(office, branch):
    for database, sale in zip((office, branch), NEW_SALES, strict=True):
        sell(database, *sale)


def ids_of(folder):
    return {name: entity.ids for name, entity in crdtsync.hub.load(folder / "hub.toml").entities.items()}


def answer(running, question, side):
    actions.resolve(running.pipeline.state, question["id"], by="me", reason="I know.", side=side)


@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_a_restored_dump_needs_no_write(database, write_file, start, written, tmp_path, first, second):
    office, branch = shop(database(first)), shop(database(second))
    assert "equal in both: 15. Only in" in write_file(office, branch)
    assert set(ids_of(tmp_path).values()) == {"ranges" if first == second == "postgres" else "local"}
    running = start()
    office.run("UPDATE orders SET note = 'edited' WHERE id = 1")
    has(branch, "SELECT id FROM orders WHERE note = 'edited'", [(1,)])
    assert written == [("orders", "1")]
    sell_in_both(office, branch)
    for each in (office, branch):
        has(each, SALES, [("a@example.com", "edited", 1), *OLD_SALES[1:], *NEW_SALES])
    assert troubles(running) == [] and status_of(running)["healthy"]


@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_both_have_gone_on_since_the_dump(database, write_file, start, tmp_path, first, second):
    office, branch = shop(database(first)), shop(database(second))
    sell_in_both(office, branch)
    office.run("UPDATE orders SET note = 'edited' WHERE id = 2")
    branch.run("DELETE FROM items WHERE id = 3")
    said = write_file(office, branch)
    assert "with other values: 1, in orders." in said and "seems to have deleted: 1, in items." in said
    assert set(ids_of(tmp_path).values()) == {"local"}
    running = start()
    for each in (office, branch):
        has(each, SALES, [OLD_SALES[0], ("b@example.com", "edited", 2), *OLD_SALES[2:], *NEW_SALES])
    assert questions(running) == rows(running, state.DEAD_LETTERS) == []


def test_tables_keep_their_local_ids_when_init_adds_a_database(database, write_file, start, tmp_path):
    office, branch, depot = shop(database("postgres")), shop(database("postgres")), database("postgres")
    sell_in_both(office, branch)
    write_file(office, branch)
    running = start()
    for each in (office, branch):
        has(each, SALES, OLD_SALES + NEW_SALES)
    running.stop()
    write_file(office, branch, depot)
    assert set(ids_of(tmp_path).values()) == {"local"}
    running = start()
    has(depot, SALES, OLD_SALES + NEW_SALES)
    assert troubles(running) == []


@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_both_have_run_the_same_migrations(database, write_file, start, tmp_path, first, second):
    office, branch = database(first), database(second)
    for day, (each, models) in enumerate([(office, "('invoice'), ('parcel')"), (branch, "('parcel'), ('invoice')")], 1):
        create(
            each,
            django_migrations="name varchar(50)",
            models="name varchar(50) UNIQUE",
            rights=f"model_id int, action varchar(9), UNIQUE (model_id, action), {refers('model_id', 'models')}",
            states=f"name varchar(50), created_at {TIME[type(each)]}",
            grants=f"login varchar(50), right_id int, {refers('right_id', 'rights')}",
        )
        each.run(
            f"INSERT INTO django_migrations (name) VALUES ('0001 on day {day}')",
            f"INSERT INTO models (name) VALUES {models}",
            *(f"INSERT INTO rights (model_id, action) VALUES (1, '{verb}'), (2, '{verb}')" for verb in ("see", "edit")),
            f"INSERT INTO states (name, created_at) SELECT name, '2026-03-0{day} 09:00:00.5' FROM models ORDER BY id",
        )
    office.run("INSERT INTO grants (login, right_id) VALUES ('ida', 3)")
    assert "notes its own migrations: django_migrations." in write_file(office, branch)
    others = "ranges" if first == second == "postgres" else "local"
    assert ids_of(tmp_path) == {"models": "local", "rights": "local", "states": "local", "grants": others}
    running = start()
    granted = "SELECT action, name FROM grants JOIN rights r ON r.id = right_id JOIN models m ON m.id = model_id"
    has(branch, granted, [("edit", "invoice")])
    branch.run("UPDATE states SET name = 'packet' WHERE id = 1")
    has(office, "SELECT name FROM states ORDER BY id", [("invoice",), ("packet",)])
    for each in (office, branch):
        assert sizes_of(each) == {"django_migrations": 1, "models": 2, "rights": 4, "states": 2, "grants": 1}
    assert questions(running) == rows(running, state.DEAD_LETTERS) == []


@pytest.mark.parametrize("are_same", [True, False])
def test_a_person_decides_about_a_last_row_that_differs(database, write_file, start, tmp_path, are_same):
    office, branch = shop(database("sqlite")), shop(database("sqlite"))
    branch.run("UPDATE orders SET note = 'other' WHERE id = 5")
    assert "may or may not be the same in both: 1, in orders." in write_file(office, branch)
    assert [each["kind"] for each in plan(crdtsync.hub.load(tmp_path / "hub.toml"))["questions"]] == ["pairing"]
    running = start(waits=False)
    until(lambda: questions(running))
    running.stop()
    running = start(waits=False)
    (question,) = questions(running)
    until(lambda: question["id"] in str(status_of(running)["problems"]))
    assert "Their ids: 5." in question["reason"] and sizes_of(office) == sizes_of(branch)
    answer(running, question, "hub" if are_same else branch.path.stem)
    for each in (office, branch):
        has(each, f"{SALES}, 2", OLD_SALES + [("e@example.com", "other", 5)] * (not are_same))
    until(lambda: status_of(running)["healthy"])


def test_rows_that_come_to_differ_after_init_wait_for_a_person(database, write_file, start, tmp_path):
    office, branch = shop(database("postgres")), shop(database("postgres"))
    office.run("UPDATE items SET amount = 0 WHERE id = 1")  # init tells of this one
    write_file(office, branch)
    assert set(ids_of(tmp_path).values()) == {"ranges"}
    branch.run("UPDATE orders SET note = 'edited' WHERE id = 2")
    for each, amount in ((office, 8), (branch, 9)):
        each.run(f"INSERT INTO items (order_id, amount) VALUES (5, {amount})")
    running = start()
    has(branch, "SELECT amount FROM items WHERE id IN (1, 6) ORDER BY id", [(0,), (9,)])
    asked = {(each["kind"], each["entity"], each["key"]): each for each in questions(running)}
    assert asked.keys() == {("creation", "orders", "2"), ("creation", "items", "6")}
    answer(running, asked["creation", "orders", "2"], running.config.flows[-1].system)
    branch.run("UPDATE items SET id = DEFAULT WHERE id = 6")
    kept = [("a@example.com", "order 1", 0), ("b@example.com", "edited", 2), *OLD_SALES[2:]]
    for each in (office, branch):
        has(each, SALES, [*kept, ("e@example.com", "order 5", 8), ("e@example.com", "order 5", 9)])
    assert questions(running) == []


def test_a_pairing_that_was_interrupted_goes_on(database, write_file, start, monkeypatch):
    office, branch = shop(database("sqlite")), shop(database("sqlite"))
    write_file(office, branch)
    add, failures = Pairs.add, []

    def fail_within_the_second_table(pairs, page):
        add(pairs, page)
        if pairs.flow.resource == "orders":
            failures.append(page)
            raise Unavailable("The connection was lost.")

    with monkeypatch.context() as patch:
        patch.setattr(Pairs, "add", fail_within_the_second_table)
        running = start(waits=False)
        until(lambda: failures)
        running.stop()
    pairs = f"crdtsync_{branch.path.stem}_ids WHERE id > 0 OR since <= {blocks.SINCE_MAX}"
    assert branch.run(f"SELECT DISTINCT resource FROM {pairs}") == [("customers",)]
    start()
    sell_in_both(office, branch)
    for each in (office, branch):
        has(each, SALES, OLD_SALES + NEW_SALES)


def test_a_third_database_shares_rows_with_each_of_the_others(database, write_file, start):
    office, branch, till = (shop(database("sqlite")) for _ in range(3))
    sell_in_both(office, branch)
    sell(till, *NEW_SALES[1])
    write_file(office, branch, till)
    running = start()
    for each in (office, branch, till):
        has(each, SALES, OLD_SALES + NEW_SALES)
    assert troubles(running) == []


def restore(source, target):
    """With all that a hub has left in it."""
    if isinstance(source, SQLite):
        source.run("PRAGMA wal_checkpoint(TRUNCATE)")
        shutil.copy(source.path, target.path)
    elif isinstance(source, Postgres):
        dump = run(["pg_dump", "--no-owner", "--no-acl", source.url], check=True, capture_output=True).stdout
        run(["psql", "--quiet", target.url], input=dump, check=True, capture_output=True)
    else:
        first, second = (urlsplit(each.url) for each in (source, target))
        server = ["--no-defaults", "--host=127.0.0.1", f"--port={first.port}", "--user=root"]
        dump = run(["mariadb-dump", *server, first.path[1:]], check=True, capture_output=True).stdout
        run(["mariadb", *server, second.path[1:]], input=dump, check=True, capture_output=True)


@pytest.mark.threads
@pytest.mark.parametrize("keeps_state", [True, False], ids=["joins the hub", "new hub"])
@pytest.mark.parametrize("kind", ["sqlite", "postgres", "mariadb"])
def test_a_dump_has_the_tables_of_a_hub(database, write_file, start, tmp_path, kind, keeps_state):
    office, branch, copy = shop(database(kind)), shop(database(kind)), database(kind)
    write_file(office, branch)
    running = start()
    sell_in_both(office, branch)
    has(office, SALES, OLD_SALES + NEW_SALES)
    has(branch, SALES, OLD_SALES + NEW_SALES)
    running.stop()
    restore(office, copy)
    said = write_file(office, *[branch] * keeps_state, copy)
    assert ("has the hub's triggers of" in said) == (kind == "sqlite")
    with crdtsync.open(tmp_path / "other-node") as node:
        running = start(**{} if keeps_state else {"node": node})
        sell(copy, "z@example.com", "in the copy", 10)
        office.run("UPDATE orders SET note = 'edited' WHERE note = 'in the branch'")
        for each in (office, copy):
            later = [("y@example.com", "edited", 9), ("z@example.com", "in the copy", 10)]
            has(each, SALES, [*OLD_SALES, NEW_SALES[0], *later])
        assert troubles(running) == []
        until(lambda: status_of(running)["healthy"])
        running.stop()


@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_chinook_on_both_sides(database, write_file, start, written, kind):
    office, branch = database(kind), database(kind)
    name, begin = (
        ("postgresql", "\\c chinook_serial;") if kind == "postgres" else ("mysql", "USE `Chinook_AutoIncrement`;")
    )
    script = gzip.decompress(sample(f"chinook/{name}.sql.gz").read_bytes()).decode("utf-8-sig").partition(begin)[2]
    for each in (office, branch):
        (postgres if kind == "postgres" else mysql).execute(each.url, script)
    assert "equal in both: 15,607." in write_file(office, branch)
    running = start(waits=False)
    until(lambda: [each["finished"] is not None for each in rows(running, state.BACKFILLS)] == [True] * 22, 600)

    def spelled(text):
        """`{invoice_line}` is InvoiceLine in MariaDB."""
        words = [word.partition("}")[0] for word in text.split("{")[1:]]
        return text.format(**{word: word if kind == "postgres" else word.title().replace("_", "") for word in words})

    office.run(spelled("UPDATE {track} SET {name} = 'edited' WHERE {track_id} = 7"))
    branch.run(spelled("UPDATE {employee} SET {city} = 'Oslo' WHERE {employee_id} = 8"))
    await_equal(office, branch, 120)
    assert sorted(written) == [(spelled("{employee}"), "8"), (spelled("{track}"), "7")]
    for each, artist in ((office, "Ida"), (branch, "Tom")):
        each.run(
            spelled(f"INSERT INTO {{artist}} ({{name}}) VALUES ('{artist}')"),
            spelled(
                "INSERT INTO {album} ({title}, {artist_id}) SELECT {name}, {artist_id} FROM {artist} WHERE {name} = "
            )
            + f"'{artist}'",
        )
    branch.run(spelled("DELETE FROM {invoice_line} WHERE {invoice_id} = 1"))
    local_ids = {} if kind == "postgres" else {"Artist": "ArtistId", "Album": "AlbumId"}
    await_equal(office, branch, 120, local_ids=local_ids)
    assert sum(sizes_of(office).values()) == 15_607 + 4 - 2 and troubles(running) == []
