"""Which databases and features a seed has.  It draws each feature independently, which is called swarm testing."""

import itertools
from typing import NamedTuple

from tests.hub.randomised.dice import Dice

KINDS = POSTGRES, MARIADB, SQLITE = "postgres", "mariadb", "sqlite"
# Two databases of one kind come twice, since they alone can have some types, triggers and migrations.
PAIRS = [*itertools.product(KINDS, KINDS), *zip(KINDS, KINDS, strict=True)]
SERVER_PAIRS = [pair for pair in PAIRS if pair != (SQLITE, SQLITE)]
INTERLEAVED_PAIRS = [(MARIADB, MARIADB), (MARIADB, POSTGRES), (MARIADB, MARIADB), (POSTGRES, MARIADB)]
ID_STEP = 10
QUIET_SHARE = 4
CHANCES = {  # a seed costs more with each feature, so most seeds have only a few
    "invents_tables": 0.2, "is_contended": 0.2, "has_subsets": 0.15, "has_bulk": 0.01, "has_long_values": 0.15,
    "is_busy": 0.1, "grows": 0.2, "migrates": 0.2, "reshapes": 0.15, "asks_about_drops": 0.5, "has_outages": 0.4,
    "is_distant": 0.3, "has_incidents": 0.3, "changes_file": 0.15, "has_nodes": 0.15, "is_mesh": 0.3,
    "is_interleaved": 0.15, "uses_mysql": 0.25,
}  # fmt: skip
# The generator cannot combine these features, nor the few in `_features`.  A seed keeps the one that it draws first.
EXCLUSIONS = {
    # SQLite has no interleaved ids.
    "is_virtual": ("is_interleaved", "uses_mysql"),
    # `hub init` and `hub remove` edit one file that reaches all databases, and the file of a site's node does not.
    "has_nodes": ("changes_file",),
    # The invented types, the tools for backups and the servers that interleave are MariaDB's.
    "uses_mysql": ("invents_tables", "grows", "migrates", "reshapes", "has_incidents", "is_interleaved"),
}


class Setup(NamedTuple):
    """It covers the whole trial, so that a seed's tables suit every database and direction that its file will have."""

    kinds: tuple[str, ...]  # the source's first
    is_two_way: bool = True  # at any time
    starts_two_way: bool = True
    is_virtual: bool = False  # the hub runs in the test's process, on the virtual clock
    invents_tables: bool = False
    is_contended: bool = False  # all sites write the same rows and counters
    has_subsets: bool = False
    has_bulk: bool = False  # thousands of rows come at once
    has_long_values: bool = False
    is_busy: bool = False  # the sites run several times as many transactions
    grows: bool = False  # tables, columns and indexes are added
    migrates: bool = False  # they are renamed, dropped and converted
    reshapes: bool = False  # enums, partitions and tables without a key are migrated, and tables are truncated
    asks_about_drops: bool = False  # the file lacks `follow_drops`
    has_outages: bool = False  # hubs are killed, servers crash and lines are cut
    is_distant: bool = False  # lines are slow and fall silent, and rows stay locked
    has_incidents: bool = False  # logs are lost, and a database or the hub is restored
    changes_file: bool = False
    adds_database: bool = False  # the last one is not in the first file
    has_nodes: bool = False  # one at each site
    is_mesh: bool = False  # the branches' nodes reach each other
    is_interleaved: bool = False  # each MariaDB database has a server of its own, with its own offset
    uses_mysql: bool = False  # in place of MariaDB

    @classmethod
    def of(cls, seed, *, is_virtual):
        dice = Dice(seed, "setup")
        features = _features(dice, {"is_virtual"} if is_virtual else set())
        kinds, changes_file = _kinds(dice, features), "changes_file" in features
        starts_two_way = dice.chance(0.75)
        return cls(
            kinds,
            is_two_way=starts_two_way or changes_file,
            starts_two_way=starts_two_way,
            adds_database=changes_file and len(kinds) > 2 and dice.chance(0.7),
            **dict.fromkeys(features, True),
        )

    def __str__(self):
        targets = (" and later " if self.adds_database else ", ").join(self.kinds[1:])
        features = [name for name in CHANCES if getattr(self, name)]
        return f"{self.source} {'<->' if self.starts_two_way else '->'} {targets} ({', '.join(features)})"

    @property
    def source(self):
        return self.kinds[0]

    @property
    def writers(self):
        """The kinds of the databases to which the application may write."""
        return self.kinds if self.is_two_way else self.kinds[:1]

    @property
    def is_one_kind(self):
        return len(set(self.kinds)) == 1

    @property
    def has_one_kind_of_writer(self):
        """Whether every write meets the source's exact schema, with its triggers and its later rules."""
        return len(set(self.writers)) == 1

    def share_of(self, transactions):
        """Return how many transactions this seed runs where a busy one runs so many."""
        return transactions if self.is_busy else transactions // QUIET_SHARE

    @property
    def has_invited_sites(self):
        """The other nodes are members, which all have the file."""
        return self.has_nodes and self.is_virtual and not self.is_mesh

    @property
    def has_lines(self):
        return self.has_nodes or (self.has_servers and (self.has_outages or self.is_distant))

    @property
    def has_servers(self):
        return set(self.kinds) != {SQLITE}


def _features(dice, drawn):
    for name in dice.sample(list(CHANCES), len(CHANCES)):
        excluded = {*EXCLUSIONS.get(name, ()), *(other for other, names in EXCLUSIONS.items() if name in names)}
        if dice.chance(CHANCES[name]) and drawn.isdisjoint(excluded):
            drawn.add(name)
    if {"has_nodes", "has_subsets"} <= drawn:  # only an invited site's node can have a subset
        drawn.discard("is_mesh" if "is_virtual" in drawn else "has_nodes")
    if {"has_nodes", "is_virtual"} <= drawn and "is_mesh" not in drawn:  # an invited site always follows drops
        drawn.discard("asks_about_drops")
    if drawn.isdisjoint(("is_contended", "has_subsets", "migrates", "reshapes")):  # then it needs other tables
        drawn.add("is_contended" if "uses_mysql" in drawn else "invents_tables")
    return drawn


def _kinds(dice, features):
    """Interleaving PostgreSQL databases are never two-way alone, or they would get ranges."""
    if "is_virtual" in features:
        pair, further = (SQLITE, SQLITE), (SQLITE,)
    elif "is_interleaved" in features:
        pair = dice.choice(INTERLEAVED_PAIRS)
        further = (MARIADB,) if pair[0] == POSTGRES else (MARIADB, POSTGRES)
    else:
        pair = dice.choice([each for each in SERVER_PAIRS if MARIADB in each or "uses_mysql" not in features])
        further = KINDS
    return (*pair, dice.choice(further)) if dice.chance(0.2) else pair
