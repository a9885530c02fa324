"""Decides how each entity's records are stored, which depends on this node's roles among the hubs of its cluster."""

from __future__ import annotations

from collections.abc import Mapping, Set

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.config.branches import branch_systems
from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.settled import BRANCHES_FORMAT, COUNTERS_FORMAT
from crdtsync.hub.records.work import Layout, merged_links
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.lock import FairLock
from crdtsync.hub.store import state
from crdtsync.hub.store.state import LinkInfo, State

HAD_BRANCHES = state.ROOT + "had-branches"  # so even a hub that is alone may find link rows beside a settled record


class Standing(Struct, frozen=True):
    """This node's place among the hubs of its cluster."""

    format: int  # of the state that it may write
    merging: bool = True  # it is the node that merges
    alone: bool = True  # no other node has, or is meant to have, a hub
    systems: frozenset[str] = frozenset()  # that it runs


class Layouts(dict[str, Layout]):
    """By entity.  They change only under the lock, except when the hub stops."""

    def __init__(
        self, store: State, config: HubConfig, routes: Mapping[str, list[Route]], expanded: Set[str], lock: FairLock
    ) -> None:
        """`routes` are by entity.  The records of the `expanded` entities are never settled."""
        self._config, self._routes, self._expanded, self._lock = config, routes, expanded, lock
        self.links = {entity: self._links_of(store, entity) for entity in config.entities}
        self.is_apart = False  # another hub may be running out of reach; see `runtime/concurrency.py`
        self.has_rivals = True  # another node may come to merge
        self._store, self._branches = store, branch_systems(config)
        self.standing = Standing(max(store.rows.get(state.FORMAT_KEY, 0), state.FORMAT))
        self._refresh()

    def take_standing(self, standing: Standing) -> None:
        """It waits for the lock only to change something, so that a long unit of work delays no heartbeat."""
        if standing != self.standing:
            with self._lock:
                self.standing = standing
                self._refresh()

    def note_apart(self, is_apart: bool, *, has_rivals: bool = True) -> None:
        if (is_apart, has_rivals) != (self.is_apart, self.has_rivals):
            with self._lock:
                self.is_apart, self.has_rivals = is_apart, has_rivals
                self._refresh()

    def stop_merging(self) -> None:
        """It takes no lock, since a thread that was abandoned may hold it."""
        ended = dict.fromkeys(("settles", "renames", "converts", "answers_requests"), False)
        self.update({entity: replace(each, **ended) for entity, each in self.items()})
        self.standing = replace(self.standing, merging=False)

    def runs(self, system: str) -> bool:
        return self.standing.alone or system in self.standing.systems

    @property
    def wanted_format(self) -> int:
        """The format of the state in which all records can be settled that fit that form."""
        if self._branches:
            return BRANCHES_FORMAT
        with_counters = ((entity, layout.links) for entity, layout in self.items() if layout.counters)
        return COUNTERS_FORMAT if any(self._fits_settled_form(*each) for each in with_counters) else state.FORMAT

    def _refresh(self) -> None:
        standing = self.standing
        # Other nodes read or write some of the systems, so that transactions have to stay whole between the nodes.
        self.is_spread = not (standing.alone or (standing.merging and standing.systems >= self._config.systems.keys()))
        self._had_branches = bool(self._branches or self._store.rows.get(HAD_BRANCHES))
        here = frozenset(system for system, node in self._branches.items() if node == self._store.writer)
        self.own_systems = here | standing.systems if self._had_branches else here
        self.update({entity: self._layout_of(entity) for entity in self._config.entities})
        self.has_copies = any(layout.copies for layout in self.values())

    def _links_of(self, store: State, entity: str) -> dict[str, LinkInfo]:
        """All that it has ever had, by the prefix of their rows."""
        links = store.links(entity)
        for route in self._routes[entity]:
            flow = route.flow
            if flow.inbound and not flow.movements:
                links[route.link_prefix] = LinkInfo(flow.system, flow.link, merged=not flow.dry_run)
        return links

    def _layout_of(self, entity: str) -> Layout:
        standing, links = self.standing, merged_links(self.links[entity])
        writers = [route.flow for route in self._routes[entity] if route.two_way and route.flow.outbound]
        merged = {link.name for link in links.values()}
        counters = frozenset(name for name, each in self._config.entities[entity].fields.items() if each.merge == "sum")
        has_format = not counters or standing.format >= COUNTERS_FORMAT
        fits = has_format and self._fits_settled_form(entity, links)
        nodes = self._branches if standing.format >= BRANCHES_FORMAT else {}
        branches = frozenset(prefix for prefix, link in links.items() if link.system in nodes)
        own = [prefix for prefix in branches if nodes[links[prefix].system] == self._store.writer]
        elsewhere = branches.difference(own)
        of_office = {prefix: link for prefix, link in links.items() if prefix not in branches}
        fields = self._config.entities[entity].fields
        runs_office = standing.merging and self._runs_all(entity, but=nodes.keys())
        renames = standing.merging and self._runs_all(entity)
        shares_renames = bool(branches) and self._can_share_renames(entity)
        return Layout(
            links,
            settles=fits and standing.merging and not own and self._writes_all(of_office),
            alone=standing.alone and not self._had_branches,
            writers=frozenset(flow.link for flow in writers),
            renames=renames,
            copies=standing.merging and bool(links) and self.has_rivals and not standing.alone,
            format=standing.format,
            links_ever=len(self.links[entity]),
            creators=frozenset(f.link for f in writers if f.creates and not (f.dry_run or f.has_subset)) & merged,
            counters=counters,
            converts=runs_office,
            special=frozenset(
                name
                for name, each in fields.items()
                if each.merge not in ("lww", "sum") or each.review_above is not None
            ),
            branches=branches,
            elsewhere=elsewhere,
            own_link=own[0] if fits and len(own) == 1 and not standing.merging else "",
            local_writers=frozenset(flow.link for flow in writers) - {links[prefix].name for prefix in elsewhere},
            shares_renames=shares_renames,
            postpones_renames=shares_renames or (renames and self._stay_together(entity)),
            answers_requests=runs_office and self._store.writer not in nodes.values(),
            own_systems=self.own_systems,
        )

    def _can_share_renames(self, entity: str) -> bool:
        """Return whether the branches can move their links, and all other systems run at the office.

        A branch that is only written has no link.  It gets a deletion and a creation, unless it is a mirror.
        """
        systems = self._config.systems
        office = next(iter(systems.values())).nodes
        return all(
            not (route.flow.inbound or route.two_way) or _can_move_link(route)
            if route.flow.system in self._branches
            else systems[route.flow.system].nodes == office
            for route in self._routes[entity]
            if (route.flow.inbound or route.moves_rows) and not route.flow.movements
        )

    def _stay_together(self, entity: str) -> bool:
        """Return whether one node runs all its systems also when no node is away."""
        return len({tuple(self._config.systems[route.flow.system].nodes) for route in self._routes[entity]}) == 1

    def _runs_all(self, entity: str, but: Set[str] = frozenset()) -> bool:
        """Whether this node runs all systems whose sync state a rename changes."""
        routes = [route for route in self._routes[entity] if not route.flow.movements]
        systems = {route.flow.system for route in routes if route.flow.inbound or route.moves_rows}
        return self.standing.alone or systems - but <= self.standing.systems

    def _writes_all(self, links: dict[str, LinkInfo]) -> bool:
        """A settled row holds all links.  The copies that make up for that are kept only for a short overlap."""
        if self.standing.alone:
            return True
        # The link of a system that was removed from the file has no writer.
        systems = {link.system for link in links.values()} & self._config.systems.keys()
        return systems <= self.standing.systems and not (self.is_apart and len(links) > 1)

    def _fits_settled_form(self, entity: str, links: dict[str, LinkInfo]) -> bool:
        """Whether all its systems have exact logs, and each of its values is a counter or that of one edit."""
        if entity in self._expanded or any(route.plain_rules for route in self._routes[entity]):
            return False
        if any(route.rules.history for route in self._routes[entity] if route.link_prefix in links):
            return False
        return all(field.merge not in ("ledger", "union") for field in self._config.entities[entity].fields.values())


def _can_move_link(route: Route) -> bool:
    return route.exact and not route.flow.is_keyless and (route.moves_rows or not route.two_way)
