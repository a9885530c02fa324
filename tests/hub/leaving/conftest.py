import pytest

import crdtsync.hub
from tests.hub.triggers.conftest import database, write_file  # noqa: F401


@pytest.fixture
def start(hub, database, request, tmp_path):  # noqa: F811
    """`start()` starts a hub with the file that `write_file` has written.  It stops before the databases go."""

    def start_hub(**options):
        running = hub(crdtsync.hub.load(tmp_path / "hub.toml"), **options)
        request.addfinalizer(running.stop)
        return running

    return start_hub
