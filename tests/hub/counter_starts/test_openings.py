"""Counters with `start = "shared"` in databases that have rows before the hub follows them."""

import random
from decimal import Decimal

import pytest

import crdtsync
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.start_answers import resolve_all
from crdtsync.hub.operations.why import why
from crdtsync.hub.records import joining
from crdtsync.hub.records.stored import is_settled
from crdtsync.hub.stages.edits.records import RecordReader
from crdtsync.hub.stages.inbound.backfills import Backfills
from crdtsync.hub.stages.inbound.streams import PageReader
from crdtsync.hub.store import state
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.counter_starts.sites import all_have, sell
from tests.hub.helpers import flow, rows, until
from tests.hub.idleness import settle
from tests.hub.whole_databases.databases import has, init, status_of
from tests.lengths import first_few

SERVERS = [pytest.param(kind, marks=pytest.mark.long) for kind in ("postgres", "mariadb")]
KINDS = ["sqlite", *SERVERS]


@pytest.fixture
def held(monkeypatch):
    """The systems in this set are not scanned.  With "logs" in it, no log is read."""
    names, scan, read = set(), Backfills._scan, PageReader.read

    def late_scan(self, worker, route, *rest):
        while route.flow.system in names and not worker.stopping:
            yield 0.02
        yield from scan(self, worker, route, *rest)

    def late_read(self, method, worker):
        for step in read(self, method, worker):
            yield step
            while "logs" in names and not worker.stopping:
                yield 0.02

    monkeypatch.setattr(Backfills, "_scan", late_scan)
    monkeypatch.setattr(PageReader, "read", late_read)
    return names


def sides(question):
    return [side["value"] for side in question["sides"]]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("first", first_few(["log", "scan", "one site", "restart"], 2))
def test_sales_during_the_first_start_count_once(sites, held, kind, first):
    east = sites.stocked(kind, rows=4)
    sites.init(east, west := sites.from_dump(east))
    held |= set(sites.names[first == "one site" :])
    sites.start()
    held |= {"logs"} if first == "scan" else set()
    clock.sleep(1.5)
    sell(east, 1, 1), sell(east, 2, 5), sell(east, 2, 2)
    clock.sleep(0.5)
    if first == "restart":
        sites.start()
    sell(west, 1, 1), sell(west, 3, 4)
    clock.sleep(0.5)
    held &= {"logs"}
    clock.sleep(0.5)
    held.clear()
    all_have([east, west], [98, 93, 96, 100])
    assert sites.questions() == []
    until(lambda: not any(rows(sites.running, each) for each in (joining.JOINS, joining.OPENINGS, joining.AMOUNTS)))


@pytest.mark.parametrize("kind", SERVERS)
def test_both_sites_sell_throughout_a_long_first_start(sites, kind):
    east, levels, choice = sites.stocked(kind, rows=6000), [100] * 6000, random.Random(1)
    sites.init(east, west := sites.from_dump(east))
    sites.start()
    with east.cursor() as first, west.cursor() as second:
        while rows(sites.running, joining.JOINS):
            for cursor in (first, second):
                id = choice.randrange(1, len(levels), 97)
                cursor.execute(f"UPDATE stock SET quantity = quantity - 1 WHERE id = {id}")
                levels[id - 1] -= 1
            clock.sleep(0.005)
    assert min(levels) < 100 and sites.questions() == []
    all_have([east, west], levels)


@pytest.mark.parametrize(("choice", "level"), [({"side": "east"}, 93), ({"side": "west"}, 83), ({"value": 50}, 43)])
def test_different_values_wait_for_an_answer_that_keeps_later_sales(sites, choice, level):
    east = sites.stocked()
    sell(west := sites.from_dump(east), 1, 10)
    sites.init(east, west)
    sites.start()
    (question,) = sites.questions()
    assert (question["kind"], question["field"], sides(question)) == ("start", "quantity", [100, 90])
    sell(east, 1, 3), sell(west, 1, 4), sell(east, 2, 1), sell(west, 3, 1)
    sites.start()
    all_have([east], [97, 99, 99]), all_have([west], [86, 99, 99])
    assert any("different values at the start: 1." in each for each in status_of(sites.running)["warnings"])
    assert f"Conflict {question['id']} (start) is open." in str(why(sites.store, "stock:1"))
    sites.answer(question, **choice)
    all_have([east, west], [level, 99, 99])
    sell(west, 1, 1)
    all_have([east, west], [level - 1, 99, 99])
    assert sites.questions() == []


