"""Validation of counter increments (steps), shared by handles and network requests."""

from __future__ import annotations

import operator
from typing import Any

from crdtsync.errors import CounterOverflow, InvalidValue, NegativeStep

STEP_MAX = 2**63 - 1


def check_step(n: Any, minimum: int = -STEP_MAX) -> int:
    """Return a counter step as an int. Accepts any integer type except bool.

    Raises InvalidValue, CounterOverflow, or NegativeStep if the step is below `minimum`.
    """
    if isinstance(n, bool) or not hasattr(type(n), "__index__"):
        raise InvalidValue(
            f"A counter's step is of type {type(n).__name__}; it must be an int.", hint="Convert it: int(n)."
        )
    step = operator.index(n)
    if not -STEP_MAX <= step <= STEP_MAX:
        raise CounterOverflow("A counter's step exceeds 2^63 - 1.", hint="Split it into smaller steps.")
    if step < minimum:
        raise NegativeStep(f"A gcounter cannot go down by {-step}.")
    return step


def check_amount(n: Any) -> int:
    """Return a bounded counter's amount, which must be 0 or more, as an int. Raises like `check_step`."""
    amount = check_step(n)
    if amount < 0:
        raise NegativeStep(f"The amount is {amount}.", hint="Pass 0 or more to increment and decrement.")
    return amount
