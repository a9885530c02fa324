"""The hub forgets only what a count has superseded, and a ledger of any length follows its record."""

from contextlib import closing, contextmanager
from itertools import count, product

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.errors import ValueTooLarge
from crdtsync.handles.batches import Batch
from crdtsync.hub.runtime.merging import _follow_records
from crdtsync.hub.runtime.upkeep.retention import Retainer
from crdtsync.hub.stages.commit import long_ledgers
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.driven import DrivenHub, hub_file, in_transaction
from tests.hub.helpers import flow, worker_for
from tests.web.light.device import Device, op
from tests.web.serving import served

RETENTION = "\n[hub.retention]\nmovements = '30s'\n"
SMALL_BATCHES = {"batch_bytes_max": 1 << 16, "value_bytes_max": 1 << 15}
ENTITY = "fields = { x = 'lww', n = { merge = 'ledger' } }"
SALES = "[systems.s]\ntype = 'tests.hub.fakes:Log'" + flow(
    "s", "in", "key = 'sku'\nmovements = { field = 'n', sign = -1, at = 'at' }"
)


@pytest.fixture
def limits():
    return {}


@pytest.fixture
def hub(limits):
    with clock.made_virtual(seed=1), clock.open_node(cluster=SMALL_BATCHES | limits) as node:
        hub = DrivenHub(node, hub_file(ENTITY, a="in") + SALES + RETENTION)
        hub.a.read(hub.a.put("K", x=1, n=10_000))
        clock.sleep(10)
        yield hub


def sell(hub, id, amount, at):
    hub.s.read(hub.s.emit(id, {"sku": "K", "amount": amount, "at": at}))


def stock(hub, key="K"):
    return hub.node.map(f"item:{key}").ledger("n")


def level(hub, key="K"):
    hub.merge(key)
    return hub.merged(key).values["n"]


def sweep(hub, seconds_later):
    clock.sleep(seconds_later)
    list(Retainer(hub.pipeline).run(worker_for(hub.pipeline)))


def test_movements_that_arrive_after_the_retention_count_once(hub):
    sold = clock.time()
    sell(hub, "order", 3, sold)
    stock(hub).post("till", -10)
    sweep(hub, 40)
    stock(hub).post("late till", -100, at=sold)
    stock(hub).post("till", -10)
    assert level(hub) == 10_000 - 113
    sell(hub, "late order", 1000, sold)
    sell(hub, "order", 2, sold)
    assert (level(hub), hub.letters) == (10_000 - 1112, [])


@pytest.mark.parametrize("key", ["K", "M"])
def test_a_document_is_forgotten_once_it_is_old_and_a_count_has_superseded_it(hub, key):
    def kept():
        return len(stock(hub, key).entries) - 1, len(hub.rows(state.DOCUMENTS))

    sold = clock.time()
    sell(hub, "order", 3, sold)
    stock(hub).post("till", -10)
    if key != "K":
        hub.a.read(hub.a.move("K", key))
    sweep(hub, 40)
    assert kept() == (2, 1)
    sell(hub, "recent order", 1, clock.time())
    clock.sleep(10)
    hub.a.read(hub.a.put(key, n=50))
    sweep(hub, 1)
    assert kept() == (1, 1)
    sweep(hub, 30)
    assert kept() == (0, 0)
    sell(hub, "order", 3, sold)
    stock(hub, key).post("till", -10, at=sold)
    assert (level(hub, key), hub.letters) == (50, [])


def test_the_changes_of_a_stock_column_are_freed_once_a_count_has_superseded_them(hub):
    hub.restart(hub_file(ENTITY, a="both\ncounts = 'differences'") + RETENTION)
    hub.a.read(hub.a.put("K", n=9990))
    sweep(hub, 40)
    assert [entry.get("amount") for entry in stock(hub).entries] == [None, -10]
    stock(hub).count(50)
    sweep(hub, 1)
    assert (len(stock(hub).entries), level(hub)) == (1, 50)


