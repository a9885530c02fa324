import pytest

from crdtsync.hub.recovery import rounds
from crdtsync.hub.safety.verification import passes
from crdtsync.hub.safety.withheld import review
from crdtsync.hub.tasks import budget
from tests.hub.gate.site import Site
from tests.hub.scripted import scripts, stages  # noqa: F401
from tests.hub.whole_databases.conftest import database  # noqa: F401


@pytest.fixture
def site(database, hub, monkeypatch):  # noqa: F811
    """`site(kind, kind)` has a source `erp` and a target `shop`."""
    monkeypatch.setattr(budget, "SHARE", 1)
    monkeypatch.setattr(passes, "COMMIT_SLACK", 0.05)
    monkeypatch.setattr(rounds, "QUIET_SECONDS", 0.3)
    monkeypatch.setattr(review, "QUIET_SECONDS", 0.3)
    monkeypatch.setattr(review, "AGAIN_SECONDS", 0.3)
    made = []

    def make(source="sqlite", target="sqlite"):
        made.append(Site(hub, database(source, "erp"), database(target, "shop")))
        return made[-1]

    yield make
    for each in made:
        each.stop()
