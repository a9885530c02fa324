"""What the contract leaves open about the simulator's systems: their journal, their faults and their accidents."""

import pytest

from crdtsync.devtools.hub_sim.systems import Cache, Database, Network, Refused
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.hub import Mark, Unavailable, Write, parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.kit.terms import TermOver

SCHEMA = """
    CREATE TABLE items (sku TEXT PRIMARY KEY, name TEXT UNIQUE);
    CREATE TABLE parts (id INTEGER PRIMARY KEY AUTOINCREMENT, sku REFERENCES items ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE seats (sku TEXT, name TEXT);
    CREATE UNIQUE INDEX seats_key ON seats (sku);
"""
HUB_FILE = """
    [entities.item.fields]
    name = {{ type = "string" }}
    [systems.erp]
    type = "{type}"
    [[flows]]
    system = "erp"
    entity = "item"
    direction = "{direction}"
    resource = "{table}"
    key = "sku"
"""


class Killed(BaseException):
    pass


class LeasedTerm:
    name, is_leased = "out/erp", True

    def __init__(self, token):
        self.token = token

    def require(self):
        pass


@pytest.fixture
def network(tmp_path):
    with Network(tmp_path, VirtualTime().clock()) as network:
        yield network


@pytest.fixture
def db(network):
    network["erp"] = Database(network, SCHEMA, deferred_keys={"seats"})
    return network["erp"]


def connect(network, table="items", direction="both"):
    text = HUB_FILE.format(type=network["erp"].TYPE, table=table, direction=direction)
    connector = new_connector(parse(text, network.folder / "hub.toml"), "erp")
    connector.clock = network.clock
    return connector


def write(connector, key, name=None, **more):
    data = {} if name is None else {"name": name}
    return connector.write(connector.flows[0], [Write(key, {"sku": key}, data, data, **more)])[0]


def insert(db, *keys, table="items"):
    for key in keys:
        with db.transaction() as transaction:
            transaction.insert(table, {"sku": key, "name": key.lower()} if table != "parts" else {"sku": key})


def keys(db, table="items"):
    return sorted(row["sku"] for row in db.rows(table))


def follow(network, table="items"):
    pages = connect(network, table).stream(None)
    next(pages)
    return pages


def test_simulations_in_two_folders_share_nothing_and_two_in_one_are_refused(network, db, tmp_path_factory):
    with Network(tmp_path_factory.mktemp("other")) as other:
        other["erp"] = Database(other, SCHEMA)
        write(connect(other), "A", "a")
        assert (keys(db), keys(other["erp"])) == ([], ["A"])
    with pytest.raises(ValueError, match="Another simulation"), Network(network.folder):
        pass


def test_a_refused_transaction_leaves_no_trace(db):
    insert(db, "A")
    with pytest.raises(Refused, match="FOREIGN KEY"), db.transaction() as transaction:
        transaction.insert("items", {"sku": "B"})
        transaction.insert("parts", {"sku": "C"})
    assert (keys(db), len(db.journal)) == (["A"], 1)


def test_the_journal_follows_rows_through_renames_and_names_cascades(network, db):
    insert(db, "A")
    insert(db, "A", table="parts")
    connector = connect(network)
    write(connector, "B", previous={"sku": "A"})
    write(connector, "B", deleted=True)
    insert(db, "B")
    item, part, new_item = dict.fromkeys(change.row for change in db.journal)
    assert [(change.row, change.by, change.cause, change.after and change.after["sku"]) for change in db.journal] == [
        (item, "application", "write", "A"),
        (part, "application", "write", "A"),
        (item, "hub", "write", "B"),
        (part, "hub", "cascade", "B"),
        (item, "hub", "write", None),
        (part, "hub", "cascade", None),
        (new_item, "application", "write", "B"),
    ]


def test_deleted_rows_are_put_back_with_their_cascades(network, db):
    insert(db, "A")
    insert(db, "A", table="parts")
    connector, deletion = connect(network), [Write("A", {"sku": "A"}, {}, {}, deleted=True)]
    (flow,) = connector.flows
    (row,), (cascaded,) = connector.look_up(flow, deletion), connector.cascaded_rows(flow, deletion)
    assert row.cascade == {"parts": 1}
    connector.write(flow, deletion)
    assert connector.count(flow, 10) == 0
    connector.put_back(flow, [row.content, cascaded.content])
    assert (keys(db), keys(db, "parts")) == (["A"], ["A"])
    assert [change.cause for change in db.journal[-2:]] == ["put_back", "put_back"]


