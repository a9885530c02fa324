import socket

import pytest

from tests.hub.plan.planning import Site
from tests.hub.whole_databases.conftest import database  # noqa: F401


@pytest.fixture(autouse=True)
def no_default_node(monkeypatch):
    """The default address becomes a port that this test holds, and at which nothing answers."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        monkeypatch.setattr("crdtsync.cli.options.DEFAULT_NODE", f"127.0.0.1:{held.getsockname()[1]}")
        monkeypatch.delenv("CRDTSYNC_NODE", raising=False)
        yield


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)
