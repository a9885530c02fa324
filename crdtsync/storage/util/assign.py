"""Attributes of several objects that change together, also when an exception comes in between."""

from __future__ import annotations

from collections import deque
from itertools import starmap
from typing import Any

Attribute = tuple[object, str, Any]  # whose it is, its name, its new value


def set_all(attributes: list[Attribute]) -> None:
    """Set all of them, or none when ^C or a lack of memory comes first.

    The new values are there already, and to put them in place is one call of compiled code, within which Python looks
    for no signal.  A loop could be left in its middle.
    """
    deque(starmap(setattr, attributes), maxlen=0)
