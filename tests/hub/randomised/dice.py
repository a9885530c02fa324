"""The random choices of one step, which change little when other steps are left out."""

import hashlib
import itertools
import random


class Dice(random.Random):
    def __init__(self, seed, step=0):
        super().__init__(f"{seed}/{step}")
        self._step, self._serials = step, itertools.count(1)

    def chance(self, probability):
        return self.random() < probability

    def weighted(self, weights):
        """Return a key of the dictionary, whose values are weights."""
        return self.choices(list(weights), list(weights.values()))[0]

    def some(self, things, count):
        """Return up to `count` of the things.  The choice stays the same if things that were not chosen are missing."""
        salt = self.randbytes(8)

        def rank(thing):
            return hashlib.blake2b(str(getattr(thing, "name", thing)).encode(), digest_size=8, salt=salt).digest()

        return sorted(things, key=rank)[:count]

    def one(self, things):
        """Like `some`.  Return None if there are no things."""
        return next(iter(self.some(things, 1)), None)

    def number(self):
        """Return a positive number that no other call returns, in any step."""
        return self._step * 10_000 + next(self._serials)

    def name(self, prefix):
        """Return a name that no other call returns, in any step."""
        return f"{prefix}{self._step}_{next(self._serials)}"
