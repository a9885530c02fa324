"""The fast path for records that only mirror one system, such as a table on its way to a cache.

As long as nothing else has edited such a record, there is nothing to merge, and its link would only repeat its merged
state.  So both are stored in a short form, which `Merged.unpack` and `Link.unpack` expand.  Any event that needs more
takes the general path, and its record stays there.
"""

from __future__ import annotations

from typing import Any

from crdtsync.hub import codec, state
from crdtsync.hub.commit.work import Arrival, Mirrored, Work
from crdtsync.hub.config.routes import Route
from crdtsync.hub.edits.edit import BLANK, INITIAL, TICK
from crdtsync.hub.edits.link import SHORT_ROW, UNKNOWN
from crdtsync.hub.merge.merged import next_version
from crdtsync.hub.tracing.context import extended


def applies(route: Route, links: dict[str, Any]) -> bool:
    """Whether a flow's records can be mirrored.  `links` are all that its entity has ever had."""
    flow = route.flow
    plain = all(field.merge in ("lww", "rank") and field.review_above is None for field in flow.fields.values())
    alone = [prefix for prefix, link in links.items() if link[2]] == [route.links]
    return plain and alone and not (route.two_way or route.rules.history or flow.write_only)


class Mirror:
    def __init__(self, route: Route) -> None:
        self._entity, self._system = route.flow.entity, route.flow.system
        self._merged, self._links = state.merged_prefix(route.flow.entity), route.links

    def prefetch(self, work: Work, keys: list[str]) -> None:
        """Read the rows of a page's records in bulk, which is several times as fast."""
        rows = zip(work.state.rows.packed(self._merged, keys), work.state.rows.packed(self._links, keys), strict=True)
        work.fetched |= {(self._entity, key): pair for key, pair in zip(keys, rows, strict=True)}

    def apply(self, work: Work, key: str, values: dict[str, Any], ref: Any, arrival: Arrival) -> bool | None:
        """Take a complete snapshot.  Returns whether it changed the record, or None if it needs the general path."""
        if not values or (self._entity, key) in work.records:
            return None
        time, version, correlation, received, baseline, filling, trace = arrival
        record = work.mirrored.get((self._entity, key)) or self._load(work, key)
        if record is None or version < record.link[0] or not values.keys() >= record.merged[5].keys():
            return None
        last_version, _, _, exists, _, known, (_, created, times), *traces = record.merged
        if exists:
            changes = {name: value for name, value in values.items() if known.get(name, UNKNOWN) != value}
            first = INITIAL if baseline or filling else time
            for name, value in changes.items():
                if name in known:
                    times[name] = max(time, times.get(name, created) + TICK)
                else:
                    times[name] = BLANK if value is None else first
        else:
            changes, created = values, INITIAL if baseline else time
            times = {name: BLANK for name, value in values.items() if value is None} if None in values.values() else {}
        record.link = [version, record.link[1] if ref is None else ref, received, correlation]
        if changes:
            changed_at = received if baseline else time
            details = [self._system, created, times]
            record.merged = [next_version(last_version), changed_at, correlation, True, False, known | changes, details]
            if trace:
                record.merged.append(extended(traces[0] if traces else (), record.merged[0], [trace]))
            record.updates |= changes
        work.mirrored[self._entity, key] = record
        return bool(changes)

    def _load(self, work: Work, key: str) -> Mirrored | None:
        """None unless the record is new or mirrored, and no service has written to its map."""
        bucket, name = work.state.bucket, f"{self._entity}:{key}"
        merged_key, link_key = self._merged + key, self._links + key
        rows = work.fetched.pop((self._entity, key), None)
        packed, packed_link = rows or (bucket.lwwregister(merged_key).value, bucket.lwwregister(link_key).value)
        if packed is None and packed_link is None:
            merged, link = [0, 0, "", False, False, {}, ["", 0, {}]], [float("-inf"), None]
        elif packed is None or packed_link is None:
            return None
        else:
            merged, link = codec.unpack(packed), codec.unpack(packed_link)
            if len(link) != SHORT_ROW or type(merged[6]) is not list:
                return None
        if bucket.map(name).value != merged[5]:
            return None
        return Mirrored(name, merged_key, link_key, merged, link, {})
