"""A one-way copy becomes two-way, and has a value that looks like a rounding of the hub's, in virtual time."""

import pytest

from crdtsync.hub.stages.inbound.backfills import Backfills
from tests.hub.clock import clock
from tests.hub.randomised import commands
from tests.hub.randomised.test_findings import make_two_way, rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

NUMBER, TEXT = ("decimal(12, 2)", 0.01, 0), ("text", "red ", "red")


def start_one_way(start, kind, value):
    table = f"CREATE TABLE item (name text PRIMARY KEY, detail {kind})"
    return start(table, f"INSERT INTO item VALUES ('lamp', {value!r})", starts_two_way=False)


@pytest.mark.parametrize(("kind", "value", "edited"), [NUMBER, TEXT])
def test_an_edit_from_the_time_of_the_copy_is_overwritten(start, kind, value, edited):
    trial = start_one_way(start, kind, value)
    trial.sites[1].run(f"UPDATE item SET detail = {edited!r}")
    make_two_way(trial)
    assert rows_of(trial, "SELECT detail FROM item") == [[(value,)]] * 2


@pytest.mark.parametrize(("kind", "value", "edited"), [NUMBER, TEXT])
def test_an_edit_counts_if_the_log_shows_it_before_the_row_is_read(start, monkeypatch, kind, value, edited):
    trial = start_one_way(start, kind, value)
    with monkeypatch.context() as patch:
        patch.setattr(Backfills, "_in_turn", lambda self: iter(()))  # as while other tables are being read
        make_two_way(trial)
        clock.sleep(3)
        trial.sites[1].run(f"UPDATE item SET detail = {edited!r}")
        clock.sleep(3)
    assert rows_of(trial, "SELECT detail FROM item") == [[(edited,)]] * 2


def test_a_true_rounding_stays_in_the_copy_and_is_written_once(start):
    exact = "0.12345678901234567891"
    trial = start_one_way(start, "text", exact)
    (_, copy), document = trial.sites, commands.read_file(trial)
    trial.hub.stop()
    copy.run("DROP TABLE item")
    copy.run("CREATE TABLE item (name text PRIMARY KEY, detail real)")
    document["entities"]["item"]["fields"] = {"detail": {"type": "decimal"}}
    commands.write_file(trial, document)
    copy.run(f"INSERT INTO item VALUES ('lamp', {exact})")
    trial.start_hub()
    trial.hub.settle()
    copy.run("CREATE TABLE writes (name text)")
    copy.run("CREATE TRIGGER count_writes AFTER UPDATE ON item BEGIN INSERT INTO writes VALUES (new.name); END")
    make_two_way(trial)
    assert rows_of(trial, "SELECT detail FROM item") == [[(exact,)], [(float(exact),)]]
    assert copy.run("SELECT * FROM writes") == [("lamp",)]
