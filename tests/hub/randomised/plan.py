"""The steps of a seed."""

from typing import NamedTuple

import tests.hub.randomised.events  # noqa: F401
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.events.registry import EVENTS
from tests.hub.randomised.setups import POSTGRES, Setup

DISTURBED_ROUNDS = 2
FLOODED_AFTERMATH = 3  # s.  A longer one is the hub's restart of its tasks, which a flood may meet instead


class Step(NamedTuple):
    number: int  # it seeds the step's dice, and stays when other steps are left out
    event: str


class Plan(NamedTuple):
    seed: int
    setup: Setup
    steps: tuple[Step, ...]

    @classmethod
    def of(cls, seed):
        setup = Setup.of(seed)
        events = _events(setup, Dice(seed, "plan"), Dice(seed, "floods"))
        return cls(seed, setup, tuple(Step(number, event) for number, event in enumerate(events, 1)))

    def only(self, numbers):
        return self._replace(steps=tuple(step for step in self.steps if step.number in numbers))


def _events(setup, dice, floods):
    weights = {name: event.weight for name, event in EVENTS.items() if event.weight and event.when(setup)}
    flood_chance = 0.85 if POSTGRES in setup.writers else 0.3  # see `flood`

    def disturbance(*, may_flood):
        name = dice.weighted(weights)
        aftermath = ["write_steadily"] * EVENTS[name].aftermath
        if may_flood and len(aftermath) > FLOODED_AFTERMATH and floods.chance(flood_chance):
            aftermath = ["flood"]
        return ["write", "write", name, "write", *aftermath]

    yield from ["create_table"] * dice.randint(2, 4)
    yield from ["fill", "write", *["load"] * dice.chance(0.25), "start_hub"]
    yield from disturbance(may_flood=False) if dice.chance(0.3) else ["write"] * 3  # during the first copy
    yield "agree"
    # Restarts and migrations make the hub verify, which would repair what a faulty stream or writer has got wrong.
    for _ in range(2):
        yield from [*["write"] * 5, "agree"]
    for _ in range(DISTURBED_ROUNDS):
        for place in range(dice.choice((1, 1, 2))):
            yield from disturbance(may_flood=place == 0)
        yield from ["write", "agree"]
    yield from ["write"] * 3
