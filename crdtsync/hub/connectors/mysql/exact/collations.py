"""Finds the nearest collation that a server has.  They differ between the products, and between versions of each."""

from __future__ import annotations

import re
from collections.abc import Collection
from weakref import WeakKeyDictionary

from crdtsync.hub.connectors.mysql.charsets import NUMBERED_APART
from crdtsync.hub.connectors.mysql.database import Database, text_literal
from crdtsync.hub.connectors.mysql.sessions import MySQLSession

SENSITIVITY = re.compile(r"_(bin|a[is]_c[is]|c[is])(?:_ks)?$")  # to accents and to case

_nearest: WeakKeyDictionary[MySQLSession, dict[str, str]] = WeakKeyDictionary()  # a running server keeps its collations


def nearest_in(db: Database, name: str) -> str:
    """Return the name as it is if the server has nothing like it, so that the server says so."""
    known = _nearest.setdefault(db.session, {})
    if name not in known:
        known[name] = _look_up(db, name)
    return known[name]


def _look_up(db: Database, name: str) -> str:
    server, wanted = db.server, candidates(name)
    if server.is_mariadb and server.version >= NUMBERED_APART:
        column, view = "full_collation_name", "collation_character_set_applicability"
    else:
        column, view = "collation_name", "collations"
    listed = ", ".join(text_literal(each) for each in (*wanted, *map(_former_spelling, wanted)))
    known = db.texts(f"SELECT {column} FROM information_schema.{view} WHERE {column} IN ({listed})")
    return nearest(name, {each for (each,) in known})


def nearest(name: str, known: Collection[str]) -> str:
    return next((each for each in candidates(name) if each in known or _former_spelling(each) in known), name)


def candidates(name: str) -> list[str]:
    """Return the collations that can stand in for one, the best first.

    All keep whether case counts.  The better ones also keep whether accents and trailing spaces do.
    """
    name = re.sub("^utf8_", "utf8mb3_", name)
    charset, match = name.partition("_")[0], SENSITIVITY.search(name)
    ending = {"ci": "ai_ci", "cs": "as_cs"}.get(match[1], match[1]) if match else "bin"
    nopad = "nopad_" if "_0900_" in name or "_nopad_" in name else ""
    found = [name, f"{charset}_uca1400_{nopad}{ending}"] if ending != "bin" else [name]
    found += [f"{charset}_0900_{'as_cs' if ending == 'ai_cs' else ending}"]
    if ending.endswith("ci"):
        return [*found, f"{charset}_unicode_520_{nopad}ci", name.replace("_nopad_", "_"), f"{charset}_unicode_520_ci"]
    return [*found, f"{charset}_{nopad}bin", f"{charset}_bin"]


def _former_spelling(name: str) -> str:
    """MariaDB before 10.6 and MySQL before 8.0.30 list it so, and take both."""
    return name.replace("utf8mb3_", "utf8_")
