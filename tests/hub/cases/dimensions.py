"""The choices from which cases are made, and the one line of text that names a case."""

from typing import NamedTuple

OFFICE, BRANCH, THIRD = "office", "branch", "third"

# `natural` is a text.  The next four are the kinds of `ids` of a generated key.
KEYS = ("natural", "shared", "local", "ranges", "interleaved", "keyless")
KEYS_OF_ENGINE = {
    "sqlite": ("natural", "shared", "local", "keyless"),
    "postgres": ("natural", "shared", "local", "ranges", "keyless"),
    "mariadb": ("natural", "shared", "local", "interleaved", "keyless"),
}
EXTRAS = ("plain", "counter", "unique", "trigger")
MIGRATIONS = ("add-column", "rename-column", "drop-column", "widen-type", "add-index", "rename-table", "swap-table")
REQUIRE_COLUMN = "require-column"  # no choice, since an application that inserts rows after it would have to know it
RESTORES_OF_HUB = ("restored-hub", "restored-hub-one-log")
RECOVERIES = ("lost-log", "restored-database", *RESTORES_OF_HUB, "takeover")

CHOICES = {
    "table": [f"{key}-{extra}" for key in KEYS for extra in EXTRAS if (key, extra) != ("keyless", "counter")],
    "children": ["childless", "cascade", "restrict", "set-null"],
    # Whether the second site has seen the first operation, and which of the two logs the hub reads first.
    "timing": ["seen-12", "seen-21", "unseen-12", "unseen-21"],
    "first": [OFFICE, BRANCH],
    "incident": ["none", "kill", "lost-answer", *RECOVERIES, *MIGRATIONS],
    "moment": ["never", "before", "between", "after"],  # of the incident, in relation to the two operations
    "layout": ["one-hub", "sites", "subsets", "three"],
}


class Setting(NamedTuple):
    """One run of a hub has one setting, and a row for each pair of operations."""

    table: str = "natural-counter"
    children: str = "cascade"
    timing: str = "seen-12"
    first: str = OFFICE  # the site of the first operation
    incident: str = "none"
    moment: str = "never"
    layout: str = "one-hub"
    engine: str = "sqlite"

    def __str__(self):
        return ",".join(self)

    @classmethod
    def parse(cls, text):
        """Read the choices in any order.  Those that the text lacks get their defaults."""
        dimensions = {choice: name for name, some in (CHOICES | {"engine": KEYS_OF_ENGINE}).items() for choice in some}
        dimensions[REQUIRE_COLUMN] = "incident"
        if unknown := [word for word in text.split(",") if word not in dimensions]:
            raise ValueError(f"{unknown[0]!r} is no choice of tests/hub/cases/dimensions.py.")
        setting = cls(**{dimensions[word]: word for word in text.split(",")})
        if not is_possible(setting._asdict()):
            raise ValueError(f"The choices {setting} do not go together.")
        return setting

    @property
    def key(self):
        return self.table.partition("-")[0]

    @property
    def extra(self):
        return self.table.partition("-")[2]

    @property
    def second(self):
        return BRANCH if self.first == OFFICE else OFFICE

    @property
    def overlaps(self):
        return self.timing.startswith("unseen")

    @property
    def order_of_logs(self):
        return (self.first, self.second) if self.timing.endswith("12") else (self.second, self.first)

    @property
    def swaps_table(self):
        """Return whether the migration puts another table, whose changes are in no log yet, in the place of `items`."""
        swaps = {"sqlite": ("swap-table", "widen-type", REQUIRE_COLUMN), "postgres": ("swap-table",)}
        return self.incident in swaps.get(self.engine, ())

    @property
    def is_second_unlogged(self):
        """Return whether the second operation is in no log, since the incident has put an end to the logging.

        A table that has taken another's place has no triggers in SQLite, and is in no publication in PostgreSQL, until
        the hub reads on.  A restored PostgreSQL database has no replication slot.
        """
        if self.moment != "between" or not self.overlaps:
            return False
        has_no_slot = (self.engine, self.incident) == ("postgres", "restored-database")
        return has_no_slot or (self.swaps_table and self.second == OFFICE)

    @property
    def has_children(self):
        return self.children != "childless"

    @property
    def is_invited(self):
        """Return whether the branch has an invited site's node.  With a server, its node is a member without a port."""
        return self.layout == "sites" and self.engine == "sqlite"

    @property
    def sites(self):
        return [OFFICE, BRANCH, THIRD] if self.layout == "three" else [OFFICE, BRANCH]


def is_possible(chosen):
    """Return whether some choices, by dimension, go together.  Nothing can refer to a row without a key.

    An engine has only its own kinds of key.  PostgreSQL drops the part of its log that the hub has read, so a restored
    hub never finds the old log of only one database.
    """
    if (chosen.get("engine"), chosen.get("incident")) == ("postgres", "restored-hub-one-log"):
        return False
    key = chosen.get("table", "natural").partition("-")[0]
    if key == "keyless" and chosen.get("children", "childless") != "childless":
        return False
    if {"incident", "moment"} <= chosen.keys() and (chosen["incident"] == "none") != (chosen["moment"] == "never"):
        return False
    return key in KEYS_OF_ENGINE[chosen.get("engine", "sqlite")]


class Pair(NamedTuple):
    """The operations of the two sites on the row with this number."""

    number: int
    first: str
    second: str

    def __str__(self):
        return f"{self.first}/{self.second}"
