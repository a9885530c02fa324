"""Two databases change one row of a table without a key, before either has the other's change."""

import pytest

from crdtsync.hub.operations import actions, start_answers
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.verify import verify
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.identity.support import conflicts, questions
from tests.hub.whole_databases.copying import TWO_WAYS, cases, databases, is_in_step  # noqa: F401
from tests.hub.whole_databases.databases import has, status_of

pytestmark = pytest.mark.long

LEVELS = "SELECT level FROM log ORDER BY level"
FIRST, SECOND = 0, 1  # in place of the names of the two systems


def insert(*levels):
    return "INSERT INTO log VALUES " + ", ".join(f"({level})" for level in levels)


def update(old, new):
    return f"UPDATE log SET level = {new} WHERE level = {old}"


def delete(level):
    return f"DELETE FROM log WHERE level = {level}"


class Sites:
    """Both databases start with the rows 1, 2 and 2."""

    def __init__(self, pair, connect, hub):
        self.databases, self._hub = pair, hub
        pair[0].run("CREATE TABLE log (level int)", insert(1, 2, 2))
        self.running = connect(*pair, options=TWO_WAYS)
        self.agree(1, 2, 2)

    @property
    def store(self):
        return self.running.pipeline.state

    def apart(self, first, second):
        self.running.stop()
        for database, statements in zip(self.databases, (first, second), strict=True):
            clock.sleep(0.05)
            database.run(*statements)
        self.running = self._hub(self.running.pipeline.config)

    def name(self, side):
        return side if side == "both" else list(self.running.config.systems)[side]

    def answer(self, question, side):
        actions.resolve(self.store, question["id"], by="dana", reason="Counted.", side=self.name(side))

    def levels(self):
        return [[level for (level,) in each.run(LEVELS)] for each in self.databases]

    def agree(self, *levels):
        for database in self.databases:
            has(database, LEVELS, [(level,) for level in levels])
        assert is_in_step(self.running) and not conflicts(self.running)
        assert self.levels() == [list(levels)] * 2


@pytest.fixture
def sites(database, connect, hub):
    return Sites((database("sqlite", "main"), database("sqlite")), connect, hub)


ASKED = {
    "equal inserts both count": ([insert(3)], [insert(3)], "both", [1, 2, 2, 3, 3]),
    "equal inserts were one event": ([insert(3)], [insert(3)], FIRST, [1, 2, 2, 3]),
    "one inserts it twice": ([insert(3)], [insert(3, 3)], "both", [1, 2, 2, 3, 3, 3]),
    "both add a copy": ([insert(1)], [insert(1)], "both", [1, 1, 1, 2, 2]),
    "they add different numbers": ([insert(2, 2)], [insert(2)], "both", [1, 2, 2, 2, 2, 2]),
    "a copy beats a deletion": ([insert(1)], [delete(1)], FIRST, [1, 1, 2, 2]),
    "a deletion beats a copy": ([insert(1)], [delete(1)], SECOND, [2, 2]),
    "a deletion beats an update": ([update(1, 5)], [delete(1)], SECOND, [2, 2]),
    "an update beats a deletion": ([update(1, 5)], [delete(1)], FIRST, [2, 2, 5]),
    "a deletion beats two updates": ([update(1, 5), update(5, 6)], [delete(1)], SECOND, [2, 2]),
    "a deletion beats an update of all copies": ([update(2, 5)], [delete(2)], SECOND, [1]),
    "a deletion beats an update to another row": ([update(1, 2)], [delete(1)], SECOND, [2, 2]),
}


@pytest.mark.parametrize("is_swapped", [False, True], ids=["as listed", "swapped"])
@pytest.mark.parametrize("story", ASKED)
def test_a_person_decides_how_often_the_row_exists(sites, story, is_swapped):
    first, second, side, levels = ASKED[story]
    if is_swapped:
        first, second, side = second, first, side if side == "both" else 1 - side
    sites.apart(first, second)
    (question,) = questions(sites.running)
    assert question["kind"] == "copies" and "has no key" in question["reason"]
    sites.answer(question, side)
    sites.agree(*levels)


QUIET = {
    "both delete the row": ([delete(1)], [delete(1)], [2, 2]),
    "both make the same update": ([update(1, 5)], [update(1, 5)], [2, 2, 5]),
    "both run the same migration": (*[["UPDATE log SET level = level + 10", update(11, 20)]] * 2, [12, 12, 20]),
    "both make it equal to another row": ([update(1, 2)], [update(1, 2)], [2, 2, 2]),
    "both load the table again": (*[["DELETE FROM log", insert(1, 2, 2)]] * 2, [1, 2, 2]),
    "they change different rows": ([update(1, 5)], [update(2, 6), insert(7)], [5, 6, 6, 7]),
}


@pytest.mark.parametrize("story", QUIET)
def test_changes_that_agree_raise_no_question(sites, story):
    first, second, levels = QUIET[story]
    sites.apart(first, second)
    sites.agree(*levels)
    sites.databases[0].run(delete(levels[-1]))
    sites.agree(*(level for level in levels if level != levels[-1]))


def test_a_database_that_deletes_its_own_row_takes_no_equal_row_from_the_other(sites):
    sites.apart([insert(3)], [insert(3), delete(3)])
    sites.answer(*questions(sites.running), FIRST)
    sites.agree(1, 2, 2, 3)