def test_a_value_that_the_other_site_reaches_later_is_still_a_question(sites, held):
    east = sites.stocked()
    sell(west := sites.from_dump(east), 1, 2)
    sites.init(east, west)
    held.add("west")
    sites.start()
    sell(east, 1, 2)
    clock.sleep(2)
    held.clear()
    sites.answer(*sites.questions(), side="west")
    all_have([east, west], [96, 100, 100])


@pytest.mark.long
@pytest.mark.parametrize("is_late", [False, True])
def test_two_sites_that_differ_from_a_third_need_one_answer(sites, held, is_late):
    east = sites.stocked()
    sell(west := sites.from_dump(east), 1, 10)
    sites.init(east, west, north := sites.from_dump(west, "north"))
    held |= {"north"} if is_late else set()
    sites.start()
    clock.sleep(3)
    sites.answer(*rows(sites.running, state.OPEN_CONFLICTS), side="west")
    held.clear()
    assert sites.questions() == []
    all_have([east, west, north], [90, 100, 100])


@pytest.mark.threads
@pytest.mark.long
def test_one_command_answers_for_all_rows(sites):
    east = sites.stocked(rows=600)
    (west := sites.from_dump(east)).run("UPDATE stock SET quantity = 200 + id")
    sites.init(east, west)
    sites.start()
    id = sites.questions()[0]["id"]
    with pytest.raises(Rejected, match="no side 'south'"):
        resolve_all(sites.store, id, side="south", by="ann", reason="Counted")
    sell(east, 1, 5)
    options = ["--side", "west", "--all", "--reason", "Counted"]
    with crdtsync.serve(sites.running.node) as server:
        done = call("hub", "conflicts", "resolve", id, *options, "--node", server.address)
    assert done.code == 0 and "resolved: 600" in done.out, done.err
    all_have([east, west], [196, *range(202, 801)])
    assert sites.questions() == []


def test_choosing_one_of_two_old_rows_keeps_the_sales_of_both(sites):
    east = sites.stocked(key="int")  # which SQLite does not generate
    sites.init(east, west := sites.from_dump(east))
    west.run("UPDATE stock SET name = 'other' WHERE id = 1")
    sites.start()
    (question,) = sites.questions()
    sell(east, 1, 1), sell(west, 1, 2)
    settle(sites.running)
    sites.answer(question, side="west")
    has(east, "SELECT name FROM stock WHERE id = 1", [("other",)])
    all_have([east, west], [97, 100, 100])


def test_a_question_ends_with_its_row(sites):
    east = sites.stocked()
    sell(west := sites.from_dump(east), 1, 10)
    sites.init(east, west)
    sites.start()
    assert sites.questions()
    west.run("DELETE FROM stock WHERE id = 1")
    all_have([east], [100, 100])
    assert sites.questions() == []


@pytest.mark.parametrize("kind", KINDS)
def test_a_database_joins_later_from_a_dump(sites, held, kind):
    east = sites.stocked(kind)
    sites.init(east, west := sites.empty(kind, "west"))
    sites.start()
    all_have([west], [100, 100, 100])
    sell(west, 1, 10)
    all_have([east], [90, 100, 100])
    sites.stop()
    sell(east, 2, 20)  # which the dump has, and the hub has not read
    north = sites.from_dump(east, "north")
    sell(east, 3, 30)  # which the dump lacks
    clock.sleep(1.1)
    sites.init(east, north)
    held.add(sites.names[2])
    sites.start()
    sell(east, 1, 1), sell(west, 1, 2), sell(west, 2, 1), sell(north, 1, 4), sell(north, 3, 5)
    clock.sleep(1)
    held.clear()
    (question,) = sites.questions()
    assert sides(question) == [70, 70, 100]
    sell(west, 3, 1)
    all_have([east, west], [83, 79, 64]), all_have([north], [83, 79, 95])
    assert resolve_all(sites.store, question["id"], side=sites.names[0], by="ann", reason="Old dump").answered == 1
    all_have([east, west, north], [83, 79, 64])