def test_the_stream_marks_own_writes_and_splits_only_large_transactions(network, db):
    db.page_rows, pages = 2, follow(network)
    written = write(connect(network), "A", "a")
    with db.transaction() as transaction:
        for key in "BCD":
            transaction.insert("items", {"sku": key})
    own, first, last = next(pages), next(pages), next(pages)
    assert [(event.own, event.version) for event in own.events] == [(True, written.event.version)]
    assert (own.backlog.size, last.backlog.size) == (1, 0)
    assert (first.unfinished, first.position, last.unfinished) == (True, None, False)
    assert [(event.own, event.transaction) for event in first.events + last.events] == [
        (False, db.journal[-1].transaction)
    ] * 3


@pytest.mark.parametrize(
    ("table", "moves", "replaces"),
    [("items", [("A", "~spare0"), ("B", "A"), ("~spare0", "B")], True), ("seats", [("A", "B"), ("B", "A")], False)],
)
def test_a_swap_needs_a_spare_key_unless_the_key_is_deferred(network, db, table, moves, replaces):
    insert(db, "A", "B", table=table)
    pages = follow(network, table)
    with db.transaction() as transaction:
        transaction.swap(table, "sku", "A", "B")
    events = next(pages).events
    assert [(event.previous["sku"], event.data["sku"]) for event in events] == moves
    assert {event.replaces for event in events} == {replaces}
    assert {row["sku"]: row["name"] for row in db.rows(table)} == {"A": "b", "B": "a"}
    assert len({(change.row, change.after["name"]) for change in db.journal}) == 2


def test_rows_share_a_deferred_key_only_until_the_commit(network, db):
    insert(db, "A", table="seats")
    pages = follow(network, "seats")
    with db.transaction() as transaction:
        transaction.insert("seats", {"sku": "A", "name": "new"})
        transaction.update("seats", {"name": "a"}, {"sku": "B"})
    assert [event.previous for event in next(pages).events] == [{"sku": None}, {"sku": "A"}]
    for _ in range(2):
        with pytest.raises(Refused, match="UNIQUE"):
            insert(db, "A", table="seats")
    assert keys(db, "seats") == ["A", "B"]


def test_a_truncation_is_a_gap_and_the_reload_has_its_transaction(network, db):
    insert(db, "A")
    insert(db, "A", "A", table="parts")
    pages = follow(network)
    with db.transaction() as transaction:
        transaction.truncate("items", restart_ids=True)
        transaction.insert("items", {"sku": "B"})
        assert transaction.insert("parts", {"sku": "B"}) == {"id": 1, "sku": "B"}
    page = next(pages)
    (gap,), (event,) = page.gaps, page.events
    assert (gap.kind, gap.resource, gap.transaction, event.type) == ("emptied", "items", event.transaction, "insert")
    assert [change.table for change in db.journal if change.cause == "truncate"] == ["parts", "parts", "items"]


@pytest.mark.parametrize(("fault", "left"), [("fail_next_commit", []), ("lose_next_response", ["A"])])
def test_a_fault_strikes_the_next_commit_and_no_other(network, db, fault, left):
    connector = connect(network)
    getattr(db, fault)()
    with pytest.raises(Unavailable), connector.transaction():
        assert write(connector, "A", "a").status == "ok"
    assert keys(db) == left
    assert write(connector, "B", "b").status == "ok"


def test_an_open_transaction_is_hidden_from_others_and_a_kill_rolls_it_back(network, db):
    writer, other, calls = connect(network), connect(network), []

    def hook(call):
        if call.connector is writer:
            calls.append((call.method, call.commits, call.in_transaction))
            if call.method == "commit":
                assert db.is_locked
                assert next(other.scan(other.flows[0], None)).events == []
                with pytest.raises(Unavailable, match="locked"):
                    write(other, "B", "b")
                raise Killed

    network.before_call = hook
    with pytest.raises(Killed), writer.transaction():
        write(writer, "A", "a")
    assert calls == [("transaction", False, False), ("write", False, True), ("commit", True, True)]
    assert (db.is_locked, keys(db), db.journal) == (False, [], [])


