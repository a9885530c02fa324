"""A change of key is a rename at every site, so an edit under the old key reaches the record once."""

import random

import pytest

from crdtsync.hub.records.key_requests import PROVISIONAL
from crdtsync.hub.stages.merge import rename_requests
from crdtsync.hub.store.logs.site_renames import NOTICES, RECEIPTS, REQUESTS
from crdtsync.hub.store.state import DEAD_LETTERS, ROOT, merged_prefix
from tests.hub.branches.chain import OPENING, TABLES
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.lengths import long_seeds

pytestmark = pytest.mark.long

SOLD = f"select id, {OPENING} - stock from products"
either_site = pytest.mark.parametrize("site", ["office", "york"])


@pytest.fixture(autouse=True)
def cascades(monkeypatch):
    monkeypatch.setitem(TABLES, "lines", TABLES["lines"] + " on update cascade on delete cascade")


@pytest.fixture
def shops(chain):
    return chain("leeds", "york")


def change(shops, site, *statements):
    shops.run(site, "pragma foreign_keys = on", *statements)
    clock.sleep(1)


def rename(shops, site, *moves):
    change(shops, site, *(f"update products set id = {new} where id = {old}" for old, new in moves))


def sell(shops, site, product, amount):
    change(shops, site, f"update products set stock = stock - {amount} where id = {product}")


def letters(shops):
    return {id: row["reason"] for id, row in shops.hubs["office"].pipeline.state.rows.items(DEAD_LETTERS)}


def assert_sold(shops, sold, letter=None):
    shops.cluster.heal()
    shops.agree()
    assert dict(shops.run("office", SOLD)) == sold
    assert [letter and letter in each for each in letters(shops).values()] == [True] * bool(letter), letters(shops)
    assert shops.conflicts() == []
    bucket = shops.hubs["office"].pipeline.state.bucket
    assert [key for prefix in (NOTICES, RECEIPTS, REQUESTS) for key in bucket.keys(prefix)] == []
    until(lambda: not any(PROVISIONAL in key for key in bucket.keys(ROOT)), 60)


@pytest.mark.parametrize("site", ["office", "york", "leeds"])
def test_sales_edits_and_children_follow(shops, site):
    for each in shops.sites:
        shops.check_out(each, [1])
    shops.agree()
    shops.cluster.partition(["leeds"])
    shops.check_out("leeds", [1])
    rename(shops, site, (1, 7))
    for each in shops.sites:
        ((id,),) = shops.run(each, "select id from products where id in (1, 7)")
        shops.check_out(each, [id])
    change(shops, "leeds", "update products set name = 'Chai' where id in (1, 7)")
    assert shops.run("york", "select min(stock) from products") == [(OPENING - 5,)]
    assert_sold(shops, {0: 0, 2: 0, 7: 7})
    assert shops.run("york", "select product, name from lines join products p on p.id = product") == [(7, "Chai")] * 7
    sell(shops, "leeds", 7, 1)
    assert_sold(shops, {0: 0, 2: 0, 7: 8})


@either_site
@pytest.mark.parametrize(
    ("moves", "sold"),
    [
        ([(1, 7), (7, 8)], {0: 0, 2: 5, 8: 4}),
        ([(1, 7), (7, 1)], {0: 0, 1: 4, 2: 5}),
        ([(2, 3), (1, 2)], {0: 0, 2: 4, 3: 5}),
        ([(1, 9), (2, 1), (9, 2)], {0: 0, 1: 5, 2: 4}),
    ],
    ids=["twice", "back", "shift", "swap"],
)
def test_a_branch_misses_several_changes(shops, site, moves, sold):
    sell(shops, "leeds", 1, 1)
    shops.cluster.partition(["leeds"])
    sell(shops, "leeds", 1, 3)
    rename(shops, site, *moves)
    sell(shops, "leeds", 2, 5)
    assert_sold(shops, sold)


@either_site
def test_a_new_row_under_the_old_key_gets_no_sale_of_the_earlier_one(shops, site):
    shops.cluster.partition(["leeds"])
    rename(shops, site, (1, 7))
    change(shops, site, f"insert into products values (1, {OPENING}, 'Coffee')")
    sell(shops, "leeds", 1, 3)
    assert_sold(shops, {0: 0, 1: 0, 2: 0, 7: 3})


