"""Refuses the insert of a record whose key belongs to a row that the hub does not take, such as a quarantined one.

An insert that finds a row is repeated until the hub has read that row.  If the log has passed that moment and the link
has learnt nothing, the insert becomes a dead letter, which the hub keeps trying at a slower pace.  Where either of
two rows under one key will do, it overwrites the row instead.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.generated_keys import guards_creations
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.links import observation
from crdtsync.hub.store.links.edit import Version

REMEMBERED_MAX = 100_000  # rows.  One that is forgotten costs another wait for the log


def has_found_row(item: Item, result: Result) -> bool:
    """Return whether an insert has left alone a row that had its key."""
    return result.status == "stale" and item.write.only_new and not item.renamed_to


class TakenKeys:
    """Serves one flow into a system with an exact log.  Only the task that writes the flow changes it."""

    def __init__(self, route: Route, has_read_rows: Callable[[float], bool]) -> None:
        """`has_read_rows` says whether the hub has been shown all rows that the table had at a time."""
        self._route, self._has_read_rows = route, has_read_rows
        self._found: dict[str, tuple[Version, float]] = {}  # by key, the link's version and when the row was found

    @property
    def any(self) -> bool:
        return bool(self._found)

    def __contains__(self, key: str) -> bool:
        """Return whether the last insert under a key has found a row."""
        return key in self._found

    def has_unread_row(self, work: Work, key: str) -> bool:
        """Return whether it has, and the hub has learnt nothing of that row since."""
        if (found := self._found.get(key)) is None:
            return False
        link = work.link(work.record(self._route.flow.entity, key), self._route.link_prefix)
        return not link.exists and link.version == found[0]

    def may_overwrite(self, work: Work, key: str) -> bool:
        """Return whether the next insert under a key may replace a row that the hub is not going to read."""
        return self.has_unread_row(work, key) and self._merges_rows(work) and self._has_read_rows(self._found[key][1])

    def _merges_rows(self, work: Work) -> bool:
        """Return whether either of two rows under one key will do.  Their counters would have to add up."""
        route = self._route
        is_declared = route.mapper.fields.entity.key_clash == "merge" and "sum" not in route.rules.policies.values()
        return is_declared and not guards_creations(work.state, route.reading.flow)

    def refuse(self, work: Work, items: list[Item], results: list[Result]) -> None:
        """Change the results of such inserts to `rejected`."""
        if not self._found and "stale" not in map(attrgetter("status"), results):
            return
        if len(self._found) > REMEMBERED_MAX:
            self._found.clear()
        for index, item in enumerate(items):
            if has_found_row(item, results[index]):
                results[index] = self._refusal(work, item.write.key) or results[index]
            else:
                self._found.pop(item.write.key, None)

    def _refusal(self, work: Work, key: str) -> Result | None:
        record = work.record(self._route.flow.entity, key)
        link = work.link(record, self._route.link_prefix)
        version, found_at = self._found.get(key, (None, 0.0))
        if link.exists or version != link.version:
            self._found[key] = link.version, work.clock.time()
            return None
        if not self._has_read_rows(found_at) or self._merges_rows(work):
            return None
        if link.is_returning:
            observation.take_removal(link, link.version)  # otherwise a gap could make the row pass for the hub's own
        reason = (
            f"{record.name} cannot be inserted in {self._route.flow.system}, which has a row with its key that the hub "
            "has not accepted. Resolve that row's dead letter if it has one, or give the row another key."
        )
        return Result("rejected", reason, curable=True)
