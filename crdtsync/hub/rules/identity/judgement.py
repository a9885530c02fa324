"""The rules by which a system is recognised.  They read nothing.

- A standby that has taken over passes, at any address.  One that ran beside its primary, or is far behind, is a clone.
- A new address passes if the same running server answers there.  Without an `instance`, ids or a mark have to do.
- At the same address, the same ids pass.  If the mark is behind or gone, the system has gone back.  Where ids prove
  little, only the mark tells a restore from another system.
- An empty target passes at the same address, and an empty cache or index at any.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.rules.identity.known import Known

MARKS_MISSED_MAX = 100  # by a standby, which is several minutes of changes


@dataclass(frozen=True)
class Use:
    """What the hub does with a system."""

    is_read: bool
    keeps_only_copies: bool  # see `Connector`


@dataclass(frozen=True)
class Verdict:
    kind: Literal["same", "successor", "went back", "doubt"]
    reason: str = ""  # of a doubt, in sentences
    is_renamed: bool = False  # the doubt is that the hub knows the system under another name


def judge(known: Known, found: Identity, use: Use, others: Mapping[str, Known]) -> Verdict:
    """`others` are the hub's other systems, by name."""
    if _is_successor(known, found):
        obstacle = _why_a_clone(known, found)
        return _doubt(known, found, obstacle) if obstacle else Verdict("successor")
    if (other := _mistaken_for(known, found, others)) is not None:
        return _doubt(known, found, f"That is the system {other}. Were the addresses exchanged?")
    is_at_address, is_behind = found.address == known.address, known.counter_in(found) < known.left
    obstacle = _obstacle_at_address(known, found, use) if is_at_address else _obstacle_elsewhere(known, found, use)
    if not obstacle:
        return Verdict("went back" if is_behind else "same")
    if found.is_empty and not use.is_read and (is_at_address or use.keeps_only_copies):
        return Verdict("went back")
    return _doubt(known, found, obstacle)


def judge_by_position(found: Identity) -> Verdict:
    """For a system that the hub has not come to know, but may have read with an earlier release."""
    named = found.ids_in_position
    if all(found.ids.get(name) == value for name, value in named.items()):
        return Verdict("same")
    reason = f"Expected {_describe(named, '')}, whose log the hub has read. Found {describe(found)}."
    return Verdict("doubt", reason)


def describe(found: Identity) -> str:
    return _describe(found.ids, found.address)


def _describe(ids: Mapping[str, str], address: str) -> str:
    names = ", ".join(f"{name} {value}" for name, value in ids.items())
    return f"{address} ({names})" if names and address else address or names


def _doubt(known: Known, found: Identity, obstacle: str) -> Verdict:
    return Verdict("doubt", f"Expected {_describe(known.ids, known.address)}. Found {describe(found)}. {obstacle}")


def _has_same_ids(known: Known, found: Identity) -> bool:
    return bool(found.ids) and found.are_ids_unique and found.ids == known.ids


def _is_successor(known: Known, found: Identity) -> bool:
    is_related = bool(known.counter_in(found)) or not known.left or _has_same_ids(known, found)
    return is_related and known.history in found.predecessors


def _why_a_clone(known: Known, found: Identity) -> str:
    missed = known.left - known.counter_in(found)
    if missed > MARKS_MISSED_MAX:
        return "It is a copy of the known server that was detached long ago."
    if found.promoted is not None and found.promoted < known.busy and (missed > 0 or not known.left):
        return "It is a copy of the known server, and that has gone on with changes of its own since."
    return ""


def _mistaken_for(known: Known, found: Identity, others: Mapping[str, Known]) -> str | None:
    """The other system that answers.  Two systems may share a database, so one that did so before does not count."""
    if known.counter_in(found) or _has_same_ids(known, found):
        return None
    for name, other in others.items():
        was_shared = other.hub in known.neighbours or (other.address, other.ids) == (known.address, known.ids)
        is_at_its_address = other.address == found.address != known.address and other.ids == found.ids
        if not was_shared and (other.counter_in(found) or (is_at_its_address and not found.is_empty)):
            return name
    return None


def _obstacle_at_address(known: Known, found: Identity, use: Use) -> str:
    changed = {name for name in {*known.ids, *found.ids} if known.ids.get(name) != found.ids.get(name)}
    if not changed <= set(found.renewable_ids):
        return _what_it_is(known, found)
    if known.counter_in(found) or not known.left or found.is_empty or _has_same_ids(known, found):
        return ""
    # A cache loses the mark when it restarts or evicts, and may be written to again before the hub looks.
    has_strangers = any(mark.hub not in known.neighbours for mark in found.marks)
    return "" if use.keeps_only_copies and not has_strangers else _what_it_is(known, found)


def _obstacle_elsewhere(known: Known, found: Identity, use: Use) -> str:
    counter = known.counter_in(found)
    if found.ids != known.ids or found.instance != known.instance:
        return _what_it_is(known, found)
    if found.instance and (counter or not known.left):
        return ""
    if counter and (counter >= known.left or (use.keeps_only_copies and not use.is_read)):
        return ""
    return "" if _has_same_ids(known, found) and not known.left else _what_it_is(known, found)


def _what_it_is(known: Known, found: Identity) -> str:
    if counter := known.counter_in(found):
        age = "an earlier" if counter < known.left else "the latest"
        return f"It has {age} mark of this hub, as a clone or a restored dump would."
    return "It lacks the hub's mark." if known.left else "Nothing shows that it is the same."
