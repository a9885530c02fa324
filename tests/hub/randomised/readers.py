"""Reads the databases all the time, to see whether any of them ever shows a part of a transaction."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from tests.hub.randomised.sites import Site
from tests.hub.whole_databases.databases import ERRORS

PAUSE_SECONDS = 0.01
# One statement reads one state.  A transfer adds its amount to all three, so their differences never change.
SUMS = (
    "SELECT (SELECT coalesce(sum(amount), 0) FROM transfers), (SELECT sum(balance) FROM tills), "
    "(SELECT sum(balance) FROM branches)"
)


def _differences(site):
    """Return in cents what the tills and the branches have beyond the transfers."""
    transfers, tills, cents = map(float, site.run(SUMS)[0])
    return round(100 * (tills - transfers)), round(cents - 100 * transfers)


class Readers:
    def __init__(self, trial):
        self._trial, self._stopping, self._pool = trial, threading.Event(), ThreadPoolExecutor(1)
        self._job, self._reads, self._torn = None, Counter(), Counter()

    def start(self, look=_differences):
        """Call it once all sites have their first copies.  `look(site)` must always return the same."""
        self._job = self._pool.submit(self._read, look, look(self._trial.oracle))

    def stop(self):
        self._stopping.set()
        self._pool.shutdown()

    def check(self):
        self.stop()
        if self._job is not None:
            self._job.result()
            assert len(self._reads) == len(self._trial.sites), f"Some sites were never read: {self._reads}"
            assert not self._torn, f"Reads have seen half a transaction: {dict(self._torn)} of {dict(self._reads)}"

    def _read(self, look, expected):
        sites = [Site(site.name, site.kind, site.database) for site in self._trial.sites]
        last = dict.fromkeys(sites, expected)
        while not self._stopping.wait(PAUSE_SECONDS):
            for site in sites:
                try:
                    found = look(site)
                except ERRORS:  # its server is restarting
                    site.disconnect()
                    continue
                self._reads[site.name] += 1
                if found != expected:
                    self._torn[site.name] += 1
                if found != last[site]:
                    last[site] = found
                    self._trial.journal.note(site.name, f"-- a read sees the differences {found}, of {expected}")
        for site in sites:
            site.disconnect()
