"""Puts values into the form that operators get."""

from __future__ import annotations

import json
from types import NoneType
from typing import Any

from crdtsync.hub.kit import jsontext
from crdtsync.hub.store.pii import MASK, masked

SHOWN_DEPTH_MAX = 40  # more than a record can have, and less than the limits of common JSON parsers


def shown(value: Any, *, personal: bool = False) -> Any:
    """A value in JSON's types, with personal data masked.  It never fails: one value must not break a whole list."""
    if personal and value is not None:
        return MASK
    try:
        return json.loads(jsontext.dumps(masked(_bounded(value, SHOWN_DEPTH_MAX))))
    except (TypeError, ValueError, OverflowError):
        return "(cannot be shown as JSON)"


def _bounded(value: Any, levels: int) -> Any:
    """The value down to so many levels, and with keys that JSON allows."""
    if not isinstance(value, dict | list | tuple):
        return value
    if not levels:
        return "(nested too deeply to show)"
    if not isinstance(value, dict):
        return [_bounded(item, levels - 1) for item in value]
    return {
        str(key) if isinstance(key, NoneType | bool | tuple) else key: _bounded(item, levels - 1)
        for key, item in value.items()
    }