@pytest.mark.parametrize("order", [("office", "leeds"), ("leeds", "office"), ("leeds", "york")], ids="-".join)
def test_the_later_of_two_changes_wins(shops, order):
    shops.cluster.partition(["leeds"], ["york"])
    for site, id in zip(order, (7, 8), strict=True):
        rename(shops, site, (1, id))
        sell(shops, site, id, 2)
    assert_sold(shops, {0: 0, 2: 0, 8: 4})


def test_a_branch_gets_its_key_back_if_the_new_one_is_taken(shops):
    shops.cluster.partition(["leeds"])
    change(shops, "office", f"insert into products values (7, {OPENING}, 'Coffee')")
    rename(shops, "leeds", (1, 7))
    sell(shops, "leeds", 7, 3)
    assert_sold(shops, {0: 0, 1: 3, 2: 0, 7: 0}, "another record has that key")


def test_a_change_of_a_deleted_record_is_reported(shops):
    shops.cluster.partition(["leeds"])
    change(shops, "office", "delete from products where id = 1")
    rename(shops, "leeds", (1, 7))
    assert_sold(shops, {0: 0, 2: 0}, "has deleted the record")


def test_a_branch_keeps_its_own_row_under_the_new_key(shops):
    shops.cluster.partition(["leeds"])
    change(shops, "leeds", f"insert into products values (7, {OPENING}, 'Coffee')")
    sell(shops, "leeds", 1, 3)
    rename(shops, "office", (1, 7))
    shops.cluster.heal()
    until(lambda: len(letters(shops)) == 2, 60)
    rename(shops, "leeds", (7, 8))
    assert_sold(shops, {0: 0, 2: 0, 7: 3, 8: 0}, "Give the inserted row another key")


@either_site
def test_stopped_hubs_catch_up(shops, site):
    for each in site, "leeds":
        shops.hubs[each].stop()
    rename(shops, site, (1, 7))
    sell(shops, "leeds", 1, 3)
    for each in site, "leeds":
        shops.start(each)
        clock.sleep(5)
    assert_sold(shops, {0: 0, 2: 0, 7: 3})


@either_site
def test_branches_have_merged_without_the_office(chain, site):
    shops = chain("leeds", "york", is_mesh=True)
    shops.cluster.partition(["office"])
    until(lambda: shops.hubs["leeds"].pipeline.merging, 120)
    sell(shops, "york", 1, 1)
    rename(shops, site, (1, 7))
    sell(shops, "leeds", 1, 3)
    assert_sold(shops, {0: 0, 2: 0, 7: 4})


@pytest.mark.parametrize(("site", "other"), [("office", "leeds"), ("leeds", "office")])
def test_edits_follow_although_a_branch_is_only_written(chain, site, other):
    shops = chain("leeds", "york", one_way=["york"])
    order = shops.check_out("office", [1])
    shops.agree()
    shops.cluster.partition(["leeds"])
    sell(shops, other, 1, 3)
    rename(shops, site, (1, 7))
    assert_sold(shops, {0: 0, 2: 0, 7: 4})
    assert shops.run("york", "select parent, product from lines") == [(order, 7)]


@pytest.mark.parametrize("site", ["office", "york"])
def test_edits_follow_although_a_branch_is_only_read(chain, site):
    shops = chain("leeds", "york", only_read=["york"])
    shops.cluster.partition(["leeds"])
    sell(shops, "leeds", 1, 3)
    rename(shops, site, (1, 7))
    shops.cluster.heal()
    sell(shops, "york", 7 if site == "york" else 1, 1)
    until(lambda: dict(shops.run("office", SOLD)) == dict(shops.run("leeds", SOLD)) == {0: 0, 2: 0, 7: 4}, 30)
    assert not letters(shops)


