"""A two-way branch with a subset becomes a one-way copy, while changes of the source have yet to reach it."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import commands
from tests.hub.randomised.test_findings import SETTLING_SECONDS, start
from tests.hub.randomised.test_unread_copies import set_directions

__all__ = ["start"]
pytestmark = pytest.mark.long

TABLES = (
    "CREATE TABLE sale (tag text PRIMARY KEY, shop int, size int)",
    "CREATE TABLE article (tag text PRIMARY KEY)",
    "INSERT INTO sale VALUES ('ours', 1, 1), ('stays', 1, 1), ('theirs', 2, 1)",
    "INSERT INTO article VALUES ('lamp'), ('desk')",
)
WRITERS = [f"{task}copy.{table}.{table}" for task in ("out/", "writer/copy/") for table in ("sale", "article")]


@pytest.fixture
def trial(start):
    trial = start(*TABLES)
    trial.hub.stop()
    document = commands.read_file(trial)
    document["systems"]["copy"]["subset"] = "shop = 1"
    commands.write_file(trial, document)
    trial.start_hub()
    clock.sleep(SETTLING_SECONDS)
    assert_branch_has_its_part(trial)
    return trial


def assert_branch_has_its_part(trial):
    source, copy = trial.sites
    assert sorted(copy.run("SELECT * FROM sale")) == sorted(source.run("SELECT * FROM sale WHERE shop = 1"))
    assert sorted(copy.run("SELECT * FROM article")) == sorted(source.run("SELECT * FROM article"))
    assert not trial.hub.conflicts()


def make_one_way_after(trial, statement):
    clock.stall(*WRITERS)
    trial.source.run(statement)
    set_directions(trial, "in", "out")
    clock.sleep(3)
    clock.stall()
    clock.sleep(SETTLING_SECONDS)


@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM article WHERE tag = 'lamp'",
        "DELETE FROM sale WHERE tag = 'ours'",
        "UPDATE article SET tag = 'torch' WHERE tag = 'lamp'",
        "UPDATE sale SET tag = 'renamed' WHERE tag = 'ours'",
        "UPDATE sale SET shop = 2 WHERE tag = 'ours'",
    ],
    ids=["deletion", "divided deletion", "new key", "divided new key", "departure"],
)
def test_a_row_from_the_two_way_time_follows_the_source(trial, statement):
    make_one_way_after(trial, statement)
    assert_branch_has_its_part(trial)


def test_what_was_sent_before_the_two_way_time_is_sent_again(trial):
    make_one_way_after(trial, "UPDATE sale SET size = 2")
    set_directions(trial, "both", "both")
    clock.sleep(SETTLING_SECONDS)
    trial.source.run("UPDATE sale SET size = 3")
    clock.sleep(3)
    make_one_way_after(trial, "UPDATE sale SET size = 2")
    assert_branch_has_its_part(trial)