@pytest.mark.parametrize("kind", KINDS)
def test_one_edit_of_the_file_adds_a_counter_and_a_dump(sites, held, kind):
    east = sites.stocked(kind)
    init(sites.folder, east, west := sites.from_dump(east), options=["--two-way"])
    sites.start()
    assert sites.questions() == []
    sell(west, 1, 10)
    all_have([east], [90, 100, 100])
    sites.init(east, north := sites.from_dump(east, "north"))
    held.add(sites.names[2])
    sites.start()
    clock.sleep(1)
    sell(east, 1, 1), sell(west, 1, 2), sell(north, 1, 4), sell(east, 2, 1)
    held.clear()
    all_have([east, west, north], [83, 99, 100])
    assert sites.questions() == []


def test_a_copy_that_is_behind_becomes_two_way_while_it_sells(sites, held):
    east = sites.stocked()
    sites.init(east, west := sites.empty("sqlite", "west"), direction="--one-way")
    sites.start()
    all_have([west], [100, 100, 100])
    sites.stop()
    sell(east, 1, 1), sell(east, 2, 5)
    sites.init(east, west)
    held.add("west")
    sites.start()
    clock.sleep(1)
    sell(west, 1, 1)
    clock.sleep(1)
    held.clear()
    all_have([east, west], [98, 95, 100])
    assert sites.questions() == []


@pytest.mark.long
@pytest.mark.parametrize("is_staggered", [False, True])
def test_nodes_that_each_read_one_database_count_its_rows_once(virtual_cluster, hub, sites, held, is_staggered):
    """Hubs that start at the same moment each merge for a while."""
    east = sites.stocked(key="int")
    held |= {"east", "west"} if is_staggered else set()
    sell(west := sites.from_dump(east), 3, 10)
    sites.init(east, west)
    text = sites.text
    for number, name in enumerate(sites.names, 1):
        text = text.replace(f"[systems.{name}]", f'[systems.{name}]\nnodes = ["node{number}"]')
    sites.running, *_ = [hub(text, node=node) for node in virtual_cluster(3)]
    clock.sleep(5)
    held.clear()
    until(lambda: rows(sites.running, state.OPEN_CONFLICTS), 60)
    sell(east, 1, 1), sell(west, 1, 2), sell(east, 3, 1)
    sites.answer(*rows(sites.running, state.OPEN_CONFLICTS), side="west")
    all_have([east, west], [97, 100, 89])


def test_with_an_added_start_different_values_add_up(sites):
    east = sites.stocked()
    sell(west := sites.from_dump(east), 1, 10)
    sites.init(east, west)
    text = sites.text.replace('"sum"', '"sum", start = "added"')
    (sites.folder / "hub.toml").write_text(text)
    sites.start()
    all_have([east, west], [190, 100, 100])


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("type", ["decimal(10, 2)", "decimal(20, 2)"])
def test_decimals_stay_exact_beside_sqlite(sites, kind, type):
    east = sites.stocked(kind, rows=1, type=type)
    sites.init(east, west := sites.empty("sqlite", "west"))
    sites.start()
    has(west, "SELECT count(*) FROM stock", [(1,)])
    for amount in ("99.1", "0.2", "0.6"):
        sell(west, 1, amount)
    sell(east, 1, "0.04")
    for each in (east, west):
        until(lambda each=each: Decimal(str(each.run("SELECT quantity FROM stock")[0][0])) == Decimal("0.06"))
    assert sites.store.bucket.map("stock:1").value["quantity"] == Decimal("0.06")


@pytest.mark.long
def test_three_kinds_of_database_share_their_start(sites, held):
    databases = [sites.stocked(kind, type="decimal(10, 2)") for kind in ("mariadb", "postgres", "sqlite")]
    sites.init(*databases)
    held |= set(sites.names)
    sites.start()
    for each in databases:
        sell(each, 1, "0.1"), sell(each, 1, "0.9")
    held.clear()
    all_have(databases, [97, 100, 100])
    assert sites.questions() == []


