"""Chooses few settings that together have every combination of two, or of three, choices."""

import random
from functools import cache
from itertools import combinations, product

from tests.hub.cases.dimensions import CHOICES, Setting, is_possible


def combinations_of(chosen, strength):
    """Return each way to take so many of the choices, as a tuple of (dimension, choice)."""
    return combinations([(name, chosen[name]) for name in CHOICES if name in chosen], strength)


def all_combinations(strength, engine="sqlite"):
    for names in combinations(CHOICES, strength):
        for choices in product(*map(CHOICES.get, names)):
            if is_possible(dict(zip(names, choices, strict=True), engine=engine)):
                yield tuple(zip(names, choices, strict=True))


@cache
def covering(strength, engine="sqlite"):
    """Return the settings, which are the same at every call.

    Each begins with a combination that is still missing.  Its other choices are those that add the most missing
    combinations, and then those that have met the choices so far least often.
    """
    dice, settings = random.Random(strength), []
    wanted = sorted(all_combinations(strength, engine), key=lambda each: -_size(each))
    missing, seen = set(wanted), set()

    def gain(chosen):
        new = sum(each in missing for each in combinations_of(chosen, strength))
        return new, sum(each not in seen for each in combinations_of(chosen, strength + 1)), dice.random()

    for combination in wanted:
        if combination in missing:
            chosen = dict(combination, engine=engine)
            for name in (name for name in CHOICES if name not in chosen):
                chosen = max(filter(is_possible, (chosen | {name: choice} for choice in CHOICES[name])), key=gain)
            missing.difference_update(combinations_of(chosen, strength))
            seen.update(combinations_of(chosen, strength + 1))
            settings.append(Setting(**chosen))
    return settings


def _size(combination):
    return sum(len(CHOICES[name]) for name, _ in combination)
