"""Holds back the deletions whose cascade would reach rows that are to stay.

A source has moved a row to another parent, and has deleted the old one.  Until the target has that move, its
`ON DELETE CASCADE` would take the row and all below it, and a two-way flow would carry the loss back to the source.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.core.pages import Item
from crdtsync.hub.outbound.ordered.member import Member
from crdtsync.hub.outbound.ordered.tables import Reference, Tables, texts_of

Results = Mapping[str, Mapping[str, Result]]  # of a transaction so far, by flow and key


class Cascades:
    def __init__(self, tables: Tables, members: Sequence[Member]) -> None:
        """`members` are all flows into the database."""
        self._tables, self._members = tables, {member.flow.name: member for member in members}

    def held(self, flow: str, items: Sequence[Item], results: Results) -> dict[str, Result]:
        """By key, the refusals of those deletions among the items that have to wait.  An erasure never waits."""
        children = self._tables[flow].cascades
        deletions = [item.write for item in items if item.write.deleted and not item.write.erase] if children else []
        held: dict[str, Result] = {}
        for name, reference in children if deletions else ():
            child = self._members[name]
            if _is_behind(child, self._members[flow], takes_part=name in results):
                refusal = _refusal(f"rows of {name}, which is paused or failing. Resume or repair that flow")
                return {write.key: refusal for write in deletions}
            going = {write.key for write in deletions} if name == flow else set()
            if unwritten := [key for key in _unwritten(child, results.get(name, {})) if key not in going]:
                held |= self._referred_to(flow, deletions, child, reference, unwritten)
        newly_held = list(held)
        while newly_held:  # in a table that refers to itself, they keep their own parents
            deletions, found = [write for write in deletions if write.key not in held], dict[str, Result]()
            for reference in (reference for name, reference in children if name == flow):
                found |= self._referred_to(flow, deletions, self._members[flow], reference, newly_held)
            held, newly_held = held | found, list(found)
        return held

    def _referred_to(
        self, flow: str, deletions: list[Write], child: Member, reference: Reference, keys: list[str]
    ) -> Iterator[tuple[str, Result]]:
        """The deletions of the rows to which these of the child still refer in the target."""
        referrers = {texts_of(row, reference.columns): row.key for row in child.known_rows(keys)}
        referrers.pop(None, None)
        if not referrers:
            return
        is_by_key = all(name in write.key_data for write in deletions[:1] for name in reference.referenced)
        for row in deletions if is_by_key else self._members[flow].known_rows([write.key for write in deletions]):
            if (key := referrers.get(texts_of(row, reference.referenced))) is not None:
                yield row.key, _refusal(f"{child.flow.entity}:{key}, which has a dead letter. Correct that first")


def _is_behind(child: Member, parent: Member, *, takes_part: bool) -> bool:
    """Whether the child's table may lack earlier changes.  Flows that catch up together keep their order."""
    if not child.first_copy.is_done:
        return False
    if takes_part:
        return child.was_left_out and not parent.was_left_out
    return child.was_left_out or child.worker.paused


def _unwritten(child: Member, results: Mapping[str, Result]) -> list[str]:
    """The records of a two-way flow whose last write has failed."""
    if not child.route.two_way:
        return []
    failed = [key for key, result in results.items() if result.status != "ok"]
    return failed + [key for key in child.failures.lettered() if key not in results]


def _refusal(reached: str) -> Result:
    return Result("rejected", f"Through a foreign key, the deletion would change {reached}.", curable=True)
