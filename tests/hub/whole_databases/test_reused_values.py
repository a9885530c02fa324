"""Children refer to a unique column that is not their parent's key, and another row takes a deleted parent's value."""

import pytest

from crdtsync.hub.connectors.sql.connector import SqlConnector
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.stages.inbound import intake
from crdtsync.hub.stages.outbound.ordered import window
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import rows, until
from tests.hub.whole_databases.copying import WAYS, become_equal
from tests.hub.whole_databases.databases import status_of
from tests.hub.whole_databases.test_moving_parents import play, rows_of

__all__ = ["play"]
pytestmark = pytest.mark.long

CODE = "code varchar(9) REFERENCES shelf (code) ON UPDATE {on_update} ON DELETE"
SETUP = (
    "CREATE TABLE shelf (id int PRIMARY KEY, code varchar(9) NOT NULL UNIQUE, name varchar(9))",
    f"CREATE TABLE box (id int PRIMARY KEY, {CODE} {{on_delete}})",
    f"CREATE TABLE note ({CODE} {{on_delete}}, words varchar(9))",
    f"CREATE TABLE slot ({CODE} CASCADE, place int, PRIMARY KEY (code, place))",
    "CREATE TABLE tool (id int PRIMARY KEY, box int REFERENCES box ON DELETE CASCADE)",
    "CREATE TABLE lamp (id int PRIMARY KEY, shelf int REFERENCES shelf ON UPDATE CASCADE ON DELETE CASCADE)",
    "INSERT INTO shelf VALUES (1, 'A', 'first'), (2, 'B', 'second'), (3, 'C', 'third'), (5, 'E', 'empty')",
    "INSERT INTO box VALUES (1, 'A'), (2, 'B')",
    "INSERT INTO note VALUES ('A', 'old'), ('B', 'other')",
    "INSERT INTO slot VALUES ('A', 1), ('B', 2)",
    "INSERT INTO tool VALUES (1, 1), (2, 2)",
    "INSERT INTO lamp VALUES (1, 1), (2, 2)",
)
DELETE = "DELETE FROM shelf WHERE code = 'A'"


def move_children(old, new):
    return [f"UPDATE {table} SET code = '{new}' WHERE code = '{old}'" for table in ("box", "note", "slot")]


MERGE = [*move_children("A", "B"), DELETE, "UPDATE shelf SET code = 'A' WHERE code = 'B'"]
NEW_SHELF = "INSERT INTO shelf VALUES (4, 'A', 'new')"
STORIES = {
    "their new parent takes its value": MERGE,
    "their new parent takes its value and its key": [*MERGE, "UPDATE shelf SET id = 1 WHERE id = 2"],
    "it was renamed": ["UPDATE shelf SET id = 9 WHERE id = 1", *MERGE],
    "a new row takes its value": [*move_children("A", "C"), DELETE, NEW_SHELF, *move_children("C", "A")],
    "a new row has new children": [
        DELETE,
        NEW_SHELF,
        "INSERT INTO box VALUES (3, 'A')",
        "INSERT INTO note VALUES ('A', 'new')",
        "INSERT INTO slot VALUES ('A', 3)",
        "INSERT INTO tool VALUES (3, 3)",
    ],
}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("on_delete", ["CASCADE", "SET NULL"])
@pytest.mark.parametrize("story", STORIES)
def test_a_deleted_parent_spares_the_children_of_its_values_next_owner(play, story, on_delete, way):
    play(STORIES[story], WAYS[way], {"on_update": "CASCADE", "on_delete": on_delete}, SETUP)


@pytest.mark.parametrize("way", WAYS)
def test_a_new_row_gets_the_children_without_on_update_cascade(play, way):
    play(STORIES["a new row takes its value"], WAYS[way], {"on_update": "NO ACTION", "on_delete": "CASCADE"}, SETUP)


@pytest.mark.parametrize("way", WAYS)
def test_a_parent_without_a_key_leaves_its_children_to_its_values_next_owner(play, monkeypatch, way):
    monkeypatch.setattr("crdtsync.hub.stages.outbound.flows.may_be_mirror", lambda *_: False)
    setup = ["CREATE TABLE shelf (code varchar(9) UNIQUE, name varchar(9))", SETUP[1]]
    setup += ["INSERT INTO shelf VALUES ('A', 'first'), ('B', 'second')", "INSERT INTO box VALUES (1, 'A'), (2, 'B')"]
    story = [move_children("A", "B")[0], *MERGE[-2:]]
    play(story, WAYS[way], {"on_update": "CASCADE", "on_delete": "CASCADE"}, setup)


