"""Stores a hub's additions to its file, and gives the file with them.  Every hub and command starts from that."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Sequence
from fnmatch import fnmatchcase

import msgspec

from crdtsync.errors import ConfigError
from crdtsync.hub.config.counters import ANSWERS, with_counters
from crdtsync.hub.config.file import read_again
from crdtsync.hub.config.ids import counts_in_ranges, is_database, is_local
from crdtsync.hub.config.implied import as_it_has_run
from crdtsync.hub.config.renames import NAMINGS, TRACKED, Followed, namings_in, stored_namings, with_namings
from crdtsync.hub.config.sites import allowed, branch, office
from crdtsync.hub.spec import Addition, Group, HubConfig, Naming
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.sites import SharedFile, Site
from crdtsync.hub.store.state import State
from crdtsync.hub.store.successors import kept_additions, own_notices, unprepared_entities

ADDITIONS = state.ROOT + "additions/"  # + system: a list of `Addition`.  It exists from the first look at its tables
KNOWN = state.ROOT + "known-tables/"  # + system/digest: the name of a table that is not new, whatever the file says


def stored_additions(store: State, system: str) -> list[Addition] | None:
    """None before the first look at the system's tables."""
    row = store.rows.get(ADDITIONS + system)
    return None if row is None else msgspec.convert(row, list[Addition])


def store_additions(store: State, system: str, additions: Sequence[Addition]) -> None:
    store.rows.put(ADDITIONS + system, msgspec.to_builtins(additions))


def revision(config: HubConfig, store: State) -> list[object]:
    """Changes when the additions, the names, the sites or the answers about counters do."""
    databases = [name for name, system in config.systems.items() if system.type in TRACKED]
    prefixes = (sites.FILE,) if config.site else (sites.SITES, sites.OFFICE) if config.sites else (sites.SITES,)
    kept = [each.entity.encode() for each in own_notices(store) if each.additions is not None]
    names = [ANSWERS, *(ADDITIONS + name for name in config.followed), *(NAMINGS + name for name in databases)]
    return [kept, *map(store.rows.remembered, prefixes), store.rows.packed("", names)]


class KnownTables:
    """The tables of a system that never follow by themselves."""

    def __init__(self, config: HubConfig, store: State | None, system: str) -> None:
        listed = config.followed.get(system, Group()).known_tables or []
        self._store, self._prefix = store, f"{KNOWN}{system}/"
        self._patterns = [text for text in listed if set(text) & set("*?[")]
        self._stored = {name for _, name in (store.rows.items(self._prefix) if store else ())}
        self._names = {*listed, *self._stored}

    def __contains__(self, name: str) -> bool:
        return name in self._names or any(fnmatchcase(name, pattern) for pattern in self._patterns)

    def lists_successor(self, addition: Addition) -> bool:
        """Whether a person has removed it.  Its table is known already if the file has the entity that it replaces."""
        return f"{addition.table}/{addition.entity}" in self._names

    def add_table_of(self, addition: Addition) -> None:
        self.add(addition.table)
        if addition.replaces:
            self.add(f"{addition.table}/{addition.entity}")

    def add(self, name: str) -> None:
        """It is stored even if the file lists it, since that entry may be deleted along with the table's entity."""
        if self._store is not None and name not in self._stored:
            self._store.rows.put(self._prefix + state.short_digest(name), name)
            self._stored.add(name)
        self._names.add(name)


def with_additions(config: HubConfig, store: State, joining: Site | None = None) -> HubConfig:
    """Return the file as a hub with this state runs it, or would with a site that is `joining`.  Raises ConfigError."""
    if config.file is not None:
        return config
    if config.site:
        shared = sites.load_file(store)
        shared = msgspec.structs.replace(shared, additions=_or_kept(store, shared.additions))
        namings = _namings(store, shared.document.get("systems", ()))
        config = at_site(config.as_loaded, shared, namings, _later_successors(store))
    else:
        registry = sites.load_all(store) | ({joining.name: joining} if joining else {})
        joined = [site for _, site in sorted(registry.items()) if site.state == "joined"]
        config = office.with_sites(config.as_loaded, joined, sites.office_nodes(store) if joined else ())
        namings = _namings(store, config.systems)
        config = extended(
            config, _or_kept(store, _additions_to(config, store, namings)), namings, _later_successors(store)
        )
        office.check_size(config)
    return with_counters(as_it_has_run(_with_kept_ranges(config, store), store), store)


def _or_kept(store: State, additions: list[Addition]) -> list[Addition]:
    kept = kept_additions(store)
    return [each for each in additions if each.system not in kept] + [each for some in kept.values() for each in some]


def _later_successors(store: State) -> set[str]:
    """Return those that this site has yet to take.  Their renames say nothing about the entities that it runs."""
    waiting = (each for each in own_notices(store) if each.additions is not None)
    pairs = ((notice, each) for notice in waiting for each in stored_additions(store, notice.source) or ())
    return {each.entity for notice, each in pairs if notice.entity in each.replaces}


