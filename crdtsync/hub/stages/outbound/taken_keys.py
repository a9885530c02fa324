"""Refuses the return of a record to a subset while a quarantined row has its key.

An insert that finds a row is usually repeated until the hub has read that row.  A quarantined one waits for a person.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.inbound.quarantine import letter_prefix
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, time_of


def refuse_blocked_returns(work: Work, route: Route, items: list[Item], results: list[Result]) -> None:
    """Change the results of such inserts to `rejected`, and mark their rows as removed again."""
    stale = {
        item.write.key: index
        for index, item in enumerate(items)
        if results[index].status == "stale" and item.write.only_new and _was_removed(work, route, item.write.key)
    }
    if not stale:
        return
    for _, letter in work.state.rows.items(state.DEAD_LETTERS + letter_prefix(route.flow.system)):
        if letter["flow"] == route.reading.flow.name and letter["key"] in stale:
            record = work.record(route.flow.entity, letter["key"])
            link = work.link(record, route.link_prefix)
            link.take_removal(link.version)  # otherwise the row's next event would add its counters a second time
            results[stale.pop(record.key)] = Result(
                "rejected",
                f"{record.name} cannot return to {route.flow.system}, where a row with its key is in quarantine as "
                f"dead letter {letter['id']}. Resolve that letter, and then replay this one if it remains.",
            )


def _was_removed(work: Work, route: Route, key: str) -> bool:
    """Return whether the system has entered the present record, and has lost its row without deleting it."""
    record = work.record(route.flow.entity, key)
    link = work.link(record, route.link_prefix)
    has_entered = time_of(link.edits.get(EXISTS)) > record.merged.deleted_at and bool(link.edits[EXISTS].value)
    return has_entered and link.known.get(EXISTS) is False
