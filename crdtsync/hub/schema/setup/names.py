"""Names that keep to the limits of a hub file or of a database."""

from __future__ import annotations

import itertools
import re
import unicodedata
from collections.abc import Sequence

NAME_LENGTH_MAX = 40  # of an entity or a system
LISTED_MAX = 5


def plain_name(text: str, fallback: str) -> str:
    """ASCII letters, digits and _, with a letter first."""
    letters = "".join(each for each in unicodedata.normalize("NFKD", text) if not unicodedata.combining(each))
    name = re.sub(r"[^A-Za-z0-9_]+", "_", letters).strip("_")
    return name if name[:1].isalpha() else f"{fallback}_{name}".rstrip("_")


def listed(names: Sequence[str], most: int = LISTED_MAX) -> str:
    """For a sentence, which stays short however many there are."""
    more = f" and {len(names) - most} more" if len(names) > most else ""
    return ", ".join(names[:most]) + more


class Names:
    """Hands out names that differ by more than case, and have at most so many bytes."""

    def __init__(self, bytes_max: int, taken: tuple[str, ...] = ()) -> None:
        self._bytes_max, self._taken = bytes_max, {name.casefold() for name in taken}

    def take(self, wanted: str) -> str:
        suffixes = itertools.chain([""], (f"_{number}" for number in itertools.count(2)))
        names = (wanted.encode()[: self._bytes_max - len(end)].decode(errors="ignore") + end for end in suffixes)
        name = next(name for name in names if name.casefold() not in self._taken)
        self._taken.add(name.casefold())
        return name