def test_an_earlier_term_is_fenced_out(network, db):
    earlier, later = connect(network), connect(network)
    earlier.term, later.term = LeasedTerm(1), LeasedTerm(2)
    write(later, "A", "a")
    with pytest.raises(TermOver):
        write(earlier, "B", "b")
    assert keys(db) == ["A"]


ACCIDENTS = {  # the hub has read A and B, but not C
    "lost log": (lambda db, backup: db.lose_log(), "lost", "ABC"),
    "failover": (lambda db, backup: db.fail_over(), "failover", "ABC"),
    "failover that lacks what was not read": (lambda db, backup: db.fail_over(lost=1), "failover", "AB"),
    "failover that lacks what was read": (lambda db, backup: db.fail_over(lost=2), "restored", "A"),
    "snapshot": (lambda db, backup: db.restore(backup), "restored", "A"),
    "dump": (lambda db, backup: db.restore(backup, as_dump=True), "restored", "A"),
}


@pytest.mark.parametrize(("accident", "kind", "left"), ACCIDENTS.values(), ids=ACCIDENTS)
def test_an_accident_is_a_gap_after_which_versions_still_ascend(network, db, accident, kind, left):
    pages = follow(network)
    insert(db, "A")
    backup = db.back_up()
    insert(db, "B")
    read = next(pages)
    insert(db, "C")
    accident(db, backup)
    insert(db, "D")
    with pytest.raises(Unavailable):
        next(pages)
    connector = connect(network)
    pages = connector.stream(read.position)
    assert [gap.kind for gap in next(pages).gaps] == [kind]
    assert next(pages).events == []
    scanned = next(connector.scan(connector.flows[0], None)).events
    assert [event.data["sku"] for event in scanned] == [*left, "D"]
    assert scanned[0].version > read.events[-1].version
    transactions = {change.after["sku"]: change.transaction for change in db.journal if change.after}
    gone = sorted(set("ABC") - set(left))
    assert [change.before["sku"] for change in db.journal if change.by == "accident"] == gone
    assert db.undone == {transactions[key] for key in gone}
    assert {transactions["C"], transactions["D"]} <= db.missed.keys()


def test_the_log_is_kept_until_standbys_have_the_position_and_then_shows_a_restored_hub(network, db):
    connector, replicated = connect(network), [0]
    connector.replicated_until = lambda: replicated[0]
    pages = connector.stream(None)
    start = next(pages).position
    insert(db, "A")
    for until, gaps in (0, []), (float("inf"), ["lost"]):
        replicated[0] = until
        for _ in range(10):
            next(pages)
        restored = connect(network)
        restored.stream_position = lambda: start
        assert restored.identity().is_past_position == bool(gaps)
        assert [gap.kind for gap in next(restored.stream(start)).gaps] == gaps


def test_the_identity_tells_a_standby_a_clone_and_another_database_apart(network, db):
    connector = connect(network)
    connector.leave_mark(Mark("hub", "erp", 1))
    original = connector.identity()
    network["erp"] = db.clone()
    with pytest.raises(Unavailable):
        write(connector, "A", "a")
    clone = connector.identity()
    assert (clone.ids, clone.marks, clone.history) == (original.ids, original.marks, original.history)
    assert clone.instance != original.instance
    write(connector, "A", "a")
    assert keys(db) == []
    network["erp"].fail_over()
    assert connector.identity().predecessors == [original.history]
    network["erp"] = Database(network, SCHEMA)
    other = connector.identity()
    assert (other.ids != original.ids, other.marks, other.is_empty) == (True, [], True)


def test_the_cache_ignores_an_older_write_unless_it_is_forced(network):
    cache = network["erp"] = Cache(network)
    connector = connect(network, direction="out")
    write(connector, "A", deleted=True, version=2)
    write(connector, "A", "old", version=1)
    assert cache.records("items") == {}
    write(connector, "A", "old", version=1, forced=True)
    assert cache.records("items") == {"A": {"sku": "A", "name": "old"}}
