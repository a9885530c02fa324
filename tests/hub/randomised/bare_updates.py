"""The additions that come alone in their transactions, and which the hub may take for stock-takes.

Two sites may each add to a counter, and happen to reach the same number.  Their logs then look as if both had entered
the same stock-take, so the hub asks.  The operator answers only if two sites have added just those amounts to that row,
and if the guide to counters says that the hub asks about them.  No addition is forgotten, since a restored hub
may ask again.
"""

import json
import re
from collections import defaultdict

PAIR = re.compile(r"at the same time, \S+ from (\S+) to (\S+) and \S+ from (\S+) to (\S+)\. ")
# By table, the least change that raises a question.  A transfer is a receipt for `accounts`, and `client` has none.
LEAST_UNITS = {"accounts": 2, "client": 10}


class BareUpdates:
    def __init__(self, trial):
        self._trial, self._sites = trial, defaultdict(set)  # by table, tag, column and amount

    def note(self, site, table, tag, column, amount):
        self._sites[table, tag, column, amount].add(site)

    def explain(self, conflict):
        """Return whether a conflict of the kind `repeat` is about two of these additions."""
        table, key, pair = conflict["entity"], conflict["key"], PAIR.search(conflict["cause"])
        if not pair or table not in LEAST_UNITS or conflict["units"] < LEAST_UNITS[table]:
            return False
        fields = json.loads(self._trial.hub.command("why", f"{table}:{key}").out)["fields"]
        tag = next((each["value"] for each in fields if each["field"] == "tag"), key)
        amounts = float(pair[2]) - float(pair[1]), float(pair[4]) - float(pair[3])
        one, other = (self._sites[table, tag, conflict["field"], amount] for amount in amounts)
        return bool(one and other) and len(one | other) > 1
