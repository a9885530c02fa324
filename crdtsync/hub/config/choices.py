"""Finds the values that a key of the hub file can have, for the message about a wrong one."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Any, Literal, get_args, get_origin

import msgspec


def choices_at(kind: Any, path: Sequence[str | int]) -> list[Any]:
    """The values of the Literal or Enum at a path into a type.  The path's list indexes do not matter."""
    names = [part for part in path if isinstance(part, str)]
    if get_origin(kind) is Literal:
        return list(get_args(kind))
    if get_origin(kind) is not None:  # Annotated, a union, a list or a dict
        return [choice for inner in get_args(kind) for choice in choices_at(inner, names)]
    if isinstance(kind, type) and issubclass(kind, Enum):
        return [member.value for member in kind]
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct) and names:
        types = {field.encode_name: field.type for field in msgspec.structs.fields(kind)}
        return choices_at(types.get(names[0]), names[1:])
    return []