@pytest.mark.parametrize("way", WAYS)
def test_a_new_parent_with_new_children_needs_no_second_attempt(play, caplog, way):
    play(STORIES["a new row has new children"], WAYS[way], {"on_update": "NO ACTION", "on_delete": "CASCADE"}, SETUP)
    assert "dead letter" not in caplog.text


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.usefixtures("in_order")
def test_the_deletion_waits_for_children_that_cannot_follow_their_parents_value(database, connect, hub, way):
    setup = [each.format(on_update="NO ACTION", on_delete="CASCADE") for each in SETUP]
    source, target = database("sqlite", "main"), database("sqlite")
    source.run(*setup)
    running = connect(source, target, options=WAYS[way])
    become_equal(source, target)
    running.stop()
    source.run(*move_children("A", "C"), DELETE)
    source.run("UPDATE shelf SET code = 'A' WHERE id = 5", "UPDATE box SET code = 'A' WHERE id = 1")
    running = hub(running.pipeline.config)
    until(lambda: any("would change box:1" in each["reason"] for each in rows(running, state.DEAD_LETTERS)), 30)
    assert target.run("SELECT * FROM tool WHERE box = 1") == [(1, 1)]
    source.run("UPDATE box SET code = 'C' WHERE id = 1")
    until(lambda: not rows(running, state.PLACES) and not rows(running, state.DEAD_LETTERS), 60)
    source.run("UPDATE box SET code = 'A' WHERE id = 1")
    expected = rows_of(source, setup)
    until(lambda: rows_of(target, setup) == expected, 30)


@pytest.mark.usefixtures("in_order")
def test_a_transaction_that_is_split_before_the_next_owner_takes_no_children(database, connect, monkeypatch):
    """A verification would bring the rows back, but not the target's own column."""
    monkeypatch.setattr(window, "RECORDS_MAX", 1)
    for name in ("EVENTS_AT_ONCE", "EXPRESS_EVENTS_AT_ONCE"):
        monkeypatch.setattr(intake, name, 4)  # all but the shelf's new code
    setup = [each.format(on_update="CASCADE", on_delete="CASCADE") for each in (*SETUP[:2], SETUP[4])]
    source, target = database("sqlite", "main"), database("sqlite")
    source.run(*setup, *SETUP[6:8], SETUP[10])
    connect(source, target, options=WAYS["one way"])
    become_equal(source, target)
    target.run("ALTER TABLE tool ADD COLUMN own text", "UPDATE tool SET own = 'kept'")
    clock.sleep(2)
    source.run(move_children("A", "B")[0], *MERGE[-2:])
    until(lambda: target.run("SELECT id FROM shelf WHERE code = 'A'") == [(2,)], 60)
    assert target.run("SELECT * FROM box") == [(1, "A"), (2, "A")]
    assert target.run("SELECT * FROM tool") == [(1, 1, "kept"), (2, 2, "kept")]


@pytest.mark.usefixtures("in_order")
def test_a_repair_is_reviewed_and_then_spares_the_children(database, connect, monkeypatch):
    setup = [each.format(on_update="CASCADE", on_delete="CASCADE") for each in SETUP]
    source, target, statuses, put = database("sqlite", "main"), database("sqlite"), [], Claims.put
    source.run(*setup)
    running = connect(source, target, options=WAYS["one way"])
    become_equal(source, target)
    source.run(*MERGE)
    become_equal(source, target)
    clock.sleep(10)
    target.run("UPDATE shelf SET code = 'B' WHERE id = 2", "INSERT INTO shelf VALUES (1, 'A', 'first')")
    target.run("UPDATE box SET code = 'A' WHERE id = 1")

    def note_statuses(claims, by_key):
        statuses.extend(claim.status for key, claim in by_key.items() if key == "1")
        put(claims, by_key)

    monkeypatch.setattr(Claims, "put", note_statuses)
    verify(running.pipeline.state, wait=0)
    until(lambda: not target.run("SELECT * FROM shelf WHERE id = 1"), 120)
    assert statuses[0] == "held" and "allowed" in statuses
    assert target.run("SELECT * FROM tool") == [(1, 1), (2, 2)]
    become_equal(source, target)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
