"""Which tables and changes depend on each other by the target's keys, and the order that follows from that."""

import sqlite3
from contextlib import closing, nullcontext
from types import SimpleNamespace

import pytest

from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Result, Write
from crdtsync.hub.kit.row_locks import RowLocks
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.stages.outbound.batches import Part
from crdtsync.hub.stages.outbound.dues import Due
from crdtsync.hub.stages.outbound.ordered import cycles
from crdtsync.hub.stages.outbound.ordered.at_once import AtOnce
from crdtsync.hub.stages.outbound.ordered.locking import Locking
from crdtsync.hub.stages.outbound.ordered.tables import Tables, first_copy_awaited_by
from crdtsync.hub.stages.outbound.ordered.ties import FlowTies, ties_of_lock, transaction_ties
from crdtsync.hub.stages.outbound.ordered.waiting import Waiting
from crdtsync.hub.store.logs.boundaries import Stamp
from crdtsync.hub.store.logs.change_log import Change
from tests.hub.helpers import flow, worker_for
from tests.hub.stepped import stepped_hubs

SCHEMA = {
    "parts": "id text, line text REFERENCES lines ON UPDATE CASCADE, PRIMARY KEY (id, line)",
    "lines": "id text PRIMARY KEY, sale text REFERENCES sales ON DELETE CASCADE, note text",
    "sales": "id text PRIMARY KEY, person text REFERENCES people ON DELETE RESTRICT",
    "visits": "id text PRIMARY KEY, person text REFERENCES people ON DELETE SET NULL",
    "people": "id text PRIMARY KEY, mail text UNIQUE, boss text REFERENCES people, note text",
    "staff": "id text PRIMARY KEY, shop text NOT NULL REFERENCES shops",
    "shops": "id text PRIMARY KEY, manager text REFERENCES staff",
}


@pytest.fixture(scope="module")
def database(tmp_path_factory):
    path = tmp_path_factory.mktemp("tables") / "copy.db"
    with closing(sqlite3.connect(path)) as db:
        db.executescript("".join(f"CREATE TABLE {name} ({columns});" for name, columns in SCHEMA.items()))
    text = f'[systems.copy]\ntype = "sqlite"\npath = "{path}"\n' + "".join(f"[entities.{name}]\n" for name in SCHEMA)
    for name in SCHEMA:
        key = ["id", "line"] if name == "parts" else ["id"]
        text += flow("copy", "out", f'name = "{name}"\nresource = "{name}"\nkey = {key}', name)
    with stepped_hubs() as make:
        pipeline = make(text).pipeline
        with closing(new_connector(pipeline.config, "copy")) as connector:
            yield SimpleNamespace(pipeline=pipeline, tables=Tables(pipeline.config, pipeline.config.flows, connector))


def rows(*pairs, column):
    return [Item(Write(key, {"id": key}, {column: parent}, {column: parent}), {}) for key, parent in pairs]


# -- tables


def test_parents_come_first_and_in_a_cycle_the_required_reference_decides(database):
    place = database.tables.place
    assert place["people"] < place["sales"] < place["lines"] < place["parts"] and place["shops"] < place["staff"]
    assert [database.tables.columns_ahead(name) for name in ("shops", "staff", "people")] == [["manager"], [], []]


def test_a_deletion_cascades_unless_the_foreign_key_refuses_it(database):
    found = {name: [child for child, _ in database.tables[name].cascades] for name in ("people", "sales", "lines")}
    assert found == {"people": ["visits"], "sales": ["lines"], "lines": []}
    assert database.tables.unknown_cascades("people", [("visits", ("person",)), ("sales", ("person",))]) == 1


@pytest.mark.parametrize(
    ("relation", "flows", "expected"),
    [
        ("relatives", ["parts"], "lines parts people sales visits"),
        ("relatives", ["visits"], "lines parts people sales visits"),
        ("dependents", ["parts"], "lines parts sales"),
        ("dependents", ["sales"], "lines parts sales"),
        ("neighbours", "sales", "lines people sales"),
        ("followers_of", ["lines"], "parts"),
        ("followers_of", ["sales"], ""),
    ],
)
def test_the_tables_that_go_with_another(database, relation, flows, expected):
    assert sorted(getattr(database.tables, relation)(flows)) == expected.split()


def test_a_key_that_holds_its_parents_changes_with_it(database):
    assert (database.tables.key_holders("lines"), database.tables.key_holders("sales")) == ({"parts": [(1,)]}, {})


