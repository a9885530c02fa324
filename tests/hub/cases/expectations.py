"""The rows that a case may end with.  They come from a single database without a hub, which runs a *script*.

A script is the case's two operations in their order.  For operations that overlap, `scripts_of` follows
docs/evaluate/conflicts.md#writes-at-the-same-time, with a comment for each of its cases.
"""

from contextlib import closing
from functools import cache

from tests.hub.cases import migrations, operations, tables
from tests.hub.cases.dimensions import BRANCH, RECOVERIES, Setting
from tests.hub.cases.sites import RENAMED_COLUMN, Site, in_order

FIRST, SECOND = 0, 1  # a step of a script is one of these, and an operation
REINSERTIONS = ("reinsert", "recreate")
ADDITIONS = ("add", "overwrite")


def scripts_of(setting, pair):
    """Return the scripts whose results are right.  There are two only where the hub may see a deletion by itself."""
    if not setting.overlaps:
        return [[(FIRST, pair.first), (SECOND, _after_leaving(setting, pair))]]
    # A change that both sites have made counts once, after the operator has said so.
    if pair in operations.REPEATS:
        return [[(FIRST, pair.first)]]
    # An upsert that has found the row is an update.
    first, second = ("overwrite" if each == "upsert" else each for each in pair[1:])
    in_turn = [(FIRST, first), (SECOND, second)]
    # Two new rows under one key: the operator chooses the later one.
    if first == second == "insert" and setting.key == "natural":
        return [[(SECOND, second)]]
    # Two new rows with one unique value: the older one stays.
    if first == second == "insert" and setting.extra == "unique" and _may_hide_age(setting):
        return [in_turn, in_turn[::-1]]
    # A child that the deleting site has not seen gets a null, or holds the deletion up until the operator deletes it.
    if (first, second) == ("delete", "child"):
        return [in_turn[::-1]]
    # A row that is inserted again is updated, so it keeps the other site's child and addition.
    # If the hub has read the deletion before the insert, those two have gone with the old row.
    if second in REINSERTIONS and first in ("child", *ADDITIONS):
        is_kept = first == "child" or setting.extra == "counter"
        kept = [(SECOND, second), *[(FIRST, "child" if first == "child" else "add")] * is_kept]
        return [kept, in_turn] if second == "recreate" else [kept]
    if first == "recreate" and second in ("child", *ADDITIONS):
        return [in_turn, [*in_turn[::-1], *[(SECOND, "edit")] * (second == "overwrite")]]
    return [in_turn]


def _may_hide_age(setting):
    """Return whether the incident can leave no log that says which of two new rows is the older."""
    return setting.incident in RECOVERIES or setting.is_second_unlogged


def _after_leaving(setting, pair):
    """A branch does not find a row that has left it.  A new row under its key clashes, and the operator chooses it."""
    if pair.first != "leave" or setting.second != BRANCH or pair.second == "insert":
        return pair.second
    if pair.second not in ("upsert", *REINSERTIONS):
        return "nothing"
    has_new_key = setting.key == "keyless" or (pair.second == "upsert" and setting.key not in ("natural", "shared"))
    return "duplicate" if has_new_key else f"replace by {pair.second}"


@cache
def single_database(setting, scripts, migration):
    """Return the rows by pair.  `scripts` has a number and a script for each pair."""
    with closing(Site("single", setting)) as site:
        tables.fill(site, [number for number, _ in scripts])
        for number, script in scripts:
            for position, operation in script:
                operations.perform(site, (setting.first, setting.second)[position], {number: operation})
        if migration:
            migrations.migrate(site, migration)
        return site.rows()


class Expectations:
    def __init__(self, setting, pairs):
        self._setting, self._pairs = setting, pairs
        self._single = Setting(setting.table, setting.children, first=setting.first)
        self.is_migrated = False

    def _rows(self, script_of):
        scripts = tuple((pair.number, tuple(script_of(pair))) for pair in self._pairs)
        found = single_database(self._single, scripts, self._setting.incident if self.is_migrated else "")
        return {pair.number: found.get(pair.number, []) for pair in self._pairs}

    def at_start(self):
        return self._rows(lambda pair: [])

    def alone(self, position):
        """Return the rows after only one site's operations."""
        return self._rows(lambda pair: [(position, pair[1 + position])])

    def after(self, count):
        """Return by pair the lists of rows that are right after so many of the two operations."""
        if count < 2:
            return {number: [rows] for number, rows in (self.alone(FIRST) if count else self.at_start()).items()}
        results = [self._rows(lambda pair, at=at: scripts_of(self._setting, pair)[at]) for at in (0, -1)]
        if self._setting.overlaps:
            sides = self.at_start(), self.alone(FIRST), self.alone(SECOND)
            orders = sides, (sides[0], sides[2], sides[1]) if _may_hide_age(self._setting) else sides
            results = [
                {n: self._combined(rows[n], *(side[n] for side in order)) for n in rows}
                for rows, order in zip(results, orders, strict=True)
            ]
        return {pair.number: [rows[pair.number] for rows in results] for pair in self._pairs}

    def _combined(self, merged, start, first, second):
        """A trigger's rows are new rows of their site, so all of them stay."""
        audit = [row for row in first + second if row["table"] == "audit"]
        if self._setting.key == "keyless":
            # A row without a key is known only by its values.  The removals and additions of both sites count.
            both = first + [row for row in second if row not in first]
            merged = [row for row in both if row not in start or (row in first and row in second)]
            merged = self._with_unique_codes(merged)
        return in_order([*(row for row in merged if row["table"] != "audit"), *audit])

    def _with_unique_codes(self, rows):
        """Of two rows with one unique value, the earlier one stays."""
        codes = [row.get("code") if self._setting.extra == "unique" else None for row in rows]
        return [row for at, row in enumerate(rows) if codes[at] is None or codes[at] not in codes[:at]]

    def amounts(self):
        """Return by pair the values that its counters have with neither operation, with one, and with both.

        Until the operator has answered the question about a repeat, both differences count.  A row that was created
        anew adds its whole number.
        """
        states = [self.at_start(), self.alone(FIRST), self.alone(SECOND)]
        lists = {number: results + [each[number] for each in states] for number, results in self.after(2).items()}
        found = {n: {row["quantity"] for rows in lists[n] for row in rows if "quantity" in row} for n in lists}
        for pair in (each for each in self._pairs if operations.is_repeat(self._setting, each)):
            number = pair.number
            start, first, second = (sum(row.get("quantity", 0) for row in each[number]) for each in states)
            found[number].add(first + second - start)
            if "recreate" in pair:
                found[number].add(first + second)
        return found

    def edits(self):
        """Return by pair the (column, value)s that the two sites have written to the texts of its old row."""
        start, first, second = self.at_start(), self.alone(FIRST), self.alone(SECOND)
        return {n: (texts_of(first[n]) | texts_of(second[n])) - texts_of(start[n]) for n in start}


def texts_of(rows):
    items = [row for row in rows if row["label"] == tables.OLD]
    return {(name, row[name]) for row in items for name in row if name in ("name", RENAMED_COLUMN, "note")}
