"""Finds the fields that were edited in a two-way system, and that the hub does not write to the one it read them from.

An example is an order's status that somebody sets in a database, while the shop's orders are only read.  The two differ
until a person changes one of them.  Other values of a record may differ from a source's by design: those from another
system that is only read, from a service or a person's decision, and those that a policy other than `lww` has chosen.

An undo is such an edit too.  It is meant for all systems, and cannot reach one that the hub only reads.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.own_forms import is_spelling
from crdtsync.hub.mapping.sameness import is_stamp, same
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.unmerged import is_merged
from crdtsync.hub.stages.merge.policies import RESOLUTION
from crdtsync.hub.store.links.edit import EXISTS, is_dated
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs.undo_log import ID_PREFIX


class UnsentEdits:
    """Finds the unsent edits for one inbound flow."""

    def __init__(self, route: Route, routes: Sequence[Route]) -> None:
        """`routes` are those of its entity."""
        self._route, self._flow = route, route.flow
        writers = [each for each in routes if each.two_way and each.flow.outbound]
        self._writers = [each for each in writers if each.flow.link == route.flow.link]
        self._copies = [each for each in writers if each.flow.link != route.flow.link]
        self.are_possible = bool(self._copies) and route.flow.may_differ is not True

    def editors(self, merged: Merged, link: Link) -> dict[str, str]:
        """Return the fields in which the system lacks such an edit, each with the system that has made it."""
        if not (self.are_possible and merged.exists and link.exists and link.outside is None):
            return {}
        if not is_merged(merged, self._flow.link, link):  # its own edit may be the later one
            return {}
        return {
            name: merged.winners[name].system
            for name, value in link.known.items()
            if name != EXISTS and merged.values.get(name, value) != value
            if self._policy(name) == "lww" and self._is_only_read(name) and self._was_edited_in_copy(merged, name)
            if not self._is_tidied(merged.values[name], value, merged.winners[name].time)
        }

    def undos(self, merged: Merged, link: Link) -> dict[str, str]:
        """Return the fields, or EXISTS, in which the system lacks what an undo has done, each with the undo's id."""
        ids = {name: decision.undo for name, decision in merged.decisions.items() if decision.undo}
        if not merged.exists and merged.correlation.startswith(ID_PREFIX):  # a deleted record keeps no decision
            ids[EXISTS] = merged.correlation
        if not ids or link.outside is not None or not is_merged(merged, self._flow.link, link):
            return {}
        standing = (name for name in ids if name in merged.winners and merged.winners[name].system == RESOLUTION)
        return {name: ids[name] for name in standing if name in link.known and self._lacks_undo(merged, link, name)}

    def _lacks_undo(self, merged: Merged, link: Link, name: str) -> bool:
        if name == EXISTS:
            return link.exists != merged.exists and not (self._writers or self._flow.tolerates(name))
        is_leading = self._policy(name) in ("lww", "manual") or merged.decisions[name].system == self._flow.system
        if not (link.exists and is_leading and self._is_only_read(name)):
            return False
        return not same(*self._unsealed(merged.values.get(name), link.known[name]))

    def _policy(self, name: str) -> str:
        return self._route.rules.policies.get(name, "lww")

    def _is_only_read(self, name: str) -> bool:
        flow = self._flow
        if flow.tolerates(name):
            return False
        if flow.map and not flow.transform and name not in flow.map:  # the file no longer has it
            return False
        return not any(each.mapper.sends(name) or name in each.flow.withheld for each in self._writers)

    def _was_edited_in_copy(self, merged: Merged, name: str) -> bool:
        """A value that a backfill has found is no edit, and an open conflict is reported as such."""
        winner = merged.winners.get(name)
        if winner is None or not is_dated(winner.time) or merged.open_conflict(name):
            return False
        return any(each.flow.system == winner.system and each.mapper.sends(name) for each in self._copies)

    def _is_tidied(self, edited: Any, known: Any, time: float) -> bool:
        """Return whether a trigger may have made the edit, by respelling the value or stamping the time."""
        edited, known = self._unsealed(edited, known)
        is_text = any(map(str.isalpha, known)) if isinstance(known, str) else False  # in a number, punctuation counts
        return same(edited, known) or (is_text and is_spelling(edited, known)) or is_stamp(edited, known, time, time)

    def _unsealed(self, edited: Any, known: Any) -> tuple[Any, Any]:
        with suppress(ValueError):
            edited, known = self._route.mapper.fields.unseal({"edited": edited, "known": known}).values()
        return edited, known
