"""A site: a database, the process of its node, and the application's threads."""

import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.parse import urlsplit

import psutil

from tests.cli.running import READY, Process
from tests.hub.five_branches.application import Report, Till
from tests.system.integration.waiting import until

PATIENCE = 240  # seconds for each wait
SALE_PAUSE, READ_PAUSE = 1.0, 0.05


class Site(ExitStack):
    """Its node's directory and log are in the current directory.  A branch has a `line` to the office."""

    def __init__(self, name, number, database, *options, line=None):
        super().__init__()
        self.name, self.number, self.database, self.line, self._options = name, number, database, line, options
        self.node = self.till = self.report = None
        self.half_orders = {}  # each that a read has seen, with the time of the first such read
        self._jobs, self._stops_selling, self._stops_reading = [], threading.Event(), threading.Event()
        self._pool = self.enter_context(ThreadPoolExecutor(2))
        for ending in (self.kill, self._stops_selling.set, self._stops_reading.set):
            self.callback(ending)

    # -- the node

    def start(self, *options):
        self.node = Process(self.name, *self._options, *options)

    def is_ready(self):
        return READY.search(self.node.stderr)

    def kill(self):
        if self.node is not None:
            self.node.end(signal.SIGKILL)
            with Path(f"{self.name}.log").open("a") as log:
                log.write(self.node.stderr)
            self.node = None

    def check(self):
        """Fail if a thread or the node has ended, or if the node uses a port that it may not."""
        for job in self._jobs:
            if job.done():
                job.result()
        if self.node is None:
            return
        assert self.node.process.poll() is None, self.node.stderr
        sockets = psutil.Process(self.node.process.pid).net_connections("tcp")
        listening = {each.laddr.port for each in sockets if each.status == psutil.CONN_LISTEN}
        dialled = {each.raddr.port for each in sockets if each.raddr and each.laddr.port not in listening}
        assert dialled <= {urlsplit(self.database.url).port, self.line and self.line.port}, (self.name, sockets)
        assert not (self.line and listening), (self.name, sockets)

    # -- the application

    def open_shop(self, journal):
        self._jobs = [self._pool.submit(self._sell, journal), self._pool.submit(self._read)]
        until(lambda: self.till and self.report, PATIENCE)

    def stop_selling(self):
        self._stops_selling.set()
        self._jobs[0].result(PATIENCE)

    def _sell(self, journal):
        with closing(Till(self.database, self.number, journal)) as self.till:
            while not self._stops_selling.wait(SALE_PAUSE):
                self.till.sell()

    def _read(self):
        with closing(Report(self.database)) as self.report:
            while not self._stops_reading.wait(READ_PAUSE):
                if found := self.report.read():
                    self.half_orders.setdefault(str(found[:5]), time.strftime("%X"))

    def has(self, table, name):
        return bool(self.database.rows(f"SELECT 1 FROM {table} WHERE name = '{name}'"))