@pytest.mark.parametrize("read_last", [FIRST, SECOND])
@pytest.mark.parametrize("delivers", [False, True])
def test_an_updated_row_is_not_doubled_if_the_other_database_saves_the_old_row_again(sites, read_last, delivers):
    held = (f"stream/{sites.name(read_last)}", *([] if delivers else ["out/"]))
    clock.virtual.may_step = lambda task: not task.name.startswith(held)
    sites.databases[FIRST].run(update(1, 5))
    clock.sleep(0.05)
    sites.databases[SECOND].run(delete(1), insert(1))
    clock.sleep(2)
    clock.virtual.may_step = lambda task: delivers or not task.name.startswith("out/")
    clock.sleep(2)
    clock.virtual.may_step = lambda task: True
    if delivers and read_last == SECOND:
        sites.answer(*questions(sites.running), FIRST)
    sites.agree(2, 2, 5)  # as if the update had come later


def test_a_person_decides_if_the_old_row_was_deleted_and_entered_again_before_its_update_is_read(sites):
    held = f"stream/{sites.name(FIRST)}", f"out/{sites.name(FIRST)}"
    clock.virtual.may_step = lambda task: not task.name.startswith(held)
    for database, statement in (FIRST, update(1, 5)), (SECOND, delete(1)), (SECOND, insert(1)):
        sites.databases[database].run(statement)
        clock.sleep(1)
    clock.virtual.may_step = lambda task: True
    sites.answer(*questions(sites.running), SECOND)
    sites.agree(1, 2, 2)


def test_a_page_does_not_end_within_an_update(sites, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.connectors.sqlite.database.PAGE_ROWS", 3)
    migration = "UPDATE log SET level = level + 10"
    sites.databases[0].run(insert(3, 4))
    sites.agree(1, 2, 2, 3, 4)
    sites.apart([migration], [insert(0), delete(0), insert(50), update(4, 14), update(3, 13), update(1, 11)])
    sites.agree(11, 12, 12, 13, 14, 50)


def test_changes_of_one_row_in_turn_raise_no_question(sites):
    first, second = sites.databases
    first.run(update(1, 5))
    sites.agree(2, 2, 5)
    second.run(insert(1))
    sites.agree(1, 2, 2, 5)
    second.run(delete(1))
    sites.agree(2, 2, 5)
    first.run(insert(1), update(1, 7))
    sites.agree(2, 2, 5, 7)
    second.run(insert(1), delete(7))
    sites.agree(1, 2, 2, 5)
    second.run(update(1, 6), insert(5))
    sites.agree(2, 2, 5, 5, 6)
    first.run(insert(5, 1), delete(6))
    sites.agree(1, 2, 2, 5, 5, 5)


@cases("postgres postgres two ways", "mariadb postgres two ways", quick=["sqlite sqlite two ways"])
def test_one_answer_chooses_between_two_updates(databases, connect, hub, first, second, options):  # noqa: F811
    sites = Sites(databases, connect, hub)
    sites.apart([update(1, 5), insert(2)], [update(1, 6), insert(2, 2)])
    question, *_ = questions(sites.running, 3)
    start_answers.resolve_all(sites.store, question["id"], side=sites.name(SECOND), by="dana", reason="Later.")
    sites.agree(2, 2, 2, 2, 6)
    sites.running.stop()


def test_no_database_gains_or_loses_a_copy_until_the_answer(sites):
    sites.apart([insert(1), insert(3)], [delete(1), insert(3, 3), insert(4)])
    asked = questions(sites.running, 2)
    verify(sites.store, wait=60)
    sites.apart([insert(3)], [])
    clock.sleep(10)
    assert sites.levels() == [[1, 1, 2, 2, 3, 3, 4], [2, 2, 3, 3, 4]]
    assert status_of(sites.running)["state"] != "healthy"
    deleted, inserted = sorted(asked, key=lambda each: len(each["sides"]))
    with pytest.raises(Rejected, match="number of equal rows"):
        actions.resolve(sites.store, deleted["id"], by="dana", reason="Counted.", value=-1)
    actions.resolve(sites.store, deleted["id"], by="dana", reason="Counted.", value=1)
    sites.answer(inserted, "both")
    sites.agree(1, 2, 2, 3, 3, 3, 3, 4)


def test_the_question_ends_when_the_application_deletes_the_row(sites):
    sites.apart([update(1, 5)], [delete(1)])
    questions(sites.running)
    sites.databases[0].run(delete(5))
    until(lambda: not conflicts(sites.running))
    sites.agree(2, 2)


def test_an_updated_reference_with_local_ids_is_followed(database, connect, hub):
    source, target = database("sqlite", "main"), database("sqlite")
    source.run(
        "CREATE TABLE roles (id INTEGER PRIMARY KEY AUTOINCREMENT, name text)",
        "CREATE TABLE grants (person text, role int REFERENCES roles)",
        "INSERT INTO roles (name) VALUES ('admin')",
        "INSERT INTO grants VALUES ('Ida', 1)",
    )
    running, granted = connect(source, target, options=TWO_WAYS), "SELECT name FROM grants JOIN roles ON id = role"
    has(target, granted, [("admin",)])
    assert is_in_step(running)
    running.stop()
    source.run("INSERT INTO roles (name) VALUES ('clerk')", "DELETE FROM grants")
    target.run("INSERT INTO roles (name) VALUES ('guest')", "UPDATE grants SET role = 2")
    running = hub(running.pipeline.config)
    (question,) = questions(running)
    side = next(iter(running.config.systems))
    actions.resolve(running.pipeline.state, question["id"], by="dana", reason="She has left.", side=side)
    for each in source, target:
        has(each, granted, [])
    assert is_in_step(running)
