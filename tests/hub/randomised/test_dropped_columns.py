"""A table without a key loses a column in both databases while changes are still on their way, in virtual time."""

import pytest

from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

DROP = "ALTER TABLE visit DROP note"
UPDATE = "UPDATE visit SET size = 9 WHERE page = 'home'"
TABLE = (
    "CREATE TABLE visit (page text, size int, note text)",
    "INSERT INTO visit VALUES ('home', 1, 'a'), ('home', 1, 'a'), ('shop', 2, 'b'), ('shop', 2, 'c'), ('help', 3, 'd')",
)


@pytest.mark.parametrize(
    "statements",
    [
        (UPDATE, DROP),
        (DROP, UPDATE),
        ("DELETE FROM visit WHERE note IN ('b', 'd')", "UPDATE visit SET note = 'e' WHERE page = 'home'", DROP),
    ],
    ids=["update before the drop", "update after the drop", "rows that live on under the same values"],
)
def test_a_row_whose_deletion_is_on_its_way_does_not_return_without_the_column(start, statements):
    trial = start(*TABLE, asks_about_drops=True)
    source, copy = trial.sites
    trial.hub.stop()
    for statement in statements:
        source.run(statement)
    copy.run(DROP)
    expected = sorted(source.run("SELECT * FROM visit"))
    trial.start_hub()
    if statements == (DROP, UPDATE):  # nothing shows that the copy's rows without the column are older than the update
        assert rows_of(trial, "SELECT * FROM visit")[0] == expected
        (question,) = trial.hub.conflicts()
        trial.hub.resolve(question, "source")
    assert rows_of(trial, "SELECT * FROM visit") == [expected, expected]
    assert not list(trial.wrong_status())
