"""The hub's key for a row that has no pair.

| the row                                          | its key       |
|--------------------------------------------------|---------------|
| 7 in the entity's first system                   | `7`           |
| 7 in the system `till`                           | `till-7`      |
| which got the id of a deleted row, in version 52 | `till-7.52`   |
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import NamedTuple

NUMBER = r"0|-?[1-9][0-9]{0,19}"
_PLAIN = re.compile(NUMBER)
_SPELLED = re.compile(rf"({NUMBER})(?:\.[1-9][0-9]*)?")


def as_id(value: object) -> int | None:
    """None unless it is a whole number, or the text of one."""
    if type(value) is int:
        return value
    return int(str(value)) if _PLAIN.fullmatch(str(value)) else None


def as_value(key: str) -> int | str:
    """A key as the value of a field.  A plain one is a number, as it would be with shared ids."""
    return int(key) if _PLAIN.fullmatch(key) else key


class Spelling(NamedTuple):
    """Says how the keys of one table's rows are made from their ids."""

    system: str
    is_plain: bool

    def key(self, id: int) -> str:
        return str(id) if self.is_plain else f"{self.system}-{id}"

    def reused_key(self, id: int, since: int) -> str:
        return f"{self.system}-{id}.{since}"

    def id_in(self, key: str) -> int | None:
        """The id from which this table may have made a key."""
        if key.startswith(f"{self.system}-"):
            found = _SPELLED.fullmatch(key, len(self.system) + 1)
            return int(found[1]) if found else None
        return as_id(key) if self.is_plain else None

    def ids_in(self, keys: Collection[str]) -> list[tuple[str, int]]:
        """(key, `id_in` of it) for those that have one."""
        prefix = f"{self.system}-"
        found = [(key, int(key)) for key in filter(_PLAIN.fullmatch, keys)] if self.is_plain else []
        own = [key for key in keys if key.startswith(prefix)]
        return found + [(key, id) for key in own if (id := self.id_in(key)) is not None]
