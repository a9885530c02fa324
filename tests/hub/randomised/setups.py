"""Which databases a seed has, and in which direction the hub syncs them."""

import itertools
from typing import NamedTuple

from tests.hub.randomised.dice import Dice

KINDS = POSTGRES, MARIADB, SQLITE = "postgres", "mariadb", "sqlite"
# Two databases of one kind come twice, since they alone can have some types, triggers and migrations.
PAIRS = [*itertools.product(KINDS, KINDS), *zip(KINDS, KINDS, strict=True)]
CHANGING_SEEDS = range(100, 200)  # they change their hub files
MIGRATING_SEEDS = range(200, 300)  # they rename, drop and convert
INTERLEAVED_SEEDS = range(300, 400)  # each MariaDB database has a server of its own, with its own offset
INTERLEAVED_PAIRS = [(MARIADB, MARIADB), (MARIADB, POSTGRES), (MARIADB, MARIADB), (POSTGRES, MARIADB)]
CONTENDED_SEEDS = range(10_000, 100_000)  # their sites write the same rows
DISTANT_SEEDS = range(100_000, 200_000)  # the same over long lines that fall silent, and with rows that stay locked
INCIDENT_SEEDS = range(200_000, 300_000)  # they lose logs, and restore a database or the hub
RESHAPING_SEEDS = range(300_000, 400_000)  # they migrate enums, partitions and tables without a key, and truncate
RESHAPING_PAIRS = [*PAIRS[: len(KINDS) ** 2], (POSTGRES, POSTGRES), (POSTGRES, POSTGRES)]
SITE_SEEDS = range(400_000, 500_000)  # each site has a node.  Every fourth migrates, and the others contend
SUBSET_SEEDS = range(500_000, 600_000)  # two branches hold only their own rows.  The odd ones have a node at each site
ID_STEP = 10


class Setup(NamedTuple):
    """It covers the whole trial, so that a seed's tables suit every database and direction that its file will have."""

    kinds: tuple[str, ...]  # the source's first
    is_two_way: bool  # at any time
    starts_two_way: bool
    changes_file: bool = False
    adds_database: bool = False  # the last one is not in the first file
    migrates: bool = False
    is_interleaved: bool = False
    is_contended: bool = False
    uses_mysql: bool = False  # in place of MariaDB.  It lacks some of the types, so no tables are invented
    is_distant: bool = False
    reshapes: bool = False
    has_incidents: bool = False
    has_nodes: bool = False  # one at each site
    is_mesh: bool = False  # the branches' nodes reach each other
    has_subsets: bool = False

    @classmethod
    def of(cls, seed):
        """Any 36 seeds in a row have each pair of kinds, one-way and two-way."""
        if seed in INTERLEAVED_SEEDS:
            return cls._interleaved(seed)
        if seed in CONTENDED_SEEDS:
            return cls._contended(seed, PAIRS[: len(KINDS) ** 2])
        if seed in DISTANT_SEEDS:
            return cls._contended(seed, [pair for pair in PAIRS if set(pair) != {SQLITE}])._replace(is_distant=True)
        if seed in SITE_SEEDS:
            return cls._with_nodes(seed)
        if seed in SUBSET_SEEDS:
            kinds, is_two_way = (*PAIRS[seed % len(KINDS) ** 2], Dice(seed, "setup").choice(KINDS)), seed % 7 != 3
            return cls(kinds, is_two_way, is_two_way, is_contended=True, has_nodes=seed % 2 == 1, has_subsets=True)
        if seed in INCIDENT_SEEDS:
            dice, is_two_way = Dice(seed, "setup"), seed % 7 != 2
            kinds = (*PAIRS[seed % len(KINDS) ** 2], *[dice.choice(KINDS)] * dice.chance(0.2))
            return cls(kinds, is_two_way, is_two_way, has_incidents=True)
        if seed in RESHAPING_SEEDS:
            return cls(RESHAPING_PAIRS[seed % len(RESHAPING_PAIRS)], seed % 4 != 3, seed % 4 != 3, reshapes=True)
        dice, (lap, pair) = Dice(seed, "setup"), divmod(seed, len(PAIRS))
        changes_file, is_two_way = seed in CHANGING_SEEDS, (lap + pair) % 3 != 0
        third = [dice.choice(KINDS)] if dice.chance(0.6 if changes_file else 0.2) else []
        adds_database = changes_file and bool(third) and dice.chance(0.7)
        kinds, migrates = (*PAIRS[pair], *third), seed in MIGRATING_SEEDS
        return cls(kinds, is_two_way or changes_file, is_two_way, changes_file, adds_database, migrates)

    @classmethod
    def _interleaved(cls, seed):
        """Every third changes its file.  PostgreSQL databases are never two-way alone, or they would get ranges."""
        dice, pair, changes_file = Dice(seed, "setup"), INTERLEAVED_PAIRS[seed % len(INTERLEAVED_PAIRS)], seed % 3 == 2
        further = (MARIADB,) if pair[0] == POSTGRES else (MARIADB, POSTGRES)
        third = [dice.choice(further)] if dice.chance(0.6 if changes_file else 0.25) else []
        adds_database = changes_file and bool(third) and dice.chance(0.7)
        starts_two_way = not changes_file or dice.chance(0.5)
        return cls((*pair, *third), True, starts_two_way, changes_file, adds_database, is_interleaved=True)

    @classmethod
    def _contended(cls, seed, pairs):
        """The seeds take the pairs of kinds in turn."""
        dice = Dice(seed, "setup")
        kinds = (*pairs[seed % len(pairs)], *[dice.choice(KINDS)] * dice.chance(0.35))
        return cls(kinds, True, True, is_contended=True, uses_mysql=MARIADB in kinds and dice.chance(0.25))

    @classmethod
    def _with_nodes(cls, seed):
        dice, migrates, is_mesh = Dice(seed, "setup"), seed % 4 == 3, seed % 5 == 1
        kinds = (*PAIRS[seed % len(KINDS) ** 2], *[dice.choice(KINDS)] * (dice.chance(0.5) or is_mesh))
        return cls(kinds, True, True, migrates=migrates, is_contended=not migrates, has_nodes=True, is_mesh=is_mesh)

    def __str__(self):
        targets = (" and later " if self.adds_database else ", ").join(self.kinds[1:])
        text = f"{self.source} {'<->' if self.starts_two_way else '->'} {targets}"
        text += f", nodes in a {'mesh' if self.is_mesh else 'star'}" * self.has_nodes + ", subsets" * self.has_subsets
        return (text.replace(MARIADB, "mysql") if self.uses_mysql else text) + ", interleaved" * self.is_interleaved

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
