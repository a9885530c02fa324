from contextlib import ExitStack

import pytest

from tests.hub.continuity.sites import Sites
from tests.hub.whole_databases.copying import owned


@pytest.fixture
def sites(request, hub, tmp_path, monkeypatch):
    """`sites(*kinds)` has a database of each kind.  The first has the tables, with some rows."""
    monkeypatch.setattr("crdtsync.hub.schema.tables.keeper.LOOK_SECONDS_MAX", 0.2)
    with ExitStack() as cleanup:

        def make(*kinds):
            paths = (tmp_path / f"{name}.db" for name in ("office", "branch", "till"))
            databases = [cleanup.enter_context(owned(request, *each)) for each in zip(kinds, paths, strict=False)]
            made = Sites(hub, tmp_path, kinds[0], databases)
            cleanup.callback(made.stop)
            return made

        yield make