@pytest.mark.parametrize(
    ("name", "uncopied", "ready", "awaited"),
    [
        ("parts", {"people"}, {"people"}, "people"),
        ("sales", {"lines"}, set(), ""),
        ("staff", {"staff", "shops"}, {"staff"}, "shops"),
        ("staff", {"staff", "shops"}, {"staff", "shops"}, ""),
    ],
)
def test_a_first_copy_waits_for_its_ancestors_and_a_cycle_begins_together(database, name, uncopied, ready, awaited):
    assert first_copy_awaited_by(name, database.tables, uncopied, ready) == awaited


def test_each_row_of_a_tree_follows_its_parent_and_a_cycle_loses_none(database):
    items = rows(("3", 2), ("2", 1), ("5", 4), ("1", None), ("4", 5), column="boss")
    keys = "".join(item.write.key for item in database.tables.parents_first("people", items))
    assert keys.startswith("123") and sorted(keys) == list("12345")


def test_only_rows_that_refer_to_each_other_are_written_together(database):
    items = {"staff": rows(("a", "x"), ("b", "x"), column="shop"), "shops": rows(("x", "a"), column="manager")}
    groups = cycles.groups_of(items, database.tables)
    assert [sorted(item.write.key for _, item in group) for group in groups] == [["a", "x"]]


# -- one request


class Writing:
    """It is the `Delivery` of a flow that has had its first copy."""

    def __init__(self, route):
        self.route, self.flow, self.first_copy = route, route.flow, SimpleNamespace(has_ever_ended=True)
        self.writer = SimpleNamespace(timed=nullcontext)

    def calls(self, items):
        return [items] if items else []

    def writes_for(self, items):
        return [item.write for item in items]


def request_for(database, *, awaits=False, repeated=(), **items):
    """Return the one request with these items by flow while an application is at work, or None if they need steps."""
    pipeline, requests, parts = database.pipeline, [], {}
    worker = worker_for(pipeline, flow=pipeline.routes["sales"].flow)
    for name in sorted(items, key=database.tables.place.get):
        parts[name] = Part(Writing(pipeline.routes[name]), Due(), {}, repeated=set(repeated), items=items[name])
        parts[name].delivery.worker = worker

    def write_at_once(request):
        requests.append(request)
        return [[Result() for _ in call.writes] for call in request.calls]

    pipeline.applications.note_active("copy")
    at_once = AtOnce(parts, database.tables, lambda flow: awaits, Locking(pipeline, worker, database.tables))
    is_written = at_once.write(SimpleNamespace(can=bool, write_at_once=write_at_once), None)
    return requests[0] if is_written else None


def deletion(key):
    return Item(Write(key, {"id": key}, {}, {}, deleted=True), {})


def keys_in(calls):
    return [f"{call.flow.name}:{write.key}" for call in calls for write in call.writes]


def test_one_request_writes_parents_first_and_deletes_them_last(database):
    people = rows(("2", 1), ("1", None), column="boss")
    shops, staff = [deletion("x"), *rows(("y", None), column="manager")], [deletion("a")]
    visits = [*rows(("v", 2), column="person"), deletion("w")]
    keys = keys_in(request_for(database, people=people, visits=visits, shops=shops, staff=staff).calls)
    assert [key for key in keys if key[0] in "pv"] == ["people:1", "people:2", "visits:w", "visits:v"]
    assert [key for key in keys if key[0] == "s"] == ["shops:y", "staff:a", "shops:x"]


def test_it_locks_its_rows_and_their_new_parents_each_with_the_strongest_lock_that_it_needs(database):
    visits = [*rows(("v", 1), ("u", 2), ("new", None), column="person"), deletion("w")]
    visits[2].write.is_new = True
    request = request_for(database, people=rows(("1", None), column="boss"), visits=visits)
    locks = {key: lock.purpose for lock in request.wanted for key in keys_in([lock])}
    updated = dict.fromkeys(["people:1", "visits:v", "visits:u"], "update")
    assert locks == updated | {"people:2": "refer", "visits:w": "delete"}


@pytest.mark.parametrize(
    "batch",
    [
        {"sales": rows(("1", 1), column="person"), "awaits": True},
        {"sales": rows(("1", 1), column="person"), "repeated": ["1"]},
    ],
    ids=["awaits other rows", "refused before"],
)
def test_a_write_that_depends_on_what_the_database_has_takes_the_steps(database, batch):
    assert request_for(database, **batch) is None


# -- changes


class Page:
    stamp = Stamp(7, 8)

    def __init__(self, change):
        self.changes = lambda: [change]


class Row:
    def __init__(self, lock):
        self.lock = lock


