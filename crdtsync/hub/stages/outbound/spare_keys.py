"""Keys under which a row can wait while other rows move, as in a swap."""

from __future__ import annotations

import re
import uuid
from random import Random

from crdtsync.hub.kit.spelling import binary_key, key_text

ATTEMPTS = 3  # with different kinds of key, since the hub does not know what the system's column takes

_NUMBER = re.compile(r"-?[0-9]+")
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_NUMBERS = ((2_000_000_000, 2_147_483_647), (30_000, 32_767), (-999, -100))  # for integer, smallint, and the rest


def spare_key(key: str, wanted: str, attempt: int, random: Random, *, composite: bool) -> str:
    """A random key of the same form.  Of a composite key, it has a new value in a part that is to change anyway."""
    parts, others = (key.split("/"), wanted.split("/")) if composite else ([key], [wanted])
    changing = [place for place, (one, other) in enumerate(zip(parts, others, strict=False)) if one != other]
    place = changing[-1] if changing else len(parts) - 1
    parts[place] = _like(parts[place], attempt % ATTEMPTS, random)
    return "/".join(parts)


def _like(part: str, attempt: int, random: Random) -> str:
    if _NUMBER.fullmatch(part):
        return str(random.randint(*_NUMBERS[attempt]))
    if _UUID.fullmatch(part):
        return str(uuid.UUID(int=random.getrandbits(128), version=4))
    if _DATE.match(part):
        return f"{random.randint(3000, 9000)}-01-01{part[10:]}"
    if (data := binary_key(part)) is not None:  # a text would be stored as its bytes, and come back as another key
        return key_text(random.randbytes(max(len(data), 8 if attempt == 0 else 1)))
    letters = "".join(random.choices("JQXZKVWY", k=12 if attempt == 0 else min(len(part), 12)))
    return f"MOVING-{letters}" if attempt == 0 else letters
