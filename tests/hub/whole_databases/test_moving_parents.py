"""A parent gets a new key while the rows that refer to it change too, and the target's foreign keys act on the move."""

from contextlib import suppress

import pytest

from crdtsync.hub.stages.outbound.moves import Mover
from crdtsync.hub.stages.outbound.ordered.moving_parents import MovingParents
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import rows, until
from tests.hub.whole_databases.copying import WAYS, become_equal
from tests.hub.whole_databases.databases import status_of

pytestmark = pytest.mark.long

TABLES = (
    "CREATE TABLE shelf (id {key} PRIMARY KEY, name text)",
    "CREATE TABLE box (label text PRIMARY KEY, shelf {key} REFERENCES shelf ON UPDATE CASCADE)",
    "CREATE TABLE note (shelf {key} REFERENCES shelf ON UPDATE CASCADE, words text)",
)
ROWS = (
    "INSERT INTO shelf VALUES ({a}, 'first'), ({b}, 'second'), ({c}, 'third')",
    "INSERT INTO box VALUES ('one', {a}), ('two', {b})",
    "INSERT INTO note VALUES ({a}, 'old'), ({b}, 'other')",
)
RENAME = "UPDATE shelf SET id = {d} WHERE id = {a}"
SWAP = (RENAME, "UPDATE shelf SET id = {a} WHERE id = {b}", "UPDATE shelf SET id = {b} WHERE id = {d}")
STORIES = {
    "a child has left before": ["UPDATE box SET shelf = {c} WHERE label = 'one'", RENAME],
    "a child leaves afterwards": [RENAME, "UPDATE box SET shelf = {c} WHERE label = 'one'"],
    "a child without a key changes": ["UPDATE note SET words = 'new' WHERE words = 'old'", RENAME],
    "the keys are swapped": [*SWAP, "INSERT INTO box VALUES ('three', {a})", "INSERT INTO note VALUES ({b}, 'new')"],
}
DELETING_TABLES = (
    *(each.replace("CASCADE", "CASCADE ON DELETE {on_delete}") for each in TABLES),
    "CREATE TABLE slot (shelf text REFERENCES shelf ON UPDATE CASCADE ON DELETE CASCADE, place int, "
    "PRIMARY KEY (shelf, place))",
    "CREATE TABLE tool (name text PRIMARY KEY, box text REFERENCES box ON DELETE CASCADE)",
)
LOWER_ROWS = ("INSERT INTO slot VALUES ({a}, 1), ({b}, 2), ({c}, 3)", "INSERT INTO tool VALUES ('saw', 'one')")
LEAVE = [f"UPDATE {table} SET shelf = {{c}} WHERE shelf = {{a}}" for table in ("box", "slot")]
DELETE = "DELETE FROM shelf WHERE name = 'first'"
REMOVALS = {
    "it was renamed": [*LEAVE, RENAME, DELETE],
    "another row takes its key": [*LEAVE, DELETE, "UPDATE shelf SET id = {a} WHERE id = {b}"],
    "a new row takes its old key": [
        *LEAVE,
        RENAME,
        DELETE,
        "INSERT INTO shelf VALUES ({a}, 'new')",
        "UPDATE slot SET shelf = {a} WHERE place = 2",
    ],
}


def move_children(old, new):
    return [f"UPDATE {table} SET shelf = {{{new}}} WHERE shelf = {{{old}}}" for table in ("box", "slot", "note")]


def rename(old, new):
    return f"UPDATE shelf SET id = {{{new}}} WHERE id = {{{old}}}"


