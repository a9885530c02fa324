"""Reads the databases all the time, to see whether any of them ever shows a part of a transaction."""

from collections import Counter

from tests.hub.randomised.sites import Site
from tests.hub.randomised.subsets import half_sales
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
        self._trial, self._stop = trial, None
        self._reads, self._torn = Counter(), Counter()

    def start(self):
        """Call it while the databases agree.  Each look must always return the same."""
        trial = self._trial
        looks = [_differences] * ("accounts" in trial.schema) + [half_sales] * bool(trial.subsets.tables)
        if looks and self._stop is None:
            self._reads.clear()
            self._stop = trial.runtime.in_background(self._read(looks, [look(trial.oracle) for look in looks]))

    def stop(self):
        stop, self._stop = self._stop, None
        if stop is not None:
            stop()

    def check(self):
        """Stop, and judge what was read."""
        if self._stop is not None:
            self.stop()
            assert len(self._reads) == len(self._trial.sites), f"Some sites were never read: {self._reads}"
            assert not self._torn, f"Reads have seen half a transaction: {dict(self._torn)} of {dict(self._reads)}"

    def _read(self, looks, expected):
        sites = [Site(site.name, site.kind, site.database) for site in self._trial.sites]
        last = dict.fromkeys(sites, expected)
        try:
            while True:
                for site in sites:
                    try:
                        found = [look(site) for look in looks]
                    except ERRORS:  # its server is restarting
                        site.disconnect()
                        continue
                    self._reads[site.name] += 1
                    if found != expected:
                        self._torn[site.name] += 1
                    if found != last[site]:
                        last[site] = found
                        self._trial.journal.note(site.name, f"-- a read sees the differences {found}, of {expected}")
                yield PAUSE_SECONDS
        finally:
            for site in sites:
                site.disconnect()