def test_edits_follow_a_row_whose_insert_the_office_has_not_confirmed(shops):
    shops.hubs["office"].stop()
    change(shops, "leeds", insert(5))
    shops.cluster.partition(["leeds"])
    shops.start("office")
    until(lambda: len(shops.run("york", SOLD)) == 4, 60)
    sell(shops, "york", 5, 3)
    rename(shops, "leeds", (5, 7))
    assert_sold(shops, {0: 0, 1: 0, 2: 0, 7: 4})


@pytest.mark.parametrize("is_cut_off", [True, False])
def test_branches_may_use_one_key_for_a_moment(shops, is_cut_off):
    """Either the branch is cut off, or both statements are in one transaction."""
    if is_cut_off:
        shops.cluster.partition(["leeds"], ["york"])
        clock.sleep(30)
    for site, key in ("leeds", 7), ("york", 8):
        if is_cut_off:
            change(shops, site, insert(5, site))
        shops.run(site, *[insert(5, site)] * (not is_cut_off), move(5, key))
    clock.sleep(1)
    assert_sold(shops, {0: 0, 1: 0, 2: 0, 7: 1, 8: 1})


@either_site
def test_a_row_takes_the_key_of_a_deleted_one(shops, site):
    sell(shops, "leeds", 2, 5)
    shops.cluster.partition(["leeds"])
    change(shops, site, "delete from products where id = 2", "update products set id = 2 where id = 1")
    sell(shops, "leeds", 1, 3)
    assert_sold(shops, {0: 0, 2: 3})


def test_the_change_of_a_row_that_is_deleted_renames_no_later_row(shops):
    shops.cluster.partition(["leeds"])
    rename(shops, "leeds", (1, 7))
    change(shops, "leeds", "delete from products where id = 7")
    change(shops, "leeds", f"insert into products values (1, {OPENING}, 'Coffee')")
    assert_sold(shops, {0: 0, 1: 0, 2: 0})


@pytest.mark.parametrize("seed", long_seeds(range(16)))
def test_each_sale_counts_once_through_random_changes_and_outages(chain, monkeypatch, seed):
    monkeypatch.setattr(rename_requests, "ANSWERS_AT_ONCE", 2)
    shops, draw, sold = chain("leeds", "york", is_mesh=seed % 4 == 3), random.Random(seed), dict.fromkeys("012", 0)
    change(shops, "office", "update products set name = id")
    shops.agree()
    shops.cluster.delay = 0.04
    for step in range(50):
        site, name, chance = draw.choice(shops.sites), draw.choice("012"), draw.random()
        if chance < 0.5:
            shops.run(site, f"update products set stock = stock - {step} where name = '{name}'")
            sold[name] += step
        elif chance < 0.8:
            key = draw.randrange(6) if seed % 2 else 10 + step
            shops.run(site, f"update or ignore products set id = {key} where name = '{name}'")
        elif chance < 0.95:
            shops.cluster.heal() if chance < 0.88 else shops.cluster.partition([site])
        else:
            shops.hubs[site].stop()
            shops.start(site)
        clock.sleep(draw.choice([0.002, 0.05, 0.3, 1]))
    shops.cluster.heal()
    shops.agree()
    assert dict(shops.run("office", f"select name, {OPENING} - stock from products")) == sold
    assert [each for each in letters(shops).values() if "another record has that key" not in each] == []


# -- a site uses a key again before the office has freed it


def insert(id, name="Coffee"):
    return f"insert into products values ({id}, {OPENING - 1}, '{name}')"


def move(old, new):
    return f"update products set id = {new} where id = {old}"


def delete(id):
    return f"delete from products where id = {id}"


