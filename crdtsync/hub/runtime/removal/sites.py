"""Takes a site out of the hub and of the cluster.  It needs neither the site, nor its database, nor a majority.

Each step can be repeated:

1. A site that is running exchanges what is pending.
2. The state says that the site is removed, on which its hub stops.
3. Its certificates are revoked and its node is evicted, so that nothing more arrives from it.
4. This node's systems get its last changes, which shows that those have been merged.
5. Its systems leave the registry or the file.  Their links stay, and with them their share of each counter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from crdtsync.hub.connectors.numbering import pair_table_name
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.operations.description import describe
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.reading import Row, wait_until
from crdtsync.hub.operations.reload import reload
from crdtsync.hub.operations.sites import AWAY, absence, systems_by_site
from crdtsync.hub.operations.status import differing_files, heartbeats, runner_of, status
from crdtsync.hub.rules.identity import former_sites
from crdtsync.hub.rules.identity.former_sites import FormerSite
from crdtsync.hub.runtime.removal.clean_up import LOSS_OF_PAIRS
from crdtsync.hub.runtime.removal.hubs import AGAIN, HALT_SECONDS, Hubs
from crdtsync.hub.runtime.removal.scope import Request, Scope
from crdtsync.hub.runtime.removal.steps import PATIENCE_SECONDS, undeliverable
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import sites as registry
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import removed_sites, retained
from crdtsync.hub.store.inventory import usage as usages
from crdtsync.hub.store.inventory.objects import StoredInventory
from crdtsync.hub.store.inventory.removed_sites import RemovedSite
from crdtsync.hub.store.state import State

Revoke = Callable[[str], object]  # evicts a node, and returns whether its certificates have been revoked


class SiteRemoval:
    """Raises NotFound and Rejected for a site that cannot be removed, and ConfigError for the file."""

    def __init__(self, file: HubConfig, store: State, name: str, *, force: bool = False) -> None:
        """`force` gives up what cannot be exchanged with the site."""
        self._store, self._name, self._force = store, name, force
        self._hubs, hub = Hubs(store, None), describe(store)
        sites, earlier = systems_by_site(hub), removed_sites.load(store, name)
        written = removed_sites.systems_of(file, name)
        self._earlier = earlier or RemovedSite([])
        self._systems = list(dict.fromkeys([*self._earlier.systems, *sites.get(name, ()), *written]))
        if not (self._systems or registry.load(store, name)):
            raise NotFound(f"The hub has no site {name!r}.", hint=f"It has: {listed(list(sites)) or 'none'}.")
        if name == store.writer:
            raise Rejected(f"A site cannot remove itself, and this is {name}.", hint="Run this at a site that stays.")
        for system in (each for each in file.systems.values() if name in each.nodes and each.name not in written):
            raise Rejected(
                f"{name} is also one of the `nodes` of {system.name}, which would go on counting it.",
                hint=f"Take it out of that list, and run `crdtsync hub reload`. {AGAIN}",
            )
        if not self._hubs.are_running():
            raise Rejected("No hub is running.", hint=f"Start this node with --hub. {AGAIN}")
        self._terms = self._terms_of_systems(file, written)
        self._scope = Scope(file, store, Request(systems=written)) if written else None

    def _terms_of_systems(self, file: HubConfig, written: list[str]) -> dict[str, FormerSite]:
        terms = {system: FormerSite(self._name, file.systems[system].subset, "") for system in written}
        if (entry := registry.load(self._store, self._name)) is not None and entry.system in self._systems:
            terms[entry.system] = FormerSite(entry.name, entry.where, entry.source)
        return terms

    def _site_in(self, found: Row) -> Row | None:
        """Return the site's row of a status, unless it has never run or an earlier attempt has stopped it."""
        rows = (row for row in found["sites"] if row["name"] == self._name and row["last_contact"])
        return next(rows, None) if self._systems != self._earlier.systems else None

    def plan(self) -> Iterator[str]:
        """Yield sentences that say what happens, and what may be lost.  It changes nothing."""
        name, found = self._name, status(self._store)
        yield f"This removes the site {name} from the hub and the cluster, and revokes its certificates."
        yield "All rows stay, there and elsewhere. Counters keep the changes that have arrived from it."
        if (site := self._site_in(found)) is not None and site["state"] in AWAY:
            yield absence(site)
            yield "It gets no more changes. Whatever it has not sent by then stays in its database alone."
            if self._scope is None:
                yield f"If it has only lost its directory, it need not be removed. Run: crdtsync hub invite {name}"
        elif site is not None:
            yield "Pending changes are exchanged first. Later ones stay where they are made."
        if letters := sum(row["dead_letters"] for row in found["systems"] if row["name"] in self._systems):
            yield f"Its dead letters are not delivered, and there are {letters:,}. See: crdtsync hub dlq list"
        if self._scope is not None:
            yield f"{self._scope.config.path} loses {listed(self._systems)}."
            if followers := self._scope.losing_their_model():
                yield f"Migrations no longer reach {listed(followers)}. To follow another system, set `table_like`."

    def carry_out(self, revoke: Revoke, *, patience: float = PATIENCE_SECONDS) -> list[str]:
        """Return sentences about what has been given up, and what is left to do."""
        name, undelivered = self._name, self._exchange(patience)
        self._halt(patience)
        is_revoked = revoke(name)
        self._store.rows.delete(state.HEARTBEATS + name)
        if self._systems and (own := self._own_systems()):
            self._hubs.deliver_between(own, patience)  # what is stuck there stays in the hub, and is not given up
        self._drop_systems()
        self._forget_systems()
        remarks = [f"Not delivered: {text}" for text in undelivered]
        if not is_revoked:
            remarks.append(
                f"The cluster has no certificate to refuse, so the node {name} joins again while it runs. If it is "
                "running, stop it and run this command again."
            )
        if self._scope is not None:
            remarks += differing_files(heartbeats(self._store))
            remarks += [f"The node {node} is away. Give it the changed file." for node in self._hubs.absent_nodes()]
        for terms in self._terms.values() if self._scope is None else ():
            remarks.append(
                f"To bring it back with all that it has not sent, do not clean up, and invite it again: {terms.command}"
            )
        if self._systems:
            remarks.append(f"If it leaves for good, the rest is done at {name}. {removed_sites.CLEAN_UP}")
            remarks += [removed_sites.CLEAN_UP_IF_LOST, LOSS_OF_PAIRS]
        return [f"The site {name} is removed.", *remarks]

    def _own_systems(self) -> list[str]:
        beats = heartbeats(self._store)
        return [name for name in describe(self._store).systems if runner_of(beats, name) == self._store.writer]

    def _exchange(self, patience: float) -> list[str]:
        """Return what is given up."""
        if (site := self._site_in(status(self._store))) is None:
            return []
        if site["state"] in AWAY:
            stuck = [absence(site)]
        else:
            stuck = [each.text for each in self._hubs.deliver_between([*self._systems, *self._own_systems()], patience)]
        if stuck and not self._force:
            raise undeliverable(stuck)
        return stuck

    def _halt(self, patience: float) -> None:
        store = self._store
        if (entry := registry.load(store, self._name)) is not None:  # or its token could fetch a later certificate
            registry.save(store, replace(entry, invitation="", expires=0))
        for system, terms in self._terms.items():
            former_sites.save(store, system, terms)
        if self._systems:
            known = {name: row for name in self._systems if (row := store.rows.get(state.IDENTITIES + name))}
            removed_sites.save(store, self._name, RemovedSite(self._systems, self._earlier.identities | known))

        def has_stopped() -> bool:
            beat = heartbeats(store).get(self._name)
            return beat is None or beat["state"] != "running" or bool(beat.get("retired") and not beat["roles"])

        wait_until(store.clock, has_stopped, store.clock.monotonic() + patience)

    def _drop_systems(self) -> None:
        store = self._store
        if (entry := registry.load(store, self._name)) is not None:
            registry.save(store, replace(entry, state="removed"))
        if self._scope is not None:
            self._scope.edit_flows()
            self._scope.edit_systems()
        if entry is None:
            reload(store)

        def remaining() -> list[str]:
            own = heartbeats(store).get(store.writer) or {"systems": describe(store).systems}
            return [name for name in self._systems if name in own["systems"]]

        wait_until(store.clock, lambda: not remaining(), store.clock.monotonic() + HALT_SECONDS)
        if systems := remaining():
            text = f"{self._name} has left the cluster, but the hub still has {listed(systems)}."
            raise Rejected(text, hint=f"`crdtsync hub status` says whether it has refused its file. {AGAIN}")

    def _forget_systems(self) -> None:
        """Their databases may come back under other names."""
        store = self._store
        for name in self._systems:
            if (usage := usages.load(store, name)) is not None:
                had_ids = any(each.name == pair_table_name(name) for each in StoredInventory(store, name).objects())
                usages.save(store, name, replace(usage, is_removed=True, has_lost_ids=had_ids))
            store.rows.delete(state.IDENTITIES + name)
            retained.save(store, name, [])
        store.node.sync()
