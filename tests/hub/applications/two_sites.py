"""Two sites of an application, and the process of a hub between their databases."""

import json
import signal
from contextlib import ExitStack

from tests.cli.running import READY, Process, call
from tests.hub.whole_databases import comparison
from tests.hub.whole_databases.databases import init
from tests.system.integration.waiting import until

PATIENCE = 900


def row_count(database):
    return sum(comparison.sizes_of(database).values())


class TwoSites(ExitStack):
    """A site has a `database`, and the methods `trade(day)` and `follow_up(other, day)`."""

    def __init__(self, main, branch, folder, without=()):
        super().__init__()
        self.main, self.branch = main, branch
        self.folder, self.file = folder, folder / "hub.toml"
        self.without = without  # the tables that may differ
        self.hub, self.log = None, ""
        self.callback(lambda: self.hub and self.kill_hub())
        self.callback(lambda: print(self.log + (self.hub.stderr if self.hub else "")))  # shown if the test fails

    def init(self, *options):
        done = init(self.folder, self.main.database, self.branch.database, options=["--two-way", *options])
        print(done.err)
        assert done.code == 0 and ": error: " not in done.err

    def start_hub(self):
        ports = ("--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0")
        self.hub = Process(str(self.folder / "data"), *ports, "--hub", str(self.file))
        until(lambda: READY.search(self.hub.stderr) or self.hub.process.poll() is not None, PATIENCE)
        self.node = ("--node", self.hub.addresses["clients"])

    def connect(self):
        """The first start."""
        self.start_hub()
        self.await_equal()
        self.await_health()

    def kill_hub(self):
        hub, self.hub = self.hub, None
        code = hub.end(signal.SIGKILL)
        self.log += hub.stderr
        assert code == -signal.SIGKILL, "The hub had ended by itself."

    def await_equal(self):
        comparison.await_equal(self.main.database, self.branch.database, PATIENCE, without=self.without)

    def await_status(self, condition):
        """Returns the first status that meets the condition."""

        def read():
            done = call("hub", "status", *self.node, "-o", "json")
            print(done.err, end="")
            return json.loads(done.out or "{}")

        def trouble():
            return list(map(read().get, ("problems", "warnings", "dead_letters")))

        return until(lambda: (status := read()) and condition(status) and status, PATIENCE, every=1, what=trouble)

    def await_health(self):
        return self.await_status(lambda status: status["state"] == "healthy")

    def interrupt(self):
        """Start the hub, and kill it as soon as it has written to the branch."""
        before = row_count(self.branch.database)
        self.start_hub()
        until(lambda: row_count(self.branch.database) != before, PATIENCE, every=0.5)
        self.kill_hub()

    def work(self, days):
        """Each day the hub is killed, and both sites go on without it.  After the first, also while it catches up."""
        for day in range(days):
            self.main.trade(f"{day}a")
            self.branch.trade(f"{day}a")
            self.kill_hub()
            self.main.trade(f"{day}b")
            self.branch.trade(f"{day}b")
            if day:
                self.follow_up(f"{day - 1}b")
                self.interrupt()
            self.start_hub()
            self.await_equal()
            self.follow_up(f"{day}a")
        self.await_equal()

    def follow_up(self, day):
        self.main.follow_up(self.branch, day)
        self.branch.follow_up(self.main, day)
