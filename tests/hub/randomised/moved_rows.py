"""The rows to which a one-way copy's own cascade gives other keys while their table is out of the hub's file.

The hub has written no row under such a key.  If the row differs from the source's when the table returns, the hub asks
before it overwrites it, since `hub init` writes `existing = "ask"`.  It must not ask about more rows than have moved.
"""

from collections import Counter

from tests.hub.randomised import commands


class MovedRows:
    def __init__(self, trial):
        self._trial = trial
        self._keys = {}  # by copy and name of a table, the result of `_read_keys` just after the table's removal
        self._answered = Counter()  # by the same pair, how many rows the answers have covered

    @property
    def may_exist(self):
        return any(self._keys.values())

    def note_removal(self, tables):
        copies = [site for site in self._trial.sites if site not in self._trial.writers]
        self._keys = {(site, table.name): _read_keys(site, table) for site in copies for table in tables}

    def note_answer(self, conflict):
        self._answered += self._asked(conflict)

    def note_agreement(self):
        self._keys, self._answered = {}, Counter()

    def explain(self, conflict):
        if conflict["kind"] != "existing" or any(each["action"] != "change" for each in conflict["effects"]):
            return False
        return all(self._answered[pair] + rows <= self._count(*pair) for pair, rows in self._asked(conflict).items())

    def _asked(self, conflict):
        sites = {commands.system_of(self._trial, site): site for site in self._trial.sites}
        return Counter({(sites[each["system"]], each["table"]): each["rows"] for each in conflict["effects"]})

    def _count(self, site, name):
        before = self._keys.get((site, name))
        now = _read_keys(site, self._trial.schema[name]) if before else {}
        return sum(before.get(tag, key) != key for tag, key in now.items())


def _read_keys(site, table):
    """Return, by tag, the part of each row's key that a cascade can change."""
    cascading = (each.columns for each in table.references if each.on_update == "CASCADE")
    columns = sorted(set(table.key) & set().union(*cascading))
    return {row["tag"]: row for row in site.read(table, ["tag", *columns])} if columns else {}
