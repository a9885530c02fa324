"""Which databases a seed has, and in which direction the hub syncs them."""

import itertools
from typing import NamedTuple

from tests.hub.randomised.dice import Dice

KINDS = POSTGRES, MARIADB, SQLITE = "postgres", "mariadb", "sqlite"
# Two databases of one kind come twice, since they alone can have some types, triggers and migrations.
PAIRS = [*itertools.product(KINDS, KINDS), *zip(KINDS, KINDS, strict=True)]


class Setup(NamedTuple):
    kinds: tuple[str, ...]  # the source's first
    is_two_way: bool

    @classmethod
    def of(cls, seed):
        """Any 36 seeds in a row have each pair of kinds, one-way and two-way."""
        dice, (lap, pair) = Dice(seed, "setup"), divmod(seed, len(PAIRS))
        third = [dice.choice(KINDS)] if dice.chance(0.2) else []
        return cls((*PAIRS[pair], *third), is_two_way=(lap + pair) % 3 != 0)

    def __str__(self):
        return f"{self.source} {'<->' if self.is_two_way else '->'} {', '.join(self.kinds[1:])}"

    @property
    def source(self):
        return self.kinds[0]

    @property
    def writers(self):
        """The kinds of the databases to which the application writes."""
        return self.kinds if self.is_two_way else self.kinds[:1]

    @property
    def is_one_kind(self):
        return len(set(self.kinds)) == 1

    @property
    def has_one_kind_of_writer(self):
        """Whether every write meets the source's exact schema, with its triggers and its later rules."""
        return len(set(self.writers)) == 1

    @property
    def has_local_ids(self):
        return self.is_two_way and set(self.kinds) != {POSTGRES}