@pytest.mark.parametrize("story", ["their new parent takes its value", "a new row takes its value"])
def test_a_server_keeps_the_children_of_the_values_next_owner(play, story, kind, way):
    play(STORIES[story], WAYS[way], {"on_update": "CASCADE", "on_delete": "CASCADE"}, SETUP, kind)


SHELF_AND_BOXES = (*SETUP[:2], *SETUP[6:8])
KEYLESS = ("CREATE TABLE shelf (code varchar(9) UNIQUE, name varchar(9))", SETUP[1])
KEYLESS += ("INSERT INTO shelf VALUES ('A', 'first'), ('B', 'second'), ('C', 'third')", SETUP[7])
BY_KEY = ("CREATE TABLE shelf (code varchar(9) PRIMARY KEY, name varchar(9))", *KEYLESS[1:])
TO_C, BACK = move_children("A", "C")[0], move_children("C", "A")[0]
EMPTY_B = "DELETE FROM box WHERE code = 'B'"
TAKE_OVER = [EMPTY_B, TO_C, DELETE, "UPDATE shelf SET code = 'A' WHERE code = 'B'", BACK]
HAND_OVER = ["UPDATE shelf SET code = 'Z' WHERE code = 'A'", NEW_SHELF, move_children("Z", "A")[0]]
WITHOUT_AN_ORDER = {
    "a key without ON UPDATE CASCADE": (BY_KEY, "NO ACTION", TAKE_OVER, "one way"),
    "a two-way key without ON UPDATE CASCADE": (BY_KEY, "NO ACTION", TAKE_OVER, "two ways"),
    "a value without ON UPDATE CASCADE": (SHELF_AND_BOXES, "NO ACTION", TAKE_OVER, "one way"),
    "a parent without a key": (KEYLESS, "NO ACTION", TAKE_OVER, "one way"),
    "a new parent takes the children": (SHELF_AND_BOXES, "CASCADE", HAND_OVER, "two ways"),
}


@pytest.mark.parametrize("remedy", ["privilege", "third parent"])
@pytest.mark.parametrize("case", WITHOUT_AN_ORDER)
def test_changes_that_no_order_gets_through_are_held_with_advice_that_works(
    database, connect, hub, monkeypatch, case, remedy
):
    tables, on_update, story, way = WITHOUT_AN_ORDER[case]
    setup = [each.format(on_update=on_update, on_delete="CASCADE") for each in tables]
    source, target = database("sqlite", "main"), database("sqlite")
    source.run(*setup)
    running = connect(source, target, options=WAYS[way])
    become_equal(source, target)
    running.stop()
    source.run(*story)
    with monkeypatch.context() as patch:
        patch.setattr(SqlConnector, "mirror_obstacle", lambda *_, **__: "Grant the privilege.")
        running = hub(running.pipeline.config)
        until(lambda: rows(running, state.DEAD_LETTERS), 30)
        clock.sleep(10)
        reasons = " ".join(each["reason"] for each in rows(running, state.DEAD_LETTERS))
        assert "Grant the privilege." in reasons and "dead letter" in str(status_of(running)["warnings"])
        assert target.run("SELECT * FROM box WHERE id = 1") == [(1, "A")]
        if remedy == "third parent":
            source.run(TO_C)
            until(lambda: not rows(running, state.DEAD_LETTERS), 90)
            source.run(BACK)
    expected = rows_of(source, setup)
    until(lambda: rows_of(target, setup) == expected and not rows(running, state.DEAD_LETTERS), 90)


@pytest.mark.parametrize("kind", ["sqlite", "postgres", "mariadb"])
def test_a_copy_that_is_no_mirror_gets_a_deleted_parents_key_without_on_update_cascade(play, monkeypatch, kind):
    monkeypatch.setattr("crdtsync.hub.stages.outbound.flows.may_be_mirror", lambda *_: False)
    story = [move_children("B", "C")[0], *TAKE_OVER[1:]]
    play(story, WAYS["one way"], {"on_update": "NO ACTION", "on_delete": "CASCADE"}, BY_KEY, kind)
