"""Finds the fields that a system has emptied and now leaves out, as many APIs do with an empty field.

In an event, an absent field was not sent.  In a listing it may have been emptied, but it may also be one that only
single reads or webhooks have, or that the login may no longer see.  So a field counts as emptied only if a second read
lacks it too, the system is known to show the field, and it is gone from few records.  Any other is reported.
"""

from __future__ import annotations

import dataclasses
from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import cache
from typing import Any, NamedTuple

from crdtsync.hub.connector import Connector, Event
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.sides import Difference, Records, Side
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.stages.inbound.rereads import FETCHED_AT_ONCE, fetch
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State

RECORDS_MAX = 1000  # that lack one field.  Further ones are left to a later comparison
FEW = 10  # so many may have lost a field however few others have it, and so many are asked whether single reads have it
IN_DOUBT = (
    "{system} no longer shows the field. If it was emptied there, `crdtsync hub reconcile FILE --fix` takes that over. "
    "If {system} hides it, list it in the flow's `may_differ`."
)
UNSHOWN = "{system} does not show this value. Remove it from the record, or list the field in the flow's `may_differ`."

Path = tuple[str, ...]
_plain_path = cache(expressions.plain_path)


class Judged(NamedTuple):
    """What a second read of some records has shown."""

    emptied: Records  # each with a null in place of the field
    doubtful: dict[str, Difference]  # by key


class Omissions:
    """Serves one comparison.  Call `count` and `note` while the system lists its records, and then `judged`."""

    def __init__(self, store: State, side: Side, connector: Connector, vouched: int) -> None:
        """`vouched`: a person allows that so many records lose a field."""
        self._store, self._side, self._flow, self._connector = store, side, side.flow, connector
        self._vouched, self._is_database = vouched, side.route.is_database
        # A transform decides by itself what an absent field means.
        self._is_used = side.flow.inbound and not side.flow.transform
        self._paths = {name: path for name in self._flow.map if self._is_used and (path := self._path(name))}
        self._shown = Counter[str]()  # by field, how many listed records have it
        self._lacking: dict[str, Records] = defaultdict(list)  # by field

    def _path(self, name: str) -> Path | None:
        """Return where the system has a field that it can leave out.  A table has all its columns in every row."""
        flow = self._flow
        if name == EXISTS or name in flow.write_only or flow.tolerates(name):
            return None
        if flow.map:
            path = _plain_path(flow.map[name]) if name in flow.map else None
        else:
            path = (name,) if flow.all_columns or not flow.fields or name in flow.fields else None
        return None if path is None or (self._is_database and len(path) == 1) else path

    def count(self, records: Records) -> None:
        for name, path in self._paths.items():
            self._shown[name] += sum(not _lacks(event.data, path) for _, event in records)
        if self._is_used and not (self._flow.map or self._is_database):
            self._shown.update(name for _, event in records for name in event.data)

    def note(self, key: str, event: Event, merged: Merged, link: Link) -> bool:
        """Return whether a listed record lacks a field in which the hub has a value."""
        names = [name for name in merged.values if self._is_omitted(name, event, merged, link)] if self._is_used else []
        for name in names:
            if len(self._lacking[name]) < RECORDS_MAX:
                self._lacking[name].append((key, event))
        return bool(names)

    def _is_omitted(self, name: str, event: Event, merged: Merged, link: Link) -> bool:
        """A system may also leave out a zero or a false, so those are no difference."""
        written = link.written.get(name)
        if not (link.exists and merged.values.get(name) and link.known.get(name, written and written.stored)):
            return False
        path = self._path(name)
        if path is None or not _lacks(event.data, path) or (self._is_database and path[0] not in event.data):
            return False
        return not self._side.leaves_out(event)

    def judged(self) -> Iterator[Judged]:
        """Yield once for each second read."""
        for name, records in self._lacking.items():
            if self._shown[name]:
                for some in chunks(records, FETCHED_AT_ONCE):
                    yield self._judge(name, self._read_again(some))
                continue
            sample, path = self._read_again(records[:FEW]), self._path(name) or ()
            is_never_listed = any(not _lacks(event.data, path) for _, event in sample)
            yield self._judge(name, [] if is_never_listed else sample + records[FEW:])

    def _read_again(self, records: Records) -> Records:
        """Leave out those that are gone or have another key.  Their events, or the next comparison, will show that."""
        refs = [event.ref for _, event in records]
        if None in refs or not self._connector.can("fetch"):
            return records
        return self._side.keyed(self._store, fetch(self._connector, self._flow, refs))

    def _judge(self, name: str, records: Records) -> Judged:
        judged, fields = Judged([], {}), self._side.route.mapper.fields
        states = self._side.states(self._store, [key for key, _ in records])
        for (key, event), (merged, link) in zip(records, states, strict=True):
            if not self._is_omitted(name, event, merged, link) or not (name in link.known or self._shown[name]):
                continue  # an API shows no password
            emptied = self._with_null(name, event) if self._may_be_emptied(name, link) else None
            if emptied is not None and self._is_certain(name):
                judged.emptied.append((key, emptied))
            else:
                obstacle = (UNSHOWN if emptied is None else IN_DOUBT).format(system=self._flow.system)
                is_personal = name in fields.personal
                judged.doubtful[key] = Difference("differing", name, None, merged.values[name], is_personal, obstacle)
        return judged

    def _may_be_emptied(self, name: str, link: Link) -> bool:
        """Return whether the system has had the value, and is known to show such a field."""
        if name not in link.known or name in self._side.route.mapper.fields.ledgers:
            return False
        return self._shown[name] > 0 or (name in link.edits and link.edits[name].value == link.known[name])

    def _is_certain(self, name: str) -> bool:
        lacking, shown = len(self._lacking[name]), self._shown[name]
        if lacking <= self._vouched:
            return True
        may_be_only_in_webhooks = not shown and self._connector.can("receive")
        return not may_be_only_in_webhooks and lacking <= max(FEW, shown) and lacking < RECORDS_MAX

    def _with_null(self, name: str, event: Event) -> Event | None:
        """Return None if the flow would not read a null from that."""
        emptied = dataclasses.replace(event, data=_with_null(event.data, self._path(name) or ()), current=True)
        try:
            return emptied if (self._side.values(emptied) or {}).get(name, True) is None else None
        except Invalid:
            return None


def _lacks(data: Any, path: Path) -> bool:
    """A path that leads through a null has a null, as for `expressions.getter`."""
    return isinstance(data, dict) and bool(path) and (path[0] not in data or _lacks(data[path[0]], path[1:]))


def _with_null(data: dict[str, Any], path: Path) -> dict[str, Any]:
    name = path[0]
    return data | {name: _with_null(data.get(name, {}), path[1:]) if path[1:] else None}
