"""Placeholders for SQLite statements that use a value twice, or use their values out of order.

SQLite's own form for that is `?1`, but Python 3.12.0 to 3.12.3 take it for a name, and warn when its value comes in a
sequence (python/cpython#117995). Names whose values come in a mapping work in every version.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

Bindings = dict[str, Any]


def placeholder(index: int) -> str:
    """Return the SQL for the value at this index, from 0, of what `bindings` is given."""
    return f":{index}"


def bindings(values: Iterable[Any]) -> Bindings:
    """Return the parameters for a statement with such placeholders. It need not use all of them."""
    return {str(index): value for index, value in enumerate(values)}
