"""Says which changes of the change log a history lists, or an undo reverts."""

from __future__ import annotations

import math
from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.operations.description import Description, describe
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.reading import instant
from crdtsync.hub.operations.why import locate
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.inbound.arrivals import CLOCK_AHEAD_MAX
from crdtsync.hub.stages.kept import pages
from crdtsync.hub.stages.merge.policies import RESOLUTION, UNDO
from crdtsync.hub.store.logs.change_log import Entry
from crdtsync.hub.store.state import State


class Selection(Struct, frozen=True, kw_only=True):
    """A change has to match all that is set.  Times are seconds since 1970, and mean a change's time in its system."""

    change: str = ""  # the id of a change, of an undo for all that it changed, or of kept rows
    system: str = ""
    entity: str = ""
    key: str = ""  # `entity:key`, or a key that only one entity has
    fields: tuple[str, ...] = ()
    transaction: str = ""
    correlation: str = ""
    since: float = 0
    until: float = math.inf

    @property
    def is_bounded(self) -> bool:
        """Whether it is narrow enough for an undo.  "All that the log has" is hardly ever meant."""
        return bool(self.change or self.transaction or self.correlation or self.since)

    @property
    def committed_since(self) -> float:
        """No change that matches was committed before this time."""
        return max(self.since - CLOCK_AHEAD_MAX, 0)

    def matches(self, entry: Entry) -> bool:
        """Apart from its record.  A change whose values are unknown may be one of any field."""
        change = entry.change
        if self.system not in ("", change.system) or not self.since <= change.time <= self.until:
            return False
        if self.change and self.change not in (entry.id, change.correlation if change.system == UNDO else ""):
            return False
        if self.transaction not in ("", change.transaction) or self.correlation not in ("", change.correlation):
            return False
        if not self.fields or change.old is None or change.new is None:
            return True
        return any(name in change.old or name in change.new for name in self.fields)

    def among(self, names: Iterable[str]) -> list[str]:
        """Those of some fields that are selected."""
        return [name for name in names if not self.fields or name in self.fields]

    def in_words(self) -> str:
        """Without the key, which may be personal data."""
        parts = {
            "change": self.change,
            "system": self.system,
            "entity": self.entity,
            "fields": ",".join(self.fields),
            "transaction": self.transaction,
            "correlation": self.correlation,
            "since": instant(self.since),
            "until": instant(self.until),
        }
        return ", ".join(f"{name} {value:.100}" for name, value in parts.items() if value)


def checked(store: State, selection: Selection) -> tuple[Description, Selection]:
    """The selection with a plain key and that record's entity.  Raises NotFound for an unknown name."""
    hub = describe(store)
    if selection.since > selection.until:
        raise Rejected("The period ends before it begins.", hint="`since` has to be earlier than `until`.")
    if selection.entity:
        hub.entity(selection.entity)
    former = (link.system for entity in hub.entities for link in store.links(entity).values())
    systems = dict.fromkeys([*hub.systems, *former, STORE, RESOLUTION, UNDO])
    if selection.system and selection.system not in systems:
        raise NotFound(f"The hub has no system {selection.system!r}.", hint=f"Changes are by: {', '.join(systems)}.")
    if selection.key:
        name, entity = selection.key, selection.entity
        entity, key = _located(store, hub, f"{entity}:{name.removeprefix(entity + ':')}" if entity else name)
        selection = replace(selection, entity=entity, key=key)
    return hub, selection


def _located(store: State, hub: Description, name: str) -> tuple[str, str]:
    """(entity, key).  The hub can have destroyed a row whose key no record has."""
    try:
        record = locate(Work(store), hub, name)
    except NotFound:
        for _, page in pages.load_all(store, (each for each in pages.names(store) if not each.follows)):
            key = name.removeprefix(f"{page.entity}:")
            if any(entry.key == key for entry in page.entries):
                return page.entity, key
        raise
    return record.entity, record.key


def entities_of(hub: Description, selection: Selection) -> list[str]:
    return [selection.entity] if selection.entity else list(hub.entities)
