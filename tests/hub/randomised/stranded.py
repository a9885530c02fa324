"""The reports about a copy's edits that the drop of a column or a table has overtaken.

Whether an edit arrives in time depends on the timing.  So such a report is allowed, but only for a copy that has
written to that table since the last agreement.
"""

import re

from tests.cli.running import call
from tests.hub.randomised import commands

REPORT = re.compile(r"\w+ has dropped the (?:table|column .* of) (.*) before an edit of it has arrived from (\w+)\.")


class StrandedEdits:
    def __init__(self, trial):
        self._trial, self._allowed = trial, []  # pairs of a copy and a table

    def note_drop_in(self, table):
        writers = self._trial.application.claims.users_of(("table", table.name))
        self._allowed += [(site, table) for site in self._trial.sites[1:] if site in writers]

    def note_agreement(self):
        self._allowed = []

    def explain(self, letter):
        found = letter["kind"] == "report" and REPORT.match(letter["reason"])
        return bool(found) and any(
            found[1] in (table.name, *table.former_names) and found[2] == commands.system_of(self._trial, site)
            for site, table in self._allowed
            if site in self._trial.sites
        )

    def drop_reports(self):
        if self._allowed and (ids := [each["id"] for each in self._trial.dead_letters() if self.explain(each)]):
            done = call("hub", "dlq", "drop", *ids, "--node", self._trial.hub.address)
            assert done.code == 0, done
