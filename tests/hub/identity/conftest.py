import pytest

from crdtsync.hub.runtime import identities


@pytest.fixture(autouse=True)
def quick_looks(monkeypatch):
    for name in ("MARK_SECONDS", "RETRY_SECONDS", "QUOTA_RETRY_SECONDS"):
        monkeypatch.setattr(identities, name, 0.1)
    monkeypatch.setattr(identities, "LOOK_SECONDS", 0.3)
