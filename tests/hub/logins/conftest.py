import pytest

from crdtsync.hub.connectors.httpclient import HttpClient
from tests.hub.logins.provider import Provider


@pytest.fixture
def provider(monkeypatch):
    made = Provider()
    monkeypatch.setattr(HttpClient, "request", made.request)
    return made
