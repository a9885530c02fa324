"""Values that are nested too deeply for a record's map.

The hub's own rows are packed, so the store's `depth_max` does not apply to them.  The record's map is the copy for
programs, and has such a value as JSON text.  Outside systems get the value itself.
"""

from __future__ import annotations

from typing import Any

import msgspec

from crdtsync import ClusterSettings
from crdtsync.hub.kit.json_null import EXACT_FORMS, nests_deeper, parsed

DEFAULT_DEPTH_MAX = ClusterSettings().depth_max
MAY_NEST = EXACT_FORMS | {list, dict}

_encode = msgspec.json.Encoder(decimal_format="number", order="sorted").encode


def for_map(values: dict[str, Any], depth_max: int) -> dict[str, Any]:
    """Return the values as a map holds them: `parsed`, and as text if they are nested more than `depth_max` deep."""
    if MAY_NEST.isdisjoint(map(type, values.values())):
        return values
    depth_max = max(depth_max, DEFAULT_DEPTH_MAX)  # `is_text_of` recognises no shallower text
    return {name: _held(value, depth_max) if type(value) in MAY_NEST else value for name, value in values.items()}


def is_text_of(stored: Any, value: Any) -> bool:
    """Return whether `stored`, from a map, is the text that `for_map` makes of a deep value."""
    return type(stored) is str and type(value) in MAY_NEST and stored == _held(value, DEFAULT_DEPTH_MAX)


def _held(value: Any, depth_max: int) -> Any:
    value = parsed(value)
    return _encode(value).decode() if nests_deeper(value, depth_max) else value