def change(table, key, old, new, transaction="", system="erp"):
    kind = "create" if old is None else "delete" if new is None else "update"
    return table, Change(key, 1, kind, 0, system, transaction or f"{table}:{key}", "", old or {}, new or {})


def waits(database, held, later, purpose="update"):
    """Return whether a change has to wait while the application holds the row of an earlier one."""
    pipeline, waiting = database.pipeline, Waiting()
    lock = RowLocks(pipeline.routes[held[0]].flow, [Write(held[1].key, {"id": held[1].key}, {}, {})], purpose)
    waiting.add_row(Row(lock), ties_of_lock(database.tables, lock))
    for table, each in [held, later] if purpose == "update" else [later]:
        route = pipeline.routes[table]
        ties = FlowTies(pipeline.state, database.tables, SimpleNamespace(flow=route.flow, route=route))
        waiting.add_changes(ties.of_page(Page(each)))
    return waiting.group_of((later[0], later[1].key)) is not None


NOTE = {"note": "a"}, {"note": "b"}
NEW_MAIL = change("people", "1", {"mail": "Ann"}, {"mail": "Bob"})
MOVE = change("lines", "1", {"sale": "1"}, {"sale": "2"})
NEW_SALE = change("sales", "1", None, {"person": "1"})
DEPENDENT = {
    "the same transaction": (change("people", "1", *NOTE, "t"), change("lines", "2", *NOTE, "t")),
    "a child of a new parent": (NEW_SALE, change("lines", "2", None, {"sale": "1"})),
    "a move to a new parent": (NEW_SALE, change("lines", "2", {"sale": "2"}, {"sale": 1})),
    "a unique value that is given up": (NEW_MAIL, change("people", "2", None, {"mail": "ANN"})),
    "that of a deleted row": (change("people", "1", {"mail": "A"}, None), change("people", "2", {}, {"mail": "A"})),
    "the deletion of a former parent": (MOVE, change("sales", "1", {}, None)),
    "the deletion of its parent": (MOVE, change("people", "1", {}, None)),
    "a deletion after its child's": (change("lines", "1", {"sale": "1"}, None), change("sales", "1", {}, None)),
}
INDEPENDENT = {
    "another transaction": (change("people", "1", *NOTE), change("lines", "2", *NOTE)),
    "the target's own change": (NEW_SALE, change("lines", "2", None, {"sale": "1"}, system="copy")),
    "a child of another parent": (NEW_SALE, change("lines", "2", None, {"sale": "2"})),
    "a child of an edited parent": (change("people", "1", *NOTE), NEW_SALE),
    "another unique value": (NEW_MAIL, change("people", "2", None, {"mail": "Eve"})),
    "a deletion above an edit": (change("lines", "1", *NOTE), change("sales", "1", {}, None)),
    "an edit above a move": (MOVE, change("people", "1", *NOTE)),
}


@pytest.mark.parametrize("case", DEPENDENT)
def test_a_change_waits_with_the_one_that_it_needs(database, case):
    assert waits(database, *DEPENDENT[case])


@pytest.mark.parametrize("case", INDEPENDENT)
def test_any_other_change_overtakes(database, case):
    assert not waits(database, *INDEPENDENT[case])


@pytest.mark.parametrize(("parent", "is_held"), [("1", True), ("2", False)])
def test_a_new_child_waits_while_its_parent_cannot_be_referred_to(database, parent, is_held):
    assert waits(database, NEW_SALE, change("lines", "2", None, {"sale": parent}), "refer") == is_held


def test_a_change_is_tied_to_all_transactions_that_it_includes_or_else_to_its_span():
    merged = Change("1", 1, "update", 0, "erp", "", "", {}, {}, other_transactions=[("shop", "s"), ("copy", "c")])
    assert transaction_ties(Page(merged), merged, "copy") == [("transaction", "erp", 7), ("transaction", "shop", "s")]


def test_groups_that_are_joined_keep_all_that_was_held_back(database):
    waiting, flows = Waiting(), [database.pipeline.routes[name].flow for name in ("people", "sales")]
    for each in flows:
        waiting.add_row(Row(RowLocks(each, [], "update")), [("shared",), (each.name,)])
        waiting.groups[0].kept[each.name, "1"] = True
    waiting.add_row(Row(RowLocks(flows[0], [], "update")), [("a",), ("b",), ("c",), ("d",), ("shared",)])
    (group,) = waiting.groups
    assert (len(group.held), group.flows, len(group.kept)) == (3, {"people", "sales"}, 2)
    waiting.remove(group)
    assert waiting.size == 0