@pytest.mark.parametrize("is_answered", [False, True], ids=["offline", "answer under way"])
@pytest.mark.parametrize(
    ("later", "sold"),
    [
        (["update products set stock = stock - 4, name = null where id = 1"], {1: 5, 7: 3}),
        ([move(7, 8)], {1: 1, 8: 3}),
        ([move(7, 8), insert(7)], {1: 1, 7: 1, 8: 3}),
        ([move(1, 8), insert(1)], {1: 1, 7: 3, 8: 1}),
        ([move(1, 8), move(7, 1)], {1: 3, 8: 1}),
        ([delete(1)], {7: 3}),
        ([delete(7)], {1: 1}),
        ([delete(1), insert(1, "Mate")], {1: 1, 7: 3}),
    ],
    ids=["edited", "moved on", "both reused", "twice", "back", "deleted", "first deleted", "replaced"],
)
def test_a_branch_uses_a_key_again(shops, monkeypatch, later, sold, is_answered):
    shops.cluster.partition(["leeds"])
    sell(shops, "york", 1, 3)
    change(shops, "leeds", move(1, 7), insert(1))
    if is_answered:
        with monkeypatch.context() as patch:
            patch.setattr(rename_requests._Answer, "create", lambda *_: 0)
            patch.setattr(rename_requests._Answer, "give", lambda *_: 0)
            shops.cluster.heal()
            until(lambda: len(list(shops.hubs["office"].pipeline.state.bucket.keys(REQUESTS))) == 2, 60)
            shops.cluster.partition(["leeds"])
            shops.hubs["office"].stop()
        shops.start("office")
        until(lambda: len(shops.run("office", SOLD)) == 4, 60)
    change(shops, "leeds", *later)
    names = shops.run("leeds", "select id, name from products")
    assert_sold(shops, {0: 0, 2: 0} | sold)
    assert shops.run("york", "select id, name from products") == names
    change(shops, "leeds", "update products set stock = stock - 1 where id not in (0, 2)")
    assert_sold(shops, {0: 0, 2: 0} | {id: amount + 1 for id, amount in sold.items()})


@pytest.mark.parametrize("away", ["york", "leeds", "office"])
@pytest.mark.parametrize("is_mesh", [False, True], ids=["star", "mesh"])
def test_the_rows_that_have_had_one_key_keep_their_own_children(chain, away, is_mesh):
    shops = chain("leeds", "york", is_mesh=is_mesh)
    old = shops.check_out("york", [1])
    shops.agree()
    shops.cluster.partition([away])
    clock.sleep(10)
    shops.run("leeds", "pragma foreign_keys = on", move(1, 7), insert(1))
    new = shops.check_out("leeds", [1])
    clock.sleep(1)
    assert_sold(shops, {0: 0, 1: 2, 2: 0, 7: 1})
    assert dict(shops.run("office", "select parent, product from lines")) == {old: 7, new: 1}


@pytest.mark.parametrize(
    ("site", "remedy", "sold"),
    [("leeds", move(1, 8), {1: 0, 8: 1}), ("leeds", delete(1), {1: 0}), ("office", move(1, 8), {1: 1, 8: 0})],
)
def test_a_new_row_is_reported_while_its_key_cannot_be_freed(shops, site, remedy, sold):
    shops.cluster.partition(["leeds"])
    change(shops, "office", insert(7))
    change(shops, "leeds", move(1, 7), insert(1))
    shops.cluster.heal()
    until(lambda: any("has a new row under the key '1'" in each for each in letters(shops).values()), 120)
    change(shops, site, remedy)
    assert_sold(shops, {0: 0, 2: 0, 7: 1} | sold, "another record has that key")


@pytest.mark.parametrize("seed", long_seeds(range(12)))
def test_all_sites_follow_a_branch_that_uses_few_keys_at_random(chain, seed):
    shops, draw = chain("leeds", "york", is_mesh=seed % 4 == 3), random.Random(seed)
    shops.is_watched = False  # the stock of an empty table has no sum
    shops.cluster.delay, rows = 0.04, dict.fromkeys(range(3), (OPENING, "Tea"))
    for step in range(50):
        id, other, chance = draw.randrange(5), draw.randrange(5), draw.random()
        if chance < 0.15:
            shops.cluster.heal() if chance < 0.1 else shops.cluster.partition(["leeds"])
        elif id not in rows:
            shops.run("leeds", insert(id, step))
            rows[id] = OPENING - 1, str(step)
        elif other not in rows:
            shops.run("leeds", move(id, other))
            rows[other] = rows.pop(id)
        elif chance < 0.8:
            shops.run("leeds", delete(id))
            del rows[id]
        else:
            shops.run("leeds", f"update products set stock = stock - 1 where id = {id}")
            rows[id] = rows[id][0] - 1, rows[id][1]
        clock.sleep(draw.choice([0.002, 0.05, 0.1, 0.5]))
    assert_sold(shops, {id: OPENING - stock for id, (stock, _) in rows.items()})
    assert dict(shops.run("york", "select id, name from products")) == {id: name for id, (_, name) in rows.items()}