@pytest.mark.long
def test_partitions_compare_their_own_rows(sites, held):
    east = sites.stocked(key="int")
    sites.init(east, west := sites.from_dump(east))
    systems, entity = sites.text.partition("[[flows]]")[0], sites.text[sites.text.index("[entities.stock]") :]
    flows = "".join(flow(name, "both", entity="stock") for name in sites.names)
    (sites.folder / "hub.toml").write_text(f"{systems}{flows}{entity}partitions = 2\n")
    held |= set(sites.names)
    sites.start()
    clock.sleep(3)
    sell(east, 1, 1), sell(west, 1, 1), sell(west, 2, 4)
    held.clear()
    all_have([east, west], [98, 96, 100])


@pytest.mark.parametrize("late", ["east", "west"])
def test_rows_that_come_go_and_move_during_the_first_start(sites, held, late):
    east = sites.stocked(key="int", rows=4)
    sites.init(east, west := sites.from_dump(east))
    held.add(late)
    sites.start()
    clock.sleep(2)
    west.run("DELETE FROM stock WHERE id = 1", "REPLACE INTO stock VALUES (2, 'item 2', 100)")
    west.run("BEGIN", "DELETE FROM stock WHERE id = 3", "INSERT INTO stock VALUES (3, 'item 3', 100)", "COMMIT")
    sell(west, 4, 1), west.run("UPDATE stock SET id = 5 WHERE id = 4")
    for each in (east, west):
        each.run("INSERT INTO stock VALUES (6, 'new', 1)")
    clock.sleep(2)
    held.clear()
    all_have([east, west], [100, 100, 99, 2])
    assert sites.questions() == []


def test_a_null_gives_way_to_a_value_and_otherwise_stays(sites):
    east = sites.stocked()
    west = sites.from_dump(east)
    east.run("UPDATE stock SET quantity = NULL WHERE id != 1")
    west.run("UPDATE stock SET quantity = NULL WHERE id != 2")
    sites.init(east, west)
    sites.start()
    all_have([east, west], [100, 100, None])


@pytest.mark.parametrize("is_dump", [False, True])
def test_records_end_up_settled(sites, is_dump):
    east = sites.stocked()
    sites.init(east, west := sites.from_dump(east) if is_dump else sites.empty("sqlite", "west"))
    sites.start()
    all_have([west], [100, 100, 100])
    sell(east, 1, 1), sell(west, 1, 2), sell(west, 2, 1)
    all_have([east, west], [97, 99, 100])
    until(lambda: all(map(is_settled, sites.store.rows.packed(state.merged_prefix("stock"), ["1", "2", "3"]))))


@pytest.mark.parametrize("kind", KINDS)
def test_a_first_copy_into_an_empty_database_is_compiled(sites, monkeypatch, kind):
    staged, take = [], RecordReader.take
    monkeypatch.setattr(RecordReader, "take", lambda *arguments: staged.append(1) or take(*arguments))
    sites.init(sites.stocked(kind, rows=50), west := sites.empty(kind, "west"))
    sites.start()
    all_have([west], [100] * 50)
    settle(sites.running)
    assert not staged


def test_the_plan_for_a_dump_overwrites_no_counter(sites):
    east = sites.stocked()
    sell(west := sites.from_dump(east), 1, 10)
    assert "the same but for their counters: 1" in sites.init(east, west).err
    done = call("hub", "plan", str(sites.folder / "hub.toml"), "--first-start")
    assert "such as quantity of stock:1" in done.out and "0 to change" in done.out, done.out


@pytest.mark.long
def test_long_decimals_are_compared_exactly(sites):
    east = sites.stocked("postgres", rows=1, type="numeric(40, 2)")
    east.run(f"UPDATE stock SET quantity = {10**35 + 1}")
    west = sites.from_dump(east)
    sites.init(east, west)
    sites.start()
    assert not sites.questions()
    sell(west, 1, 2)
    all_have([east, west], [10**35 - 1])
