"""Two databases that the file of `hub init --two-way` keeps in sync.  The hub reaches one of them over a line."""

from crdtsync.hub.operations.status import status
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import Database, init


class TwoSites:
    """The test reaches `near` and `far` directly, so `line` carries only the hub's traffic."""

    def __init__(self, near, far, line, folder, start_hub):
        self.near, self.far, self.line = near, far, line
        self.file = folder / "hub.toml"
        self.running = None
        self._start_hub = start_hub

    def init(self, *options, from_far=False):
        """Write the hub file.  The tables are those of `near`, or those of `far`."""
        databases = [self.near, Database(self.line.through(self.far.url))]
        done = init(self.file.parent, *(databases[::-1] if from_far else databases), options=["--two-way", *options])
        assert done.code == 0, done

    def start(self):
        """Start the hub in this process, or restart it."""
        self.stop()
        self.running = self._start_hub(self.file.read_text())

    def stop(self):
        if self.running is not None:
            self.running.stop()
            self.running = None

    def status(self):
        return status(self.running.pipeline.state)

    def agree_on(self, query):
        rows = self.near.rows(query)
        return rows is not None and rows == self.far.rows(query)

    def wait_for(self, *tables):
        """Wait until both sites have the same rows in these tables."""
        until(lambda: all(self.agree_on(f"SELECT * FROM {table} ORDER BY 1") for table in tables))