@pytest.mark.parametrize("away", ["york", "leeds", "office"])
@pytest.mark.parametrize("is_mesh", [False, True], ids=["star", "mesh"])
def test_rows_that_swap_keys_keep_their_own_children(chain, away, is_mesh):
    shops = chain("leeds", "york", is_mesh=is_mesh)
    products = {shops.check_out("york", [id]): 3 - id for id in (1, 2)}
    shops.agree()
    shops.cluster.partition([away])
    clock.sleep(10)
    shops.run("leeds", "pragma foreign_keys = on", move(1, 7), move(2, 1), move(7, 2))
    products |= {shops.check_out("leeds", [id]): id for id in (1, 1, 2)}
    clock.sleep(1)
    assert_sold(shops, {0: 0, 1: 3, 2: 2})
    assert dict(shops.run("office", "select parent, product from lines")) == products


def test_rows_whose_keys_are_shifted_keep_their_own_children(chain):
    """York moves the first row before it has heard that the second takes its key."""
    shops, lines = chain("leeds", "york", is_mesh=True), "select id, product from lines order by id"
    for site in "york", "leeds":
        shops.check_out(site, [0, 1, 2])
    shops.agree()
    shops.cluster.partition(["office"])
    clock.sleep(10)
    shops.run("leeds", "pragma foreign_keys = on", move(2, 3), move(1, 2), move(0, 1))
    shops.check_out("leeds", [1, 2])
    expected = shops.run("leeds", lines)
    clock.sleep(1)
    assert_sold(shops, {1: 3, 2: 3, 3: 2})
    assert shops.run("office", lines) == expected


def test_a_branch_keeps_its_sales_while_it_sees_an_outdated_record_under_their_key(shops):
    """Another node that merges can write the record which has left that key once more."""
    store, name = shops.hubs["york"].pipeline.state, merged_prefix("products")
    sell(shops, "york", 1, 5)
    rename(shops, "office", (2, 3))
    shops.agree()
    (vacated,) = store.rows.packed(name, ["2"])
    rename(shops, "office", (1, 2))
    shops.agree()
    shops.cluster.partition(["york"])
    (present,) = store.rows.packed(name, ["2"])
    clock.stall(*(f"writer/york/york.{table}.{table}" for table in TABLES))  # or it would delete the row
    store.rows.put_packed({name + "2": vacated})
    change(shops, "york", "update products set name = 'Jam' where id = 2")
    store.rows.put_packed({name + "2": present})
    clock.stall()
    sell(shops, "office", 2, 1)
    assert_sold(shops, {0: 0, 2: 6, 3: 0})


# -- a site gets its new keys within the transaction


@pytest.mark.parametrize(("source", "target"), [("office", "york"), ("york", "office"), ("york", "leeds")])
def test_a_new_key_arrives_under_a_deferred_foreign_key(chain, monkeypatch, source, target):
    monkeypatch.setitem(TABLES, "lines", TABLES["lines"].partition(" on ")[0] + " deferrable initially deferred")
    shops = chain("leeds", "york")
    shops.check_out(target, [1])
    shops.agree()
    change(shops, source, move(1, 7), "update lines set product = 7")
    assert_sold(shops, {0: 0, 2: 0, 7: 1})
    assert shops.run(target, "select product from lines") == [(7,)]


def test_the_office_answers_no_request_until_it_has_read_the_keys_that_it_has_handed_over(chain):
    shops = chain("leeds")
    clock.stall("stream/office")
    change(shops, "leeds", move(1, 7), insert(1))
    until(lambda: len(shops.run("office", SOLD)) == 4)
    rename(shops, "leeds", (1, 8))
    clock.sleep(5)
    clock.stall()
    assert_sold(shops, {0: 0, 2: 0, 7: 0, 8: 1})
