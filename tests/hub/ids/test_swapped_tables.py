"""A table that takes another's place changes records only if its rows prove that they have kept their ids."""

import sqlite3
from contextlib import closing

import pytest

import crdtsync.hub
from crdtsync.hub.config.ids import id_columns
from crdtsync.hub.config.routes import compile_routes
from crdtsync.hub.recovery import source
from crdtsync.hub.recovery.proofs import Proofs
from crdtsync.hub.safety.verification import source_pass
from crdtsync.hub.store import state
from crdtsync.hub.store.pii import Cipher
from tests.hub.helpers import ready, rows, until
from tests.hub.ids.databases import MariaDB, Postgres, hub_file, until_all
from tests.hub.ids.test_first_pairs import answer, questions

COLUMNS = "product text, quantity integer, price integer, unit text"
GOODS = "SELECT product, quantity, price, unit FROM goods ORDER BY product"
PRODUCTS = ("jam", "tea", "rye", "oil")


def table_of(text):
    """Each word is a row, whose position is its key.  A dash stands for no row."""
    words = ((str(key), word.split(",")) for key, word in enumerate(text.split()) if word != "-")
    return {key: {n: int(v) if v.isdigit() else v for n, v in zip("abc", row, strict=False)} for key, row in words}


@pytest.mark.parametrize("personal", [False, True])
@pytest.mark.parametrize(
    ("before", "after", "unique", "is_kept"),
    [
        ("jam,5 tea,5", "jam,500 tea,500", "", True),
        ("jam,1 tea,2 rye,3", "jam,2 tea,3 rye,4", "", True),
        ("P-7,1 P-8,2 P-9,3", "P-7,2 P-8,3 P-9,4", "", True),
        ("jam,5 jam,5 tea,5", "jam,6 jam,6 tea,6", "", True),
        ("jam,5 tea,5 rye,5", "jam,6 Tea,6 rye,6", "", True),
        ("jam,5 tea,6 rye,7", "Jam,5 tea,9 - oil,1", "", True),
        ("jam,new tea,paid", "jam,paid tea,sent", "", True),
        ("jam,Ada tea,Ben", "JAM,Ada TEA,Ben", "a", True),
        ("jam,5", "jam,500", "", True),
        ("jam,5 jam,7 tea,5", "jam,500 jam,700 tea,500", "", True),
        ("jam,1 tea,2 jam,3 tea,4", "jam,2 tea,3 jam,4 tea,5", "", True),
        ("jam,1 tea,2 jam,3 tea,4", "jam,10 tea,20 tea,30 tea,40", "", True),
        ("jam,1 tea,2 jam,3 tea,4", "jam,10 tea,20 - tea,40 jam,50", "", True),
        ("jam,1 tea,2 jam,3 tea,4", "tea,40 jam,30 tea,20 jam,10", "", False),
        ("jam,kg,5 tea,kg,5 oil,l,5", "tea,kg,6 jam,kg,6 oil,l,6", "", False),
        ("P-1,kg,5 P-2,kg,5 P-3,l,5", "P-2,kg,6 P-1,kg,6 P-3,l,6", "", False),
        ("jam,P-1 tea,P-2 tea,P-3", "tea,P-1 tea,P-2 jam,P-3", "", False),
        ("jam,5 tea,5 rye,5", "jam,6 oil,6 egg,6", "", False),
        ("jam,5 tea,5", "tea,6 jam,6", "", False),
        ("jam,5 tea,6", "tea,7 jam,6", "", False),
        ("jam,5 tea,5", "TEA,6 JAM,6", "", False),
        ("jam,5,kg tea,7,kg", "TEA,8,kg JAM,6,kg", "", False),
        ("jam,5 jam,7", "jam,8 jam,6", "", False),
        ("jam,5 tea,5 rye,5", "jam,6 rye,6", "", False),
        ("jam,5 tea,5", "jam,6 oil,6 tea,6", "", False),
        ("jam,1 tea,2", "tea,1 jam,2", "", False),
        ("jam,P-1 tea,P-2", "tea,P-1 jam,P-2", "", False),
        ("jam,Ada tea,Ben", "tea,Ada jam,Ben", "a", False),
    ],
)
def test_a_table_proves_its_ids_by_the_values_that_it_has_kept(
    office, till, tmp_path, before, after, unique, is_kept, personal
):
    entity = 'ids = "local"' + "\nfields.a.pii = true" * personal
    (tmp_path / "hub.toml").write_text(f'[hub]\npii_key = "{"k" * 43}="\n' + hub_file(office, till, entity=entity))
    config = crdtsync.hub.load(tmp_path / "hub.toml")
    table = id_columns(config, "office")["customers"]
    proofs = Proofs(compile_routes(config, Cipher.of(config))[table.reader], table, [[*unique]])
    old, new = ({key: row | {"id": key} for key, row in table_of(each).items()} for each in (before, after))
    records = {key: proofs.values(key, row) for key, row in old.items()}
    changed = {key: proofs.compare(key, row, records[key]) for key, row in new.items() if key in old}
    assert proofs.has_kept_ids(changed, new, records, is_whole=True) == is_kept


