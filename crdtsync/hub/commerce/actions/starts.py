"""When each flow of actions began.  What its sources had by then is not sent."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.commerce.shops import is_action, is_shop, sources_of
from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.routes import Route
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State


class Start(Struct, array_like=True):
    time: float
    dry_run: bool
    last_run: float  # when a hub last ran without the flow.  Nobody may have dealt with what was entered since
    prepared: str = ""  # the fingerprint with which the flow has set its old records aside; see `renamed`

    def renamed(self, former: str) -> Start:
        """Until it is prepared again, it names the flow whose marks of what was sent are to be taken over."""
        return replace(self, prepared=self.prepared if self.former_name else f"{self.prepared}/{former}")

    @property
    def former_name(self) -> str:
        return self.prepared.partition("/")[2]

    def is_after(self, edited: float) -> bool:
        return _is_before(edited, self.time)

    def is_surely_old(self, edited: float) -> bool:
        return _is_before(edited, self.last_run)


def _is_before(edited: float, moment: float) -> bool:
    """Some databases date their changes in whole seconds."""
    return edited < (moment // 1 if edited % 1 == 0 else moment)


def note_starts(config: HubConfig, store: State, routes: Mapping[str, Route]) -> None:
    """Call it before any system is read.  A flow starts again after its removal, and when it ends a dry run.

    One that has only got another name goes on, or its backlog would pass for old.
    """
    flows = {flow.name: flow for flow in config.flows if is_action(config, flow)}
    stored = {name: Start(*row) for name, row in store.rows.items(state.ACTIONS)}
    removed = {
        each.prepared.partition("/")[0]: each.renamed(name) for name, each in stored.items() if name not in flows
    }
    now = store.clock.time()
    last_run = max((min(beat["time"], now) for _, beat in store.rows.items(state.HEARTBEATS)), default=now)
    for name, flow in flows.items():
        if name not in stored or stored[name].dry_run != flow.dry_run:
            former = removed.pop(routes[name].fingerprint, None)
            store.rows.put(state.ACTIONS + name, former or Start(now, flow.dry_run, last_run))
    store.rows.delete_all([state.ACTIONS + name for name in stored if name not in flows])


def start_of(store: State, flow: Flow) -> Start:
    row = store.rows.get(state.ACTIONS + flow.name)
    return Start(store.clock.time(), flow.dry_run, store.clock.time()) if row is None else Start(*row)


def scanned_sources(config: HubConfig, routes: Mapping[str, Route], flow: Flow) -> list[Route]:
    """The flows whose backfills find the old records of a flow of actions."""
    sources = (source for source in sources_of(config, flow) if source.backfill)
    return [routes[source.name] for source in sources if connector_can(config, source.system, "scan")]


def sources_about(config: HubConfig, routes: Mapping[str, Route], flow: Flow) -> list[Route]:
    """The `scanned_sources` in a flow's own system, of the actions that refer to its records."""
    of_shops = (each for system in config.systems if is_shop(config, system) for each in config.flows_of(system))
    actions = [each for each in of_shops if is_action(config, each) and flow.entity in each.foreign_keys.values()]
    sources = (source for action in actions for source in scanned_sources(config, routes, action))
    return [source for source in sources if source.flow.system == flow.system]
