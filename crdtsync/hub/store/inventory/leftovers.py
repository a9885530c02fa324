"""What has left the hub's file and has not been removed: the difference between the inventory and the flows."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.hub_objects import SLOT, HubObject
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.inventory import former_places
from crdtsync.hub.store.inventory import usage as usages
from crdtsync.hub.store.inventory.objects import StoredInventory
from crdtsync.hub.store.inventory.usage import Usage
from crdtsync.hub.store.state import State

DROPPED = state.ROOT + "inventory/dropped/"  # + entity: the hub had added it, and its source has dropped its table
SERVERS = ("postgres", "mysql", "mariadb", "")  # the types of system that may need a URL once they have left the file


class Needs:
    """What some flows need in their system, of which the hub has had this `usage`."""

    def __init__(self, flows: Sequence[Flow], usage: Usage) -> None:
        self._usage, self._ever_used = usage, {each.name for each in usage.tables}
        self.tables = {each.name: each for each in usages.tables_of(flows)}
        self._read = {name for name, each in self.tables.items() if each.is_read}
        self.reads = bool(self._read)

    def include(self, found: HubObject) -> bool:
        """Whether any of the flows needs the object."""
        if found.is_replaced:
            return False
        if found.serves_reading:
            return found.table in self._read if found.table else self.reads
        if found.table and found.table in self._ever_used:
            return found.table in self.tables
        return bool(self.tables)  # also a guard on a table that no flow has had, to which another trigger writes

    @property
    def are_all(self) -> bool:
        """Whether the hub still uses each table as it ever has, so that nothing can be left over."""
        ever = (HubObject("", "", each.name, serves_reading=each.is_read) for each in self._usage.tables)
        return all(map(self.include, ever))


@dataclass
class Leftover:
    """Lists what is left over in one system."""

    system: str
    type: str
    has_left: bool  # the whole system has
    tables: list[str] = field(default_factory=list)  # that have left the file, while the system is still in it
    objects: list[HubObject] = field(default_factory=list)  # that no flow needs
    is_known: bool = True  # false if an earlier release may have left further objects
    database: str = ""  # its name on the server, if so
    former_address: str = ""  # all this is in the database there, which the system has moved away from
    site: str = ""  # the invited site that has the system, and that alone can remove anything there

    @property
    def needs_removal(self) -> bool:
        if self.former_address:  # the applications have left it too, so only a slot does harm
            return any(each.kind == SLOT for each in self.objects)
        return bool(self.objects) or not self.is_known

    def as_row(self, file: str, systems: Collection[str]) -> dict[str, Any]:
        """For the status and a plan.  `systems` are those whose settings the file has."""
        words = ["crdtsync", "hub", "remove", file, *(["--system", self.system] if self.has_left else ["--unused"])]
        if self.site:
            words[3:] = ["--node", "DIR", "--unused"]
        needs_url = self.type in SERVERS and (self.former_address or self.system not in systems)
        command = shlex.join(words) + (" --url URL" if needs_url else "")
        return {
            "system": self.system,
            "tables": self.tables,
            "objects": [each.label for each in self.objects],
            "needs_removal": self.needs_removal,
            "command": command,
            "text": " ".join(self._sentences(command)),
        }

    def _sentences(self, command: str) -> Iterator[str]:
        if self.former_address:
            yield f"The system {self.system} has moved away from {self.former_address}."
        elif self.has_left:
            yield f"The system {self.system} has left the hub file."
        elif self.tables:
            yield f"These tables of {self.system} have left the hub file: {listed(self.tables)}."
        else:
            yield f"The hub no longer uses all that it has put into {self.system}."
        if self.objects:
            yield f"Still there: {listed([each.label for each in self.objects])}."
        if not self.is_known:
            slot = f"the replication slot crdtsync_{self.database}_{self.system}, which fills the disk, and "
            slot = slot if self.database and self.type in ("postgres", "") else ""
            yield f"An earlier release has set it up, so it may still have {slot}the hub's triggers and tables."
        if any(each.kind == SLOT for each in self.objects):
            yield "Nobody reads the slot, so the server keeps its log until the disk is full."
        if self.former_address:
            url = " this with the URL of that database" if command.endswith(" URL") else " this"
            yield f"To remove that, run{url}, or with --force if it no longer exists: {command}"
            return
        url = ", with the URL of its database" if command.endswith(" URL") else ""
        url += f" at {self.site}" if self.site else ""
        yield f"{'Undo that edit, or run' if self.needs_removal else 'To confirm that, run'}{url}: {command}"


def note_dropped(store: State, entity: str, *, is_dropped: bool) -> None:
    """An entity that ends with its table has not left the file, and needs no removal, since the table may return."""
    if is_dropped:
        store.rows.put(DROPPED + entity, True)
    else:
        store.rows.delete(DROPPED + entity)


def leftovers(store: State, flows: Sequence[Flow]) -> list[Leftover]:
    """`flows` are those of the whole file."""
    by_system = grouped(flows, lambda flow: flow.system)
    found = (
        leftover(store, name, usage, by_system.get(name, ()))
        for name, usage in usages.load_all(store).items()
        if not usage.is_removed
    )
    moved = (
        Leftover(each.system, each.usage.type, False, [], each.inventory(store).objects(), former_address=each.address)
        for each in former_places.load_all(store)
        if not each.usage.is_removed
    )
    return [each for each in (*found, *moved) if each is not None]


def leftover(store: State, system: str, usage: Usage, flows: Sequence[Flow]) -> Leftover | None:
    """`flows` are those that the system has now."""
    needs = Needs(flows, usage)
    inventory, keeps_all_tables = StoredInventory(store, system), bool(flows) and needs.are_all and usage.is_recorded
    candidates = inventory.objects_without_table() if keeps_all_tables else inventory.objects()
    objects = [each for each in candidates if not needs.include(each)]
    if not flows:
        is_known = usage.is_recorded or bool(objects) or usage.type not in (*SERVERS, "sqlite")
        address = store.rows.get(state.IDENTITIES + system, {"address": ""})["address"]
        database = address.partition(", forwarded")[0].rpartition("/")[2]
        return Leftover(system, usage.type, True, objects=objects, is_known=is_known, database=database)
    gone = [each for each in usage.tables if each.name and each.name not in needs.tables]
    dropped = {each.name for each in gone if store.rows.get(DROPPED + each.entity)}
    gone = [each for each in gone if each.name not in dropped]
    objects = [each for each in objects if each.table not in dropped]
    entities, used = {flow.entity for flow in flows}, {each.table for each in objects}
    tables = [each.name for each in gone if each.entity not in entities or each.name in used]
    tables += sorted(used - {"", *tables, *needs.tables})
    if not (tables or objects):
        return None
    site = next((each.name for each in sites.load_all(store).values() if each.system == system), "")
    return Leftover(system, usage.type, False, tables, objects, site=site)