def sync(hub, office, other, products=PRODUCTS):
    for db in (office, other):
        db(f"CREATE TABLE goods (id {db.id}, {COLUMNS})")
    values = ", ".join(f"('{product}', 1, 5, 'kg')" for product in products)
    other(f"INSERT INTO goods (product, quantity, price, unit) VALUES {values}")
    running = ready(hub(hub_file(other, office, tables=["goods"], entity='ids = "local"')))
    until_all([office], lambda db: db(GOODS), other(GOODS))
    return running


def swap(db, values):
    create = f"CREATE TABLE staged (id {db.id}, {COLUMNS})"
    copy = f"INSERT INTO staged SELECT {values} FROM goods"
    if isinstance(db, MariaDB):
        for statement in (create, copy, "RENAME TABLE goods TO _goods_old, staged TO goods", "DROP TABLE _goods_old"):
            db(statement)
        return
    script = f"BEGIN; {create}; {copy}; DROP TABLE goods; ALTER TABLE staged RENAME TO goods; COMMIT"
    if isinstance(db, Postgres):
        db(script)
        return
    with closing(sqlite3.connect(db.path, timeout=30)) as connection:
        connection.executescript(script)


@pytest.mark.long
def test_renumbered_rows_that_have_all_changed_overwrite_no_record_unasked(hub, office, other):
    running, before = sync(hub, office, other), office(GOODS)
    swap(other, "5 - id, product, quantity, price + 1, unit")
    until(lambda: questions(running, "held") or office(GOODS) != before)
    assert office(GOODS) == before
    answer(running, "hub", "held")
    until_all([other], lambda db: db(GOODS), before)


@pytest.mark.long
def test_a_migration_that_rewrites_a_column_in_every_row_is_quiet(hub, office, other):
    running = sync(hub, office, other)
    swap(other, "id, CASE id WHEN 2 THEN 'green tea' ELSE product END, quantity, price * 100, unit")
    until_all([office], lambda db: db(GOODS), other(GOODS))
    until(lambda: not rows(running, state.GAPS))
    assert rows(running, state.OPEN_CONFLICTS) == []


@pytest.mark.long
@pytest.mark.parametrize("price", ["price * 100", "CASE product WHEN 'jam' THEN price * 100 ELSE price END"])
def test_a_migration_of_rows_with_the_same_name_is_quiet(hub, office, till, price):
    running, goods = sync(hub, office, till, ["jam", *PRODUCTS]), GOODS + ", price"
    till("UPDATE goods SET price = 7 WHERE id = 2")
    until(lambda: office(goods) == till(goods))
    swap(till, f"id, product, quantity, {price}, unit")
    until(lambda: questions(running, "held") or office(goods) == till(goods))
    assert not questions(running, "held")


@pytest.mark.long
@pytest.mark.parametrize("is_renumbered", [False, True])
def test_each_part_of_a_large_table_needs_its_proof(hub, office, till, monkeypatch, is_renumbered):
    monkeypatch.setattr(source, "HELD_ROWS_MAX", 100)
    monkeypatch.setattr(source_pass, "DEFERRED_MAX", 100)
    running = sync(hub, office, till, [f"sort {number} of tea" for number in range(3100)])
    names = office(query := "SELECT id, product FROM goods ORDER BY id")
    ids = "CASE id WHEN 1500 THEN 2500 WHEN 2500 THEN 1500 ELSE id END" if is_renumbered else "id"
    swap(till, f"{ids}, product, quantity, price + 1, unit")
    until(lambda: questions(running, "held") or office("SELECT min(price) FROM goods") == [(6,)], 60)
    assert office(query) == names
    assert bool(questions(running, "held")) == is_renumbered
