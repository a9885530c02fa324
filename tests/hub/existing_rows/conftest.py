import pytest

from crdtsync.hub.connectors import connector_class
from tests.hub.helpers import ready
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import init

__all__ = ["database"]


@pytest.fixture
def write_file(tmp_path):
    """`write_file(source, *targets)` runs `hub init --two-way`, and returns what it says."""

    def write(source, *targets):
        done = init(tmp_path, source, *targets, options=["--two-way", "--force"])
        assert done.code == 0 and ": error: " not in done.err, done.err
        return done.err

    return write


@pytest.fixture
def start(hub, database, tmp_path, request):
    """`start()` runs that file until the hub has read all rows.  The hub stops before the databases go."""

    def start_hub(*, waits=True, **options):
        running = hub((tmp_path / "hub.toml").read_text(), **options)
        request.addfinalizer(running.stop)
        return ready(running) if waits else running

    return start_hub


@pytest.fixture
def written(monkeypatch):
    """The table and the key of each row that the hub writes."""
    found = []

    def noting(write):
        def note(connector, flow, writes):
            found.extend((flow.resource, each.key) for each in writes)
            return write(connector, flow, writes)

        return note

    for kind in map(connector_class, ("postgres", "mysql", "sqlite")):
        monkeypatch.setattr(kind, "write", noting(kind.write))
        monkeypatch.setattr(kind, "write_at_once", lambda *_: None)
    return found
