"""How the hub abbreviates a name that is too long for the store: its start, an ellipsis, and a digest of it all.

`hub/store/long_names.py` writes such rows. The store needs the same names to find a record's merged state.
"""

from __future__ import annotations

import re
from hashlib import sha256

NAMES = "~hub/names/"  # + digest: a register with the whole name
ELLIPSIS = "…"
DIGITS = 32
ENDING = re.compile(rf"{ELLIPSIS}[0-9a-f]{{{DIGITS}}}\Z")


def abbreviated(name: str, bytes_max: int) -> str:
    """Return the name itself if it fits."""
    encoded = name.encode()
    if len(encoded) <= bytes_max:
        return name
    return start_of(name, bytes_max) + ELLIPSIS + sha256(encoded).hexdigest()[:DIGITS]


def start_of(name: str, bytes_max: int) -> str:
    """Return as much of a name as an abbreviation keeps."""
    return name.encode()[: bytes_max - len(ELLIPSIS.encode()) - DIGITS].decode(errors="ignore")


def row_of_whole_name(abbreviation: str) -> str:
    return NAMES + abbreviation[-DIGITS:]