NEW_SHELF = "INSERT INTO shelf VALUES ({d}, 'new')"
MERGES = {
    "their new parent takes its key": [*move_children("a", "b"), DELETE, rename("b", "a")],
    "a new row takes its key": [NEW_SHELF, *move_children("a", "d"), DELETE, rename("d", "a")],
    "the keys close up": [*move_children("a", "c"), DELETE, rename("b", "a"), rename("c", "b")],
    "their parent is new": [NEW_SHELF, *move_children("a", "d"), DELETE, rename("b", "a")],
    "their parent is new, and takes its unique value": [
        NEW_SHELF,
        *move_children("a", "d"),
        rename("a", "e"),
        DELETE,
        "UPDATE shelf SET name = 'first' WHERE id = {d}",
    ],
}
UNIQUE_NAMES = "CREATE UNIQUE INDEX names ON shelf (name)"
TEXT_KEYS = {"key": "text"} | {name: f"'{name}'" for name in "abcde"}
BINARY_KEYS = {"key": "blob"} | {name: f"x'0{name}'" for name in "abcd"}


def rows_of(database, setup):
    tables = [statement.split()[2] for statement in setup if statement.startswith("CREATE TABLE")]
    return sorted(((table, *row) for table in tables for row in database.run(f"SELECT * FROM {table}")), key=repr)


@pytest.fixture
def play(database, connect, hub, caplog):
    """`play(story, options, keys)` runs the statements while the hub is stopped, and checks both databases then."""

    def run(story, options, keys=TEXT_KEYS, setup=(*TABLES, *ROWS), kind="sqlite"):
        source, target = database("sqlite", "main"), database(kind)
        source.run(*(each.format(**keys) for each in setup))
        running = connect(source, target, options=options)
        become_equal(source, target)
        running.stop()
        source.run(*(each.format(**keys) for each in story))
        expected = rows_of(source, setup)
        clock.sleep(1)
        running = hub(running.pipeline.config)
        with suppress(AssertionError):  # the last line says more
            until(lambda: rows_of(target, setup) == expected, 30)
        until(lambda: not rows(running, state.PLACES) and not rows(running, state.DEAD_LETTERS), 30)
        clock.sleep(1)
        assert status_of(running)["open_conflicts"] == 0
        assert rows_of(source, setup) == rows_of(target, setup) == expected
        assert "verification repairs" not in caplog.text

    return run


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("story", STORIES)
def test_each_child_ends_with_its_own_parent(play, story, way):
    play(STORIES[story], WAYS[way])


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("on_delete", ["CASCADE", "SET NULL"])
@pytest.mark.parametrize("story", REMOVALS)
def test_a_deleted_parent_that_is_out_of_place_spares_the_children_that_have_left(play, story, on_delete, way):
    play(REMOVALS[story], WAYS[way], TEXT_KEYS | {"on_delete": on_delete}, (*DELETING_TABLES, *ROWS, *LOWER_ROWS))


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("on_delete", ["CASCADE", "SET NULL"])
@pytest.mark.parametrize("story", MERGES)
def test_a_deleted_parent_spares_the_children_that_their_flows_cannot_move(play, story, on_delete, way):
    setup = (*DELETING_TABLES, UNIQUE_NAMES, *ROWS, *LOWER_ROWS)
    play(MERGES[story], WAYS[way], TEXT_KEYS | {"on_delete": on_delete}, setup)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
@pytest.mark.parametrize("story", ["their new parent takes its key", "a new row takes its key"])
def test_a_server_keeps_the_children_of_merged_parents(play, story, kind, way):
    setup = [each.replace(" text", " varchar(20)") for each in (*DELETING_TABLES, *ROWS, *LOWER_ROWS)]
    play(MERGES[story], WAYS[way], TEXT_KEYS | {"key": "varchar(20)", "on_delete": "CASCADE"}, setup, kind)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.usefixtures("in_order")
