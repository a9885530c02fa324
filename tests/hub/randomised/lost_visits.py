"""The visits that the hub cannot give back when the column becomes a counter, and which the operator adds by hand.

In a mesh, both sides of a long outage merge, so the hub does not know the amounts that were lost.  The operator adds
them only if the hub's question has said so, only once, and only to rows that several sites have visited since the last
agreement.  Any other wrong total stays, so that the databases do not come to agree.
"""

from collections import defaultdict

from crdtsync.hub.stages.merge.counter_questions import INCOMPLETE
from tests.hub.clock import clock
from tests.hub.randomised.statements import Add

QUIET_SECONDS = 10  # without a change, after which the hub has given back the amounts that it knows


class LostVisits:
    def __init__(self, trial):
        self._trial = trial
        self.note_agreement()

    def note_agreement(self):
        self._visitors = defaultdict(list)  # by tag, the site of each visit
        self._is_due, self._totals, self._changed_at = False, None, 0.0

    def note_visit(self, site, tag):
        self._visitors[tag].append(site)

    def note_answer(self, conflict):
        """Take the question that the operator has answered with yes."""
        self._is_due = self._trial.setup.is_mesh and INCOMPLETE in conflict["reason"]

    def correct(self):
        """Add the missing visits in the source, once all sites have come to rest at the same totals."""
        if not self._is_due:
            return
        trial = self._trial
        totals = [self._totals_in(site) for site in trial.sites]
        if totals != self._totals or any(each != totals[0] for each in totals):
            self._totals, self._changed_at = totals, clock.monotonic()
        if clock.monotonic() < self._changed_at + QUIET_SECONDS:
            return
        self._is_due = False
        for tag, total in self._totals_in(trial.oracle).items():
            missing, visitors = total - totals[0].get(tag, total), self._visitors[tag]
            if len(set(visitors)) > 1 and 0 < missing < len(visitors):  # the last visit always counts
                statement = Add(trial.schema["accounts"], tag, "visits", missing).sql(trial.source)
                trial.journal.note(trial.source.name, f"{statement} -- the operator's correction")
                trial.source.run(statement)

    def _totals_in(self, site):
        return {row["tag"]: int(row["visits"]) for row in site.read(self._trial.schema["accounts"], ["tag", "visits"])}
