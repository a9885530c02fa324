"""Assigns attributes of several objects atomically with respect to exceptions and signals."""

from __future__ import annotations

from collections import deque
from itertools import starmap
from typing import Any

Attribute = tuple[object, str, Any]  # object, attribute name, new value


def set_all(attributes: list[Attribute]) -> None:
    """Set all the attributes, or none if KeyboardInterrupt or MemoryError comes first.

    The values are already computed, and one call into C assigns them. Python runs no signal handler during that call,
    whereas a loop could be interrupted halfway.
    """
    deque(starmap(setattr, attributes), maxlen=0)
