"""Compares who answers at a system's address with whom the hub knows there.  Nothing is changed."""

from __future__ import annotations

import msgspec

from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.config.ids import id_columns
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.rules.identity import judgement, known
from crdtsync.hub.rules.identity.judgement import Use, Verdict
from crdtsync.hub.rules.identity.known import Known
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.state import State


def identify(connector: Connector) -> Identity | None:
    """None if the connector cannot tell.  May raise Unavailable."""
    try:
        return connector.identity() if connector.can("identity") else None
    except NotImplementedError:
        return None
    except msgspec.ValidationError:  # the stored position is from a system of another type, and says nothing
        position, connector.stream_position = connector.stream_position, lambda: None
        try:
            return connector.identity()
        finally:
            connector.stream_position = position


def verdict_on(store: State, connector: Connector, before: Known | None, found: Identity) -> Verdict:
    """Load `before` before `found` is read, or a mark that is left meanwhile would seem to be missing."""
    if before is None:
        return judgement.judge_by_position(found)
    use = Use(any(flow.inbound for flow in connector.flows), connector.keeps_only_copies)
    return judgement.judge(before, found, use, known.load_others(store, connector.system.name))


def judge_by_former_names(config: HubConfig, store: State, system: str, found: Identity) -> Verdict | None:
    """For a system that the hub does not know.  With local ids, the keys of a database's rows depend on its name."""
    others = known.load_others(store, system) if id_columns(config, system) else {}
    for name, other in others.items():
        if name not in config.systems and (other.counter_in(found) or (found.ids and other.ids == found.ids)):
            reason = f"It is the database that had the name {name}, and its local ids belong to that name."
            return Verdict("doubt", reason, is_renamed=True)
    return None


def doubt_about_name(config: HubConfig, store: State, connector: Connector) -> str:
    """Why a system that is new in the file cannot have its name, or "".  May raise Unavailable."""
    name = connector.system.name
    found = None if known.load(store, name) else identify(connector)
    verdict = found and judge_by_former_names(config, store, name, found)
    return explain(name, verdict.reason) if verdict else ""


def doubt(store: State, connector: Connector) -> str:
    """Why a connector's system is not the known one, or "".  May raise Unavailable."""
    name = connector.system.name
    before = known.load(store, name)
    if (found := identify(connector)) is None:
        return ""
    verdict = verdict_on(store, connector, before, found)
    return explain(name, verdict.reason) if verdict.kind == "doubt" else ""


def require_known(store: State, connector: Connector) -> None:
    """For a task that reads another system than its own.  Raises Unavailable on a doubt."""
    if reason := doubt(store, connector):
        raise Unavailable(reason)


def known_connector(config: HubConfig, system: str, store: State | None) -> Connector:
    """A new connector that has passed `require_known`.  The caller closes it."""
    connector = connector_with_state(config, system, store)
    try:
        if store is not None:
            require_known(store, connector)
    except BaseException:
        connector.close()
        raise
    return connector


def explain(system: str, reason: str) -> str:
    return f"{system} is not the system that the hub knows. {reason}"