def at_site(
    own: HubConfig, shared: SharedFile, namings: Sequence[Naming] = (), later: Collection[str] = ()
) -> HubConfig:
    """Return a site's file, with the additions that the office has taken.  Raises ConfigError."""
    if own.site not in shared.sites:  # it has been removed, or the office has not taken it yet
        return own
    return extended(branch.with_shared_part(own, shared), shared.additions, namings, later)


def _namings(store: State, systems: Iterable[str]) -> list[Naming]:
    return [each for system in systems for each in stored_namings(store, system)]


def followed_in(stores: Sequence[State], config: HubConfig) -> Followed:
    """`stores` are those of a hub and then its partitions."""
    namings = namings_in(stores, config)
    additions = _additions_to(config, stores[0], namings)
    endings = [each for each in additions if each.ending or each.replaces]
    return Followed(namings, endings, unprepared_entities(stores[0]))


def _additions_to(config: HubConfig, store: State, namings: Sequence[Naming]) -> list[Addition]:
    """Return the stored ones.  That of a table which is known by now makes no entity."""
    additions = []
    present = {(each.system, each.entity): each.resource for each in namings}
    for system in config.systems if config.written is not None else ():
        if stored := stored_additions(store, system):
            known = KnownTables(config, store, system)
            for each in stored:
                is_known = each.table in known or present.get((system, each.entity), each.table) in known
                is_known = known.lists_successor(each) if each.replaces else is_known
                additions.append(msgspec.structs.replace(each, is_entity=False) if is_known else each)
    return additions


def _with_kept_ranges(config: HubConfig, store: State) -> HubConfig:
    """The databases that have had ranges keep them, and so their equal ids, when an entity gets local ids."""
    stored, local = decisions.Stored(store), [name for name in config.entities if is_local(config, name)]
    had_ranges = {each.system for name in local for each in stored.of(name).holders.values() if each.had_ranges}
    kept = {
        name: msgspec.structs.replace(system, ids="ranges")
        for name, system in config.systems.items()
        if name in had_ranges and not system.ids and is_database(config, name) and counts_in_ranges(config, name)
    }
    if not kept:
        return config
    return dataclasses.replace(config, systems=config.systems | kept, original=config.without_additions)


def with_these(config: HubConfig, additions: Sequence[Addition]) -> HubConfig:
    """With these additions, beside those that it has for the entities that they do not name."""
    names = {each.entity for each in additions}
    return extended(
        config, [*(each for each in config.additions if each.entity not in names), *additions], config.namings
    )


def extended(
    config: HubConfig, additions: Sequence[Addition], namings: Sequence[Naming] = (), later: Collection[str] = ()
) -> HubConfig:
    """The file with these additions and names in place of those that it has.  Raises ConfigError."""
    file = config.without_additions
    additions = [_beside_the_file(file, each) for each in additions]
    if not additions:
        return with_namings(file, namings, later)
    for keys in (keys for each in additions for keys in allowed.forbidden_in(each)):
        raise branch.refusal(keys)
    try:
        return with_namings(read_again(file, additions), namings, later)
    except ConfigError as error:
        names = ", ".join(each.table for each in additions if each.is_entity and each.entity not in file.entities)
        hint = f"The hub has added entities for these tables: {names}. To leave one out, list it in `known_tables`."
        raise ConfigError(error.message, hint=hint if names else "", changed="") from None


def _beside_the_file(file: HubConfig, addition: Addition) -> Addition:
    """A table has one entity, and that of the file comes first."""
    if not addition.is_entity or addition.entity in file.entities:
        return addition
    flows = (flow for flow in file.flows_of(addition.system) if flow.entity not in addition.replaces)
    other = next((flow for flow in flows if flow.resource == addition.table), None)
    if other is None:
        return addition
    if addition.keys.get("ids") == "local":
        raise ConfigError(
            f"{file.where('entities', other.entity)}: The hub has followed the table {addition.table} as the entity "
            f"{addition.entity}, whose local ids another entity would double. Name it [entities.{addition.entity}].",
            changed="",
        )
    return msgspec.structs.replace(addition, is_entity=False)


def note_written_tables(config: HubConfig, store: State) -> None:
    """A table that has had an entity in the file stays out once that is removed.  Call it at every start.

    Without the file's text, a configuration cannot tell the file's entities from the added ones, so nothing is noted.
    """
    if config.written is None:
        return
    file = config.without_additions
    for system in file.systems:
        additions = stored_additions(store, system)  # those that follow go on without `new_tables`
        if additions is None and system not in file.followed:
            continue
        known = KnownTables(file, store, system)
        for flow in file.flows_of(system):
            known.add(flow.resource)
        for each in additions or ():
            if each.entity in file.entities and file.entities.keys().isdisjoint(each.replaces):
                known.add_table_of(each)
