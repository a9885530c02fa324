"""A two-way database gets changed keys together with the rest of their transaction."""

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.stages.outbound.checked.transaction import CheckedTransaction
from crdtsync.hub.stages.outbound.two_way import TwoWay
from tests.hub.helpers import until
from tests.hub.mirror.copies import copy_between

pytestmark = pytest.mark.slow

TABLES = (
    "CREATE TABLE shelf (id int PRIMARY KEY, name text)",
    "CREATE TABLE box (id int PRIMARY KEY, shelf int NOT NULL REFERENCES shelf DEFERRABLE INITIALLY DEFERRED)",
    "INSERT INTO shelf VALUES (1, 'top'), (2, 'low')",
    "INSERT INTO box VALUES (1, 1), (2, 2)",
)
REPORT = "SELECT shelf.id, name, box.id FROM shelf LEFT JOIN box ON box.shelf = shelf.id ORDER BY 1"


def rename(site, *pairs, then=()):
    moves = [f"UPDATE {table} = {new} WHERE {column} = {old}" for old, new in pairs
             for table, column in (("shelf SET id", "id"), ("box SET shelf", "shelf"))]  # fmt: skip
    for statement in ("BEGIN", *moves, *then, "COMMIT"):
        site.run(statement)


def test_a_row_whose_creation_was_cut_off_gets_its_new_key_with_the_others(request, tmp_path, monkeypatch):
    attempts = []

    def lose_connection(*_):
        attempts.append(True)
        raise Unavailable("The connection was lost.")

    with copy_between(request, tmp_path, "sqlite", "sqlite") as copy:
        for statement in TABLES:
            copy.source.run(statement)
        copy.start("--two-way")
        states = [copy.source.run(REPORT)]
        with monkeypatch.context() as patch:
            patch.setattr(CheckedTransaction, "_write_unchecked", lose_connection)
            patch.setattr(TwoWay, "take_back_creations", lambda *_: None)  # a kill leaves no time for that
            rename(copy.source, (2, 3), then=["INSERT INTO shelf VALUES (4, 'new')", "INSERT INTO box VALUES (4, 4)"])
            states.append(copy.source.run(REPORT))
            until(lambda: attempts)
            copy.hub.kill()
        rename(copy.source, (4, 9), (1, 4), (3, 1), (9, 3))
        states.append(copy.source.run(REPORT))
        copy.hub.start()

        def has_arrived():
            found = copy.target.run(REPORT)
            assert found in states
            return found == states[-1]

        until(has_arrived)
        assert copy.complaints_after(60) == []
        assert "dead letter" not in copy.hub.log.read_text()


def test_keys_change_in_the_first_write_that_has_to_open_a_trigger(request, tmp_path):
    """Opening the trigger is a commit of its own, which must not pass for that of the moves."""
    with copy_between(request, tmp_path, "postgres", "postgres") as copy:
        for statement in TABLES:
            copy.source.run(statement)
        copy.start("--two-way")
        copy.target.run(
            "CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NOTIFY shelves; RETURN NULL; END'"
        )
        copy.target.run("CREATE TRIGGER tell AFTER UPDATE ON shelf FOR EACH ROW EXECUTE FUNCTION tell()")
        rename(copy.source, (1, 9), (2, 1), (9, 2))
        swapped = copy.source.run(REPORT)
        until(lambda: copy.target.run(REPORT) == swapped)
        assert copy.complaints_after(60) == []
        assert copy.target.run("SELECT tgenabled::text FROM pg_trigger WHERE tgname = 'tell'") == [("A",)]
        assert copy.source.run(REPORT) == copy.target.run(REPORT) == swapped
