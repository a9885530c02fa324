import pytest

from crdtsync.hub.runtime import identities
from tests.hub.servers.mysql import mariadb_server, mysql_server  # noqa: F401
from tests.hub.servers.postgres import postgres_server  # noqa: F401


@pytest.fixture(autouse=True)
def quick_looks(monkeypatch):
    for name in ("MARK_SECONDS", "RETRY_SECONDS", "QUOTA_RETRY_SECONDS"):
        monkeypatch.setattr(identities, name, 0.1)
    monkeypatch.setattr(identities, "LOOK_SECONDS", 0.3)
