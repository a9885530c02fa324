"""A row that has yet to follow a change of key is not taken for the record that has its key by now."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

TABLE = (
    "CREATE TABLE item (name text PRIMARY KEY, price int, size int)",
    "INSERT INTO item VALUES ('a', 1, NULL), ('b', 1, 5)",
)
SWAP = [f"UPDATE item SET name = '{new}' WHERE name = '{old}'" for old, new in ("ax", "ba", "xb")]


def start_after_swap(start, *statements_in_copy):
    """The hub reads the swap before it looks at the copy's columns."""
    trial = start(*TABLE)
    source, copy = trial.sites
    trial.hub.stop()
    for statement in SWAP:
        source.run(statement)
    for statement in statements_in_copy:
        copy.run(statement)
    clock.stall("stream/copy")
    trial.start_hub()
    clock.sleep(1)
    clock.stall()
    return trial


def test_a_swap_of_keys_does_not_look_like_an_emptied_column(start):
    """After any change of the schema, a column is suspect if only recently changed rows have a value in it."""
    trial = start_after_swap(start, "UPDATE item SET price = 2 WHERE name = 'b'", "CREATE INDEX cheap ON item (price)")
    assert rows_of(trial, "SELECT * FROM item") == [[("a", 2, 5), ("b", 1, None)]] * 2
    assert not trial.hub.conflicts()


def test_an_emptied_column_is_noticed_in_a_row_that_has_yet_to_move(start):
    trial = start_after_swap(start, "ALTER TABLE item DROP size", "ALTER TABLE item ADD size int")
    assert rows_of(trial, "SELECT * FROM item")[0] == [("a", 1, 5), ("b", 1, None)]
    (question,) = trial.hub.conflicts()
    trial.hub.resolve(question, "hub")
    assert rows_of(trial, "SELECT * FROM item") == [[("a", 1, 5), ("b", 1, None)]] * 2
