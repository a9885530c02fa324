"""A two-way first copy asks PostgreSQL for no new rows, and still learns what the target has made of them."""

import pytest

from crdtsync.hub.records.shared_links import SHARED
from crdtsync.hub.stages.outbound.page_creations import PageCreations
from crdtsync.hub.stages.outbound.two_way import TwoWay
from tests.hub.file_edits import without_guards
from tests.hub.helpers import until
from tests.hub.whole_databases.comparison import await_equal
from tests.hub.whole_databases.databases import has, init

pytestmark = pytest.mark.long

TABLE = "CREATE TABLE item (id int PRIMARY KEY, name text, price numeric(8, {}), slug text)"
ROWS = "INSERT INTO item SELECT n, 'Item ' || n, n + 0.25 * (n = 7)::int FROM generate_series(1, 300) n"


@pytest.fixture
def confirmed(monkeypatch):
    """(key, whether its result has an event) of each write.  `before` runs between a commit and its confirmation."""

    class Confirmed(list):
        before = staticmethod(lambda: None)

    found, confirm, confirm_pages = Confirmed(), TwoWay.confirm, PageCreations.confirm

    def noting(self, items, results, attempts):
        found.before()
        found.extend((item.write.key, result.event is not None) for item, result in zip(items, results, strict=True))
        confirm(self, items, results, attempts)

    def noting_pages(self, planned, pages):
        found.before()
        left = confirm_pages(self, planned, pages)  # those go on to `TwoWay.confirm`
        found.extend((key, False) for key in planned.creations.rows if key not in left)
        return left

    monkeypatch.setattr(TwoWay, "confirm", noting)
    monkeypatch.setattr(PageCreations, "confirm", noting_pages)
    return found


def test_edits_between_a_write_and_its_confirmation_count(pair, connect, confirmed):
    source, target = pair
    source.run(TABLE.format(2), ROWS)

    def edit():
        confirmed.before = lambda: None
        target.run("UPDATE item SET name = 'Theirs' WHERE id = 1", "DELETE FROM item WHERE id = 2")
        source.run("UPDATE item SET name = 'Ours' WHERE id = 3", "DELETE FROM item WHERE id = 4")

    confirmed.before = edit
    running = connect(source, target, options=["--two-way"])
    for database in pair:
        has(database, "SELECT id, name FROM item WHERE id < 5 ORDER BY id", [(1, "Theirs"), (3, "Ours")])
    await_equal(source, target, 20)
    assert list(running.node.keys(SHARED))
    assert [each for each in confirmed if int(each[0]) > 4] == [(str(key), False) for key in range(5, 301)]


def test_a_value_that_the_target_rounds_is_written_once_more_and_stays_in_the_source(pair, connect, confirmed):
    source, target = pair
    source.run(TABLE.format(2), ROWS)
    target.run(TABLE.format(1))
    connect(source, target, options=["--two-way"])
    until(lambda: ("7", True) in confirmed)
    target.run("UPDATE item SET name = 'Later' WHERE id = 7")
    has(source, "SELECT name, price::text FROM item WHERE id = 7", [("Later", "7.25")])
    assert target.run("SELECT price::text FROM item WHERE id = 7") == [("7.3",)]
    assert sum(key == "7" for key, _ in confirmed) <= 3  # the creation, the repeat, and the name in the source


def test_a_trigger_of_the_target_has_its_rows_returned(pair, hub, tmp_path, request, confirmed):
    source, target = pair
    source.run(TABLE.format(2), ROWS)
    target.run(
        TABLE.format(2),
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.name = lower(NEW.name); RETURN NEW; END'",
        "CREATE TRIGGER slug BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION f()",
    )
    init(tmp_path, source, target, options=["--two-way"])
    text = (tmp_path / "hub.toml").read_text()
    request.addfinalizer(hub(without_guards(text)).stop)
    until(lambda: len(confirmed) >= 300)
    target.run("UPDATE item SET slug = 'last' WHERE id = 300")
    has(source, "SELECT slug FROM item WHERE id = 300", [("last",)])
    assert all(has_event for _, has_event in confirmed)
    assert target.run("SELECT count(*) FROM item WHERE name = lower(name)") == [(300,)]
