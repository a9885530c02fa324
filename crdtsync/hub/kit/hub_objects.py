"""What the hub has created or altered in an outside system, in terms that all systems share."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

# Kinds that the hub's core knows too.  Kinds are stored, so their texts never change.
MARK = "mark"  # its name is `Mark.hub`
SLOT = "replication slot"
GUARD = "guard in the trigger"
RULE_GUARD = "guard in the rule"
REPLICA_IDENTITY_OF = "replica identity of"
SEQUENCE = "sequence"  # that has to move past the ids of other databases
INCREMENT = "increment of the sequence"  # that interleaves its ids with theirs.  `former` is the one before


@dataclass(frozen=True, slots=True)
class HubObject:
    """Something of the hub's in a system, or a setting that it has changed there.  It must hold no secret."""

    kind: str  # a noun for people, such as "replication slot"
    name: str
    table: str = ""  # the `resource` that it is for.  Empty if it is for the whole system
    serves_reading: bool = False  # a hub that only writes its table or system does not need it
    is_shared: bool = False  # another hub in the same system may rely on it
    former: Any = None  # what the connector needs to undo it
    stays: str = ""  # why the hub does not remove it, and what a person can do, in sentences
    caveat: str = ""  # what its removal cannot restore, in a sentence
    is_replaced: bool = False  # the hub uses another in its place, as after a change of the system's settings

    @property
    def key(self) -> tuple[str, str, str]:
        return self.kind, self.name, self.table

    @property
    def label(self) -> str:
        names_table = not self.table or f".{self.name}".endswith(f".{self.table}")
        return f"the {self.kind} {self.name}" + ("" if names_table else f" for {self.table}")


@dataclass(frozen=True, slots=True)
class Use:
    """The resources of a system that the hub has read and written, also under earlier versions of its file."""

    read: Collection[str]
    written: Collection[str]
    is_recorded: bool  # the inventory has all that the hub has done there, which those of release 0.4 and before lack

    @property
    def resources(self) -> list[str]:
        return sorted({*self.read, *self.written})


class Inventory:
    """The hub's objects in one system.  The hub keeps them across restarts; outside one, each connector has its own."""

    def __init__(self) -> None:
        self._objects: dict[tuple[str, str, str], HubObject] = {}

    def note(self, *objects: HubObject) -> None:
        """Call it before creating them.  It returns once they are on disk, and is cheap for those that it has."""
        self._objects |= {each.key: each for each in objects}

    def forget(self, *objects: HubObject) -> None:
        """Call it once they are gone."""
        for each in objects:
            self._objects.pop(each.key, None)

    def is_complete(self) -> bool:
        """See `Use.is_recorded`."""
        return True

    def objects(self) -> list[HubObject]:
        """Some may have gone since, or may never have come about."""
        return list(self._objects.values())
