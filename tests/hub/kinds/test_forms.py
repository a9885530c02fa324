"""A copy of another kind returns values in the form of their model, so that their records stay settled."""

from datetime import UTC, datetime
from uuid import UUID

import pytest

from crdtsync.hub.records.work import Work
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has

TOKEN, OTHER = UUID(int=10**30), UUID(int=11**30)


def is_settled(running, *keys):
    records = Work(running.pipeline.state).entity("visits")
    records.load(list(keys))
    return all(map(records.is_stored_settled, keys))


@pytest.mark.long
@pytest.mark.parametrize("target", ["mariadb", "mysql"])
def test_a_moment_and_a_uuid_come_back_as_they_went(database, connect, target):
    office, branch = database("postgres"), database(target)
    office.run(
        "CREATE TABLE visits (id serial PRIMARY KEY, at timestamptz DEFAULT now(), clock timestamp, token uuid UNIQUE)",
        f"INSERT INTO visits (at, clock, token) VALUES ('2026-01-02 03:04:05.06+02', '2026-01-02 03:04', '{TOKEN}')",
    )
    running = connect(office, branch, options=["--two-way"])
    has(branch, "SELECT count(*) FROM visits WHERE at = '2026-01-02 01:04:05.06'", [(1,)])
    office.run("INSERT INTO visits (clock) VALUES (NULL)")
    has(branch, "SELECT count(*) FROM visits", [(2,)])
    branch.run(f"UPDATE visits SET at = '2027-05-06 07:08:09', token = '{OTHER}' WHERE id = 1")
    has(office, f"SELECT id FROM visits WHERE at = '2027-05-06 07:08:09+00' AND token = '{OTHER}'", [(1,)])
    at = datetime(2027, 5, 6, 7, 8, 9, tzinfo=UTC)
    assert running.node.map("visits:1").value == {"at": at, "clock": datetime(2026, 1, 2, 3, 4), "token": OTHER}
    until(lambda: is_settled(running, "1", "2"))
