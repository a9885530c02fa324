"""What a start would find and do about interleaved ids, for `hub plan` and `hub check`.  It changes nothing."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Literal, NamedTuple

from crdtsync.hub.config.ids import interleaved_systems, interleaves
from crdtsync.hub.config.reach import reaches
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors.sequences import Busy
from crdtsync.hub.connectors.series import Series
from crdtsync.hub.kit.hub_objects import SEQUENCE
from crdtsync.hub.kit.prospects import Change
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.rules.ids.interleaving import stepper, stored
from crdtsync.hub.rules.ids.interleaving.allotment import fits
from crdtsync.hub.rules.ids.interleaving.assessment import RECONNECT, assess
from crdtsync.hub.rules.ids.ranges.setter import Survey
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.state import State


class Remark(NamedTuple):
    system: str
    level: Literal["ok", "warning", "error"]
    text: str
    changes: tuple[Change, ...] = ()  # of the sequences that a start would put into the series


def remarks(config: HubConfig, store: State | None, connector_of: Callable[[str], Connector]) -> Iterator[Remark]:
    """They end at a system that cannot be read, since the caller reports it anyway."""
    with suppress(Unavailable, Busy):
        connectors = {name: connector_of(name) for name in interleaved_systems(config) if reaches(config, name, store)}
        found = assess(connectors.values())
        if found.obstacle:
            text = f'{found.obstacle} Give each database a server of its own, or use ids = "local".'
            yield Remark(list(connectors)[-1], "error", text)
        servers = [series for name, series in found.series.items() if not stepper.stepped_flows(config, name)]
        for name, series in found.series.items():
            if name in found.changes:
                text = f"Interleaved ids need the server of {name} to number new rows {series}."
                yield Remark(name, "error", f"{text} {found.changes[name]} {RECONNECT}")
            elif series in servers:
                yield Remark(name, "ok", f"The ids of new rows are {series}.")
            else:
                share = stored.load(store, name) if store else None
                own = share.series if share and fits(share.series, servers) else series
                yield from _about_sequences(config, store, connectors[name], own)


def _about_sequences(config: HubConfig, store: State | None, connector: Connector, series: Series) -> Iterator[Remark]:
    system = connector.system.name
    flows = [flow for flow in config.flows_of(system) if interleaves(config, flow)]
    recorded, altered = stepper.recorded_names(store, system) if store else set(), []
    changes = []
    for counter, position in Survey(config, flows, connector.catalogue(), of_interleaved=True).look(is_thorough=True):
        sequence = counter.sequence
        if stepper.is_in_series(sequence, position, series):
            continue
        if text := stepper.obstacle(system, counter, position, series, is_recorded=sequence.name in recorded):
            yield Remark(system, "warning", text)
            continue
        altered += [sequence.name] if sequence.step != series.step else []
        changes.append(Change("alter", SEQUENCE, sequence.name, f"counts {series}"))
    change = f" The hub sets the increment of these sequences to {series.step}: {listed(altered)}." if altered else ""
    yield Remark(system, "ok", f"The ids of new rows are {series}.{change}", tuple(changes))
