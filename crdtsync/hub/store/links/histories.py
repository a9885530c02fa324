"""Derives the known values and the edits of a link from its history, for a system without an exact log."""

from __future__ import annotations

import math

from crdtsync.hub.store.links.edit import EXISTS, Edit, Rules, Snapshot, Time, Version
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.snapshots import History, OwnWrite


def history_of(link: Link) -> History:
    """Return the link's history.  A new one starts from what the link knows."""
    if link.history is None:
        link.history = History()
        if link.known or link.edits:  # the flow has become two-way, or the edits are from another key
            base = link.history.base
            base.version, base.edits = link.version, dict(link.edits)
            base.values = {name: [value] for name, value in link.known.items()}
    return link.history


def recompute(link: Link, rules: Rules) -> list[str]:
    """Derive the known values and the edits from the history.  Return the fields whose edits changed."""
    history, intent = history_of(link), link.intent
    unanswered = None if intent is None else OwnWrite.unanswered(intent)
    history.end_creations()
    history.prune(rules.policies, unanswered)
    summary = history.summary(rules.policies, unanswered)
    edited = [name for name in summary.edits.keys() | link.edits if summary.edits.get(name) != link.edits.get(name)]
    link.version, link.edits = summary.version, summary.edits
    link.known = summary.likeliest()
    if intent is not None and EXISTS not in intent.values and not link.exists:
        # A repeat of the update would bring deleted data back.
        history.writes.append(OwnWrite(intent.since, link.version, intent.values, {}, until=intent.until))
        link.intent = None
    return edited


def add_write(
    link: Link,
    intent: Intent,
    stored: Snapshot,
    times: dict[str, Time],
    state: Snapshot | None,
    version: Version | None,
    time: Time,
) -> None:
    """Add an answered write.  The system has taken its `stored` values, and has returned `state` as its record."""
    history = history_of(link)
    high = max(link.version, 0) if version is None else version
    ours = {**intent.values, **stored}  # even if it was refused: an earlier attempt may have been applied
    if intent.creates and state is not None and not state[EXISTS] and version is not None:
        # Whatever an attempt created is gone, so a record that appears after this version is not the hub's.
        history.writes.append(OwnWrite(intent.since, math.nextafter(high, -math.inf), ours, {}))
        history.add_response(high, time, state, {EXISTS: False})
        return
    if stored.get(EXISTS):
        history.writes.append(OwnWrite(intent.since, high, ours, {}, opaque=[EXISTS]))
        ours = {**(state or {}), **ours}  # with the defaults that the system has filled in
    history.writes.append(OwnWrite(intent.since, high, ours, times, [], intent.restored, intent.found, intent.until))
    if state is not None and version is not None:
        earlier = {EXISTS: False} if intent.creates else {**intent.known, EXISTS: True}
        recognisable = len(earlier) > 1 or high <= intent.since
        history.add_response(high, time, state, earlier if recognisable else None)
    elif state or stored:
        assumed = stored if stored.get(EXISTS) is False else {**link.known, EXISTS: True, **stored}
        history.add(high, time, state or assumed, current=True, baseline=False)


def assume_edit(link: Link, rules: Rules, name: str, edit: Edit) -> list[str]:
    """Take it that the system made an edit before the snapshots in its history.  Return the edited fields."""
    history_of(link).base.edits[name] = edit
    return recompute(link, rules)


def assume_substitutes(link: Link, rules: Rules, intent: Intent, created: Snapshot) -> None:
    """Take a creation that was refused in part.  What the system has in place of a refused value is no edit."""
    if intent.failed:  # somebody may have edited what an earlier attempt created
        return
    for name in link.refused.keys() & created.keys():
        if name != EXISTS and created[name] is not None and rules.policies.get(name, "lww") == "lww":
            history_of(link).base.values[name] = [created[name]]
