"""What a join costs the office."""

import pytest

from crdtsync.hub.runtime import merging
from tests.hub.invitations.test_removal import QUANTITY, await_status, sell
from tests.hub.whole_databases.databases import SQLite, has

pytestmark = pytest.mark.long


def test_a_join_does_not_merge_all_records_again(office, monkeypatch):
    await_status(office.hub, "healthy")
    sliced, chunks = [], merging.chunks
    monkeypatch.setattr(merging, "chunks", lambda keys, size: sliced.append(size) or chunks(keys, size))
    for name, stock in (("leeds", 100), ("york", 99)):
        office.run_site(office.invite(name), name)
        till = SQLite(office.folder / f"{name}.db")
        has(till, QUANTITY, [(stock,)])
        sell(till, 1)
        has(office.database, QUANTITY, [(stock - 1,)])
    assert merging.REMERGE_SLICE not in sliced