def test_a_deleted_parent_that_is_out_of_place_stays_while_a_childs_move_is_refused(database, connect, hub, way):
    keys, setup = TEXT_KEYS | {"on_delete": "CASCADE"}, (*DELETING_TABLES, *ROWS, *LOWER_ROWS)
    source, target = database("sqlite", "main"), database("sqlite")
    source.run(*(each.format(**keys) for each in setup))
    running = connect(source, target, options=WAYS[way])
    become_equal(source, target)
    running.stop()
    target.run("CREATE TRIGGER fixed BEFORE UPDATE OF shelf ON box BEGIN SELECT raise(ABORT, 'It is fixed.'); END")
    source.run(*(each.format(**keys) for each in REMOVALS["it was renamed"]))
    expected, running = rows_of(source, setup), hub(running.pipeline.config)
    until(lambda: any("would change box:one" in each["reason"] for each in rows(running, state.DEAD_LETTERS)), 30)
    assert target.run("SELECT * FROM tool") == [("saw", "one")]
    target.run("DROP TRIGGER fixed")
    until(lambda: rows_of(target, setup) == expected and not rows(running, state.PLACES), 60)
    until(lambda: not rows(running, state.DEAD_LETTERS), 30)
    assert rows_of(source, setup) == expected


@pytest.mark.parametrize("way", WAYS)
def test_a_child_without_a_key_can_keep_its_reference_through_a_swap(play, way):
    play([*SWAP, "UPDATE note SET shelf = {b} WHERE words = 'other'"], WAYS[way])


@pytest.mark.parametrize("way", WAYS)
def test_a_new_child_waits_until_a_slow_swap_has_freed_its_parents_key(play, monkeypatch, way):
    advance = Mover.advance

    def slowly(mover, *arguments):
        has_moved = yield from advance(mover, *arguments)
        yield 2 * has_moved
        return has_moved

    monkeypatch.setattr(Mover, "advance", slowly)
    play(STORIES["the keys are swapped"], WAYS[way])


def test_a_child_that_is_carried_while_its_write_is_refused_is_sent_again(database, connect, monkeypatch, caplog):
    source, target = database("sqlite", "main"), database("sqlite")
    source.run(
        "CREATE TABLE shelf (id text PRIMARY KEY)",
        "CREATE TABLE slot (shelf text REFERENCES shelf ON UPDATE CASCADE, place int, name text, "
        "PRIMARY KEY (shelf, place))",
        "INSERT INTO shelf VALUES ('a')",
    )
    running, held = connect(source, target, options=WAYS["two ways"]), MovingParents.held
    become_equal(source, target)

    def move_the_parent_first(parents, flow, items):
        if [item.write.key for item in items] == ["a/1"]:
            source.run("UPDATE shelf SET id = 'b'")
            until(lambda: running.node.get("slot:b/1") is not None)
        return held(parents, flow, items)

    monkeypatch.setattr(MovingParents, "held", move_the_parent_first)
    source.run("INSERT INTO slot VALUES ('a', 1, 'top')")
    until(lambda: target.run("SELECT * FROM slot") == [("b", 1, "top")] and not rows(running, state.DEAD_LETTERS), 60)
    assert "verification repairs" not in caplog.text


def test_binary_keys_are_swapped(play):
    play(SWAP, WAYS["two ways"], BINARY_KEYS)


@pytest.mark.parametrize("kind", ["sqlite", "postgres", "mariadb"])
def test_a_copy_that_is_no_mirror_swaps_keys_without_on_update_cascade(play, monkeypatch, kind):
    """Some children end where they were, and so mean the next owner of a key."""
    monkeypatch.setattr("crdtsync.hub.stages.outbound.flows.may_be_mirror", lambda *_: False)
    setup = (*DELETING_TABLES, *ROWS, *LOWER_ROWS)
    setup = [each.replace(" text", " varchar(20)").replace("ON UPDATE CASCADE", "") for each in setup]
    away = ["INSERT INTO shelf VALUES ({e}, 'aside')", *move_children("a", "e"), *move_children("b", "c")]
    story = [*away, *SWAP, *move_children("e", "a"), "UPDATE slot SET shelf = {b} WHERE place = 2"]
    play(story, (), TEXT_KEYS | {"key": "varchar(20)", "on_delete": "RESTRICT"}, setup, kind)