@pytest.fixture
def first_sale(hub, monkeypatch):
    """The time of the first of 2,000 sales, which do not fit into one batch."""
    monkeypatch.setattr(long_ledgers, "STEP", 100)
    first = clock.time()
    stock(hub).post("counted", -5, at=first - 100)
    for number in range(2000):
        stock(hub).post(f"sale {number}", -1, at=first + number // 70)
    clock.sleep(40)
    assert level(hub) == 8000
    return first


def test_a_long_ledger_is_renamed_with_all_its_movements(hub, first_sale):
    counted_at = stock(hub).counted_at
    hub.a.read(hub.a.move("K", "M"))
    assert (hub.records, stock(hub, "M").counted_at) == ({"M": {"x": 1, "n": 8000}}, counted_at)
    stock(hub, "M").post("sale 0", -1)
    stock(hub, "M").post("counted", -5)
    stock(hub, "M").post("late", -10, at=first_sale)
    assert (level(hub, "M"), hub.letters) == (7990, [])


@pytest.mark.parametrize("limits", [{"batch_bytes_max": 3 << 19}])
def test_a_long_ledger_is_renamed_from_a_key_that_the_store_abbreviates(hub, first_sale):
    hub.a.read(hub.a.move("K", long_key := "k" * hub.store.bucket.key_bytes_max))
    hub.a.read(hub.a.move(long_key, "M"))
    assert (hub.records, hub.letters) == ({"M": {"x": 1, "n": 8000}}, [])


def test_ledgers_that_exceed_a_batch_only_together_are_renamed(hub, monkeypatch):
    monkeypatch.setattr(long_ledgers, "STEP", 100)
    names = [f"n{number}" for number in range(20)]
    hub.restart(hub_file(ENTITY[:-2] + "".join(f", {name} = 'ledger'" for name in names) + " }", a="in"))
    for name in names:
        for number in range(100):
            hub.node.map("item:K").ledger(name).post(f"sale {number}", -1)
    hub.a.read(hub.a.move("K", "M"))
    assert ([hub.node.map("item:M").ledger(name).value for name in names], hub.letters) == ([-100] * 20, [])
    assert hub.node.map("item:M").ledger("n0").counted_at is None


def test_a_long_ledger_moves_to_its_first_location(hub, first_sale):
    entity = ENTITY.replace("'ledger'", "'ledger', locations = ['north', 'south']")
    hub.restart(hub_file(entity, a="in\nmap = { x = 'x' }"))
    assert (level(hub), stock(hub).exists, hub.records["K"]["n"]) == (8000, False, 8000)


def test_a_long_ledger_is_deleted_with_its_record(hub, first_sale):
    hub.a.read(hub.a.delete("K"))
    assert (hub.records, stock(hub).exists, hub.letters) == ({}, False, [])


@contextmanager
def before_batches(hub, action):
    """Call `action` with the number of each batch, once the hub has read what it needs for that."""
    numbers = count()

    def preceded(batch):
        def begin(*arguments, **options):
            action(next(numbers))
            return batch(*arguments, **options)

        return begin

    with pytest.MonkeyPatch.context() as patch:
        for name in "batch", "checked_batch":
            patch.setattr(hub.store.bucket, name, preceded(getattr(hub.store.bucket, name)))
        yield


def present_stock(hub):
    return stock(hub, "M" if "x" in hub.node.map("item:M") else "K")


# 500 sales take the batch that is too large, 5 that shorten the ledger, the rename, and 6 that put the movements back.
@pytest.mark.parametrize(("sales", "step"), [(5, 0), *((500, step) for step in range(13))])
def test_posts_before_any_batch_of_a_rename_have_their_usual_effect(hub, monkeypatch, sales, step):
    monkeypatch.setattr(long_ledgers, "STEP", 100)
    first, unmoved = clock.time(), hub.node.ledger("unmoved")
    unmoved.count(10_000, at=stock(hub).counted_at)
    for ledger, number in product([stock(hub), unmoved], range(sales + 1)):
        ledger.post(f"sale {number}", -1, at=first + number / 100 if number else first - 100)
    clock.sleep(40)
    assert level(hub) == 10_000 - sales

    def post(batch):
        now = clock.time()
        for ledger in (present_stock(hub), unmoved) if batch == step else ():
            ledger.post("new", -7, at=first + 30)
            ledger.post("sale 0", -1)  # a repeat of one that the count has superseded
            for number in range(1, sales, 50):
                ledger.post(f"sale {number}", -3)
                ledger.post(f"sale {number + 1}", 0)
                ledger.post(f"sale {number + 2}", -5, at=first + 20)
                ledger.post(f"sale {number + 3}", -1, at=first - 50)
                ledger.post(f"sale {number + 4}", -1, at=now)

    with before_batches(hub, post):
        hub.a.read(hub.a.move("K", "M"))
    assert len(unmoved.entries) == sales + 3
    assert (stock(hub, "M").entries, stock(hub).exists, rows_set_aside(hub)) == (unmoved.entries, False, [])
    assert (level(hub, "M"), hub.letters) == (unmoved.value, [])


@pytest.mark.parametrize("step", [1, 3, 6, 7, 9, 12])
def test_posts_on_a_node_that_is_cut_off_during_a_rename_keep_their_times(monkeypatch, step):
    monkeypatch.setattr(long_ledgers, "STEP", 100)
    names = ["office", "till"]
    with clock.made_virtual(seed=1), SimulatedCluster(clock.virtual, names, cluster=SMALL_BATCHES) as cluster:
        hub, till = DrivenHub(cluster.node("office"), hub_file(ENTITY, a="in")), cluster.node("till")
        hub.a.read(hub.a.put("K", x=1, n=10_000))
        first, unmoved = clock.time() + 1, hub.node.ledger("unmoved")
        clock.sleep(40)
        for ledger in stock(hub), unmoved:
            for number in range(501):
                ledger.post(f"sale {number}", -1, at=first + number / 100)
            ledger.count(50, at=first + 2)

        def post(batch):
            if batch == step:
                clock.until(cluster.is_converged, 10)
                cluster.partition(["till"])
                key = "M" if "x" in till.map("item:M") else "K"
                for ledger, number in product([till.map(f"item:{key}").ledger("n"), till.ledger("unmoved")], range(50)):
                    ledger.post(f"sale {number * 10}", -1)
                    ledger.post(f"sale {number * 10 + 1}", -3)

        with before_batches(hub, post):
            hub.a.read(hub.a.move("K", "M"))
        cluster.heal()
        clock.until(cluster.is_converged, 60)
        hub.merge("K")
        assert unmoved.value == 50 - 300 - 30 * 2
        assert (stock(hub, "M").entries, level(hub, "M")) == (unmoved.entries, unmoved.value)


@contextmanager
def before_commits(hub, action):
    """Call `action` with the number of each batch, once the hub has built it and before it takes the store's lock."""
    numbers, apply = count(), Batch.apply_batch

    def preceded(batch, *arguments):
        action(next(numbers))
        apply(batch, *arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Batch, "apply_batch", preceded)
        yield


def post_sales(ledger, sales):
    for number in range(sales):
        ledger.post(f"sale {number}", -1)


@pytest.mark.parametrize("sales", [5, 2000])
def test_a_product_that_sells_before_every_batch_is_renamed(hub, monkeypatch, sales):
    monkeypatch.setattr(long_ledgers, "STEP", 100)
    post_sales(stock(hub), sales)
    late = []

    def sell_one(batch):
        late.append(batch)
        present_stock(hub).post(f"late {batch}", -1)

    with before_commits(hub, sell_one):
        hub.a.read(hub.a.move("K", "M"))
    assert late
    assert (level(hub, "M"), list(hub.records), hub.letters) == (10_000 - sales - len(late), ["M"], [])


@pytest.mark.parametrize("sales", [5, 2000])
def test_posts_to_a_former_key_are_passed_on_while_more_arrive(hub, monkeypatch, sales):
    monkeypatch.setattr(long_ledgers, "STEP", 100)
    hub.a.read(hub.a.move("K", "M"))
    unmoved = hub.node.ledger("unmoved")
    for ledger in stock(hub), unmoved:
        post_sales(ledger, sales)

    def post(batch):
        for ledger in stock(hub), unmoved:
            ledger.post(f"late {batch}", -10)
            ledger.post(f"sale {batch * 7}", -2)

    with before_commits(hub, post):
        hub.merge("K")
    assert len(stock(hub, "M").entries) - 1 == len(unmoved.entries) > sales
    assert (level(hub, "M"), list(hub.records), rows_set_aside(hub)) == (10_000 + unmoved.value, ["M"], [])


def test_a_retry_under_a_former_key_does_not_count_again_after_a_stock_take(hub):
    stock(hub).post("sale", -10)
    hub.a.read(hub.a.move("K", "M"))
    clock.sleep(1)
    stock(hub, "M").count(50)
    clock.sleep(1)
    stock(hub).post("sale", -10)
    hub.merge("K")
    assert (level(hub, "M"), list(hub.records)) == (50, ["M"])


@pytest.mark.parametrize("written", [{"x": 2}, {}])
def test_a_ledger_that_begins_under_a_former_key_during_its_merge_is_passed_on(hub, written):
    hub.restart(hub_file(ENTITY[:-2] + ", other = 'ledger' }", a="in"))
    hub.a.read(hub.a.move("K", "M"))
    former = hub.node.map("item:K")
    if written:
        former.update(written)
    else:
        former.ledger("other").post("first", -1)
    with before_commits(hub, lambda batch: stock(hub).post("late", -10)):
        hub.merge("K", stored_at=1)  # which is before the record has left
    assert (level(hub, "M"), list(hub.records)) == (9990, ["M"])


def test_a_kill_while_posts_are_passed_on_undoes_no_later_correction(hub, monkeypatch):
    monkeypatch.setattr(long_ledgers, "STEP", 100)
    hub.a.read(hub.a.move("K", "M"))
    post_sales(stock(hub), 2000)

    def die(batch):
        if batch == 5:
            raise Killed

    with before_batches(hub, die), pytest.raises(Killed):
        hub.merge("K")
    hub.restart()
    stock(hub, "M").post("sale 0", -101)
    hub.merge("K")
    assert (level(hub, "M"), list(hub.records)) == (7900, ["M"])


def test_two_long_ledgers_follow_a_swap_of_their_keys(hub, monkeypatch):
    monkeypatch.setattr(long_ledgers, "STEP", 100)
    hub.a.read(hub.a.put("M", x=2, n=5000))
    post_sales(stock(hub), 1000)
    post_sales(stock(hub, "M"), 800)
    entries = stock(hub).entries, stock(hub, "M").entries
    to_m = hub.a.emit("M", hub.a.rows["K"], type="update", previous={"id": "K"})
    to_k = hub.a.emit("K", hub.a.rows["M"], type="update", previous={"id": "M"})
    hub.a.read(*in_transaction(to_m, to_k))
    assert (stock(hub, "M").entries, stock(hub).entries) == entries
    assert (hub.records, rows_set_aside(hub)) == ({"K": {"x": 2, "n": 4200}, "M": {"x": 1, "n": 9000}}, [])


def test_a_sale_from_a_fast_clock_moves_with_a_long_ledger(hub, first_sale):
    stock(hub).post("ahead", -10, at=clock.time() + 3600)
    hub.a.read(hub.a.move("K", "M"))
    assert level(hub, "M") == 7990


class Killed(BaseException):
    pass


def kill(hub, event, *, after_steps):
    """Read an event, and restart in place of the batch that follows so many."""

    def die(batch):
        if batch >= after_steps:
            raise Killed

    with before_batches(hub, die), pytest.raises(Killed):
        hub.a.read(event)
    hub.restart()


def start_merging(hub):
    with closing(_follow_records(hub.pipeline, "item", worker_for(hub.pipeline))) as task:
        next(task)


def rows_set_aside(hub):
    return hub.rows(state.ROOT + "set-aside/")


# The batch that is too large, 20 that shorten the ledger, the rename, and 21 that put the movements back.
@pytest.mark.parametrize(("steps", "key"), [(2, "K"), (21, "K"), (22, "M"), (23, "M"), (41, "M"), (42, "M")])
def test_a_kill_between_the_steps_of_a_rename_loses_no_movement(hub, first_sale, steps, key):
    entries, event = stock(hub).entries, hub.a.move("K", "M")
    kill(hub, event, after_steps=steps)
    assert level(hub, key) == 8000
    start_merging(hub)
    assert (stock(hub, key).entries, rows_set_aside(hub)) == (entries, [])
    hub.a.read(event)
    assert (hub.records, stock(hub, "M").entries) == ({"M": {"x": 1, "n": 8000}}, entries)


@pytest.mark.parametrize("steps", [2, 20, 21])
def test_posts_and_renames_before_an_interrupted_rename_is_finished_count_once(hub, first_sale, steps):
    kill(hub, event := hub.a.move("K", "M"), after_steps=steps)
    stock(hub).post("sale 0", -1)
    stock(hub).post("counted", -5)
    stock(hub).post("sale 1", -101, at=first_sale)
    stock(hub).post("late", -10, at=first_sale)
    hub.a.read(event)
    hub.a.read(hub.a.move("M", "N"))
    start_merging(hub)
    assert (level(hub, "N"), len(stock(hub, "N").entries), rows_set_aside(hub)) == (7890, 2003, [])


@pytest.mark.parametrize("key", ["K", "M"])
def test_a_retry_before_an_interrupted_rename_is_finished_changes_nothing(hub, first_sale, key):
    entries = stock(hub).entries
    kill(hub, hub.a.move("K", "M"), after_steps=22)
    stock(hub, key).post("counted", -5)
    hub.merge(key)
    assert level(hub, "M") == 8000
    start_merging(hub)
    assert stock(hub, "M").entries == entries


def test_a_browsers_correction_during_a_rename_keeps_the_time(hub, first_sale):
    kill(hub, hub.a.move("K", "M"), after_steps=22)
    device = Device()
    device.write(op("ledger.post", "item:M", ["counted", -6], field=["n"]), at=int(clock.time() * 1000))
    with served(hub.node) as api:
        device.upload(api)
    start_merging(hub)
    assert (stock(hub, "M").entries[1]["amount"], level(hub, "M")) == (-6, 8000)


def test_a_kill_during_a_deletion_brings_no_movement_back(hub, first_sale):
    kill(hub, hub.a.delete("K"), after_steps=22)
    start_merging(hub)
    assert (hub.records, stock(hub).exists, rows_set_aside(hub)) == ({}, False, [])


def test_a_refused_rename_leaves_a_long_ledger_as_it_was(hub, first_sale, monkeypatch):
    entries, write = stock(hub).entries, Committer._write_checked

    def refuse_when_short(committer, work, parts, *rest):
        if any(part.delete for part in parts) and len(stock(hub).entries) < 2000:
            raise ValueTooLarge("The record is too large.")
        write(committer, work, parts, *rest)

    monkeypatch.setattr(Committer, "_write_checked", refuse_when_short)
    hub.a.read(hub.a.move("K", "M"))
    assert (stock(hub).entries, len(hub.letters)) == (entries, 1)
