"""What a system should have of a record, given its flows, and how a record that was read from it differs."""

from __future__ import annotations

from typing import Any, NamedTuple

from msgspec.structs import replace

from crdtsync.hub import expressions
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.links.link import Link
from crdtsync.hub.operations.comparing import same
from crdtsync.hub.pages import Invalid
from crdtsync.hub.records.merged import Merged


class Difference(NamedTuple):
    kind: str  # "missing", "extra", "differing" or "invalid"
    field: str = ""
    found: Any = None  # for "invalid", the reason
    expected: Any = None
    personal: bool = False


def side_of(route: Route, routes: list[Route]) -> Side:
    """`route` is an inbound flow, or an outbound flow whose records are not read."""
    if not route.flow.inbound:
        return Target(route, route)
    writers = (
        other for other in routes if other.two_way and other.link_prefix == route.link_prefix and other.flow.outbound
    )
    return Side(route, next((other for other in writers if not other.flow.dry_run), None))


class Side:
    """A system that the hub reads, and may write.

    A field that the hub writes should have the merged value.  Any other should be what the hub last read.
    """

    def __init__(self, route: Route, writer: Route | None) -> None:
        self.route, self.flow, self.writer = route, route.flow, writer
        self.routes = [route, writer or route]
        self.names = [each.flow.name for each in self.routes]

    def key(self, event: Event) -> str:
        """Raises Invalid."""
        if event.error:
            raise Invalid(event.error)
        if (key := self.route.mapper.key(event.data)) is None:
            raise Invalid(f"The record has no key: `{self.flow.key}` is missing or empty.")
        return key

    def values(self, event: Event) -> dict[str, Any] | None:
        """The record's fields in clear text, or None if the flow filters it out.  Raises Invalid."""
        mapper = self.route.mapper
        return mapper.read(event.data) if not self.flow.inbound or mapper.matches(event.data) else None

    def expects(self, merged: Merged, link: Link) -> bool:
        """Whether the system should have the record."""
        flow = self.writer.flow if self.writer else None
        return merged.exists and (link.exists or bool(flow and flow.creates and (flow.deletes or not link.known)))

    def differences(self, key: str, event: Event, merged: Merged, link: Link) -> list[Difference]:
        try:
            return self._differences(key, event, merged, link)
        except (Invalid, ValueError) as error:
            return [Difference("invalid", found=str(error))]

    def _differences(self, key: str, event: Event, merged: Merged, link: Link) -> list[Difference]:
        if (values := self.values(event)) is None:
            return []
        if not merged.exists:
            kept = link.exists and not merged.erased and not (self.writer and self.writer.flow.deletes)
            return [] if kept else [Difference("extra")]
        if not link.exists and self.writer is None:
            return [Difference("extra")]
        fields, found = self.route.mapper.fields, []
        present = replace(link, known=fields.comparable(key, values, link.known, merged.values), pending={})
        for name, value in values.items():
            written = self.writer and self.writer.mapper.sends(name) and name in merged.values and not merged.held(name)
            expected = merged.values[name] if written else link.known.get(name)
            if not (present.has(name, expected) if written else present.known[name] == expected):
                found.append(Difference("differing", name, value, expected, name in fields.personal))
        return found

    def is_news(self, key: str, event: Event, link: Link) -> bool:
        """Whether the hub has missed this state of the record, as opposed to having a write outstanding."""
        if not self.flow.inbound:
            return False
        values = self.route.mapper.fields.comparable(key, self.values(event) or {}, link.known)
        return not link.exists or any(link.known.get(name) != value for name, value in values.items())

    def obstacle(self, kind: str, merged: Merged) -> str:
        """Why the hub cannot repair a record that the system has, or ""."""
        if kind == "invalid":
            return "Invalid records have to be corrected in the system."
        remedy = "Forget them again." if self.writer else "Erase them there."
        return f"The system has records that were forgotten. {remedy}" if merged.erased else ""


class Target(Side):
    """A system that the hub only writes.  It should have what the flow would write now."""

    def _written(self, merged: Merged) -> dict[str, Any] | None:
        mapper = self.route.mapper
        if not (merged.exists and mapper.matches(mapper.fields.unseal(merged.values))):
            return None
        return mapper.write(mapper.select(merged.values), merged.values)

    def expects(self, merged: Merged, link: Link) -> bool:
        try:
            return self.flow.creates and self._written(merged) is not None
        except (Invalid, ValueError):  # its delivery is a dead letter
            return True

    def _differences(self, key: str, event: Event, merged: Merged, link: Link) -> list[Difference]:
        mapper, data = self.route.mapper, self._written(merged)
        if data is None:
            return [Difference("extra")] if self.flow.deletes or merged.erased or not merged.version else []
        if self.flow.map and not mapper.transforms_out:
            getters = {name: expressions.getter(self.flow.map[name]) for name in mapper.select(merged.values)}
            pairs = {name: (get(event.data), get(data)) for name, get in getters.items()}
        else:
            pairs = {name: (event.data.get(name), value) for name, value in data.items()}
        personal = mapper.fields.personal
        anywhere = bool(personal) and self.flow.pii and mapper.transforms_out  # a transform can move personal data
        return [
            Difference(
                "differing",
                name,
                None if found is expressions.MISSING else found,
                expected,
                anywhere or name in personal,
            )
            for name, (found, expected) in pairs.items()
            if not same(found, expected)
        ]

    def obstacle(self, kind: str, merged: Merged) -> str:
        if kind == "invalid":
            return "Records that the flow cannot map are not delivered. See the dead letters."
        return "" if merged.version else "Extra records that the hub has never had are left alone."
