import pytest

from crdtsync.hub.recovery import rounds
from crdtsync.hub.safety.verification import passes
from crdtsync.hub.safety.withheld import review
from crdtsync.hub.tasks import budget
from tests.hub.privacy.shop import Shop
from tests.hub.whole_databases.databases import SQLite


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(budget, "SHARE", 1)
    monkeypatch.setattr(passes, "COMMIT_SLACK", 0.05)
    monkeypatch.setattr(rounds, "QUIET_SECONDS", 0.3)
    monkeypatch.setattr(review, "QUIET_SECONDS", 0.3)
    monkeypatch.setattr(review, "AGAIN_SECONDS", 0.3)


@pytest.fixture
def shop(hub, tmp_path):
    """`shop(options)` has run `hub init` with them, for two SQLite databases."""
    return lambda *options, **schema: Shop(
        hub, tmp_path, SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "crm.db")
    ).created(options, **schema)
