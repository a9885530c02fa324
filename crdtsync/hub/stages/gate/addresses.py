"""Notices that a flow has another table, key or direction than at the last start.

A target with a new address is surveyed, and its rows are then not overwritten unasked.  A source with a new address is
not read until `preview` has compared it with the store.  If a one-way copy has a new key too, it is not written until
then.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from crdtsync.hub.config.ids import holds_rows
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.records.claims import Claims, Survey
from crdtsync.hub.recovery.open_gaps import copy_gap
from crdtsync.hub.spec import ROW, Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle.conditions import PREVIEW, Reason

FORMER = state.ROOT + "former/"  # + digest of entity and system: the addresses that were read, while a new one waits


class Address(NamedTuple):
    resource: str
    key: list[str]


class _Published(Flow, forbid_unknown_fields=False):
    fingerprint: str = ""
    is_from_release: bool = False  # a hub without a gate has published it


def address_of(flow: Flow) -> Address:
    return Address(flow.first_resource, flow.as_first_named().key_paths)


def holds_records(flow: Flow) -> bool:
    return flow.deliver == "state" and not (flow.dry_run or flow.movements or flow.is_saga)


def _entity_and_system(flow: Flow) -> str:
    return f"{flow.entity}/{flow.system}"


def note_addresses(store: State, routes: Mapping[str, Route]) -> None:
    """Call it at the start, while the store still has the description of the last one."""
    flows = [route.flow for route in routes.values() if holds_records(route.flow)]
    earlier = list(filter(holds_records, map(_published, store.rows.get(state.CONFIG, {}).get("flows", ()))))
    for old in earlier:
        if old.is_from_release and old.outbound and (claims := Claims(store, old)).survey() is None:
            claims.store_survey(Survey(is_done=True, fingerprint=old.fingerprint))
    earlier_by_place, by_place = grouped(earlier, _entity_and_system), grouped(flows, _entity_and_system)
    for place in {**earlier_by_place, **by_place}:
        now, before = by_place.get(place, []), list[Flow](earlier_by_place.get(place, ()))
        _note_readers(store, [flow for flow in now if flow.inbound], [flow for flow in before if flow.inbound])
        for flow in now:
            if flow.outbound:
                _note_writer(store, routes[flow.name], now, before)
            if flow.inbound:
                _follow_renaming(store, flow, [each for each in before if each.inbound])


def _published(row: dict[str, Any]) -> _Published:
    row = row | {"is_from_release": "existing" not in row}
    return msgspec.convert(row, _Published, dec_hook=lambda kind, value: kind(value))


def _note_writer(store: State, route: Route, now: list[Flow], before: list[Flow]) -> None:
    flow = route.flow
    claims, same = Claims(store, flow), [each for each in before if address_of(each) == address_of(flow)]
    survey = claims.survey()
    if route.two_way:  # the hub adopts the rows that it reads
        if survey is None or not survey.is_done:
            claims.store_survey(Survey(is_done=True, fingerprint=route.fingerprint))
        claims.drop([key for key, claim in claims.items() if claim.cause != "undo"] if claims.any else ())
        return
    was_only_read = bool(same) and not any(each.outbound for each in same)
    replaces_another = any(address_of(each) not in map(address_of, now) for each in before)
    if was_only_read or (survey is None and replaces_another and not same):
        claims.store_survey(Survey(cause="changed file"))


def _follow_renaming(store: State, flow: Flow, before: list[Flow]) -> None:
    """Under a new name, a flow keeps its gap, and its report, which shows whether it has changed in other ways."""
    former = next((each.name for each in before if each.link == flow.link and each.name != flow.name), None)
    if former is not None and store.logs.get(state.VERIFIED + flow.name) is None:
        copy_gap(store, former, flow.name)
        if (report := store.logs.get(state.VERIFIED + former)) is not None:
            store.logs.put(state.VERIFIED + flow.name, report)


def _note_readers(store: State, now: list[Flow], before: list[Flow]) -> None:
    """The addresses are also kept while nothing is read, since the records stay and a flow may return with another."""
    if (flow := next(iter(now or before), None)) is None:
        return
    present = list(map(address_of, now))
    former = former_addresses(store, flow) or list(map(address_of, before))
    is_replaced = any(each not in present for each in former) and any(each not in former for each in present)
    if is_replaced or not now:
        store.rows.put(_former_key(flow), [list(each) for each in former])
    elif former_addresses(store, flow):
        store.rows.delete(_former_key(flow))


def _former_key(flow: Flow) -> str:
    return FORMER + state.digest(flow.entity, flow.system)


def former_addresses(store: State, flow: Flow) -> list[Address]:
    """Those at which the flow's system was read for its entity, if one has been replaced and that is not accepted."""
    return [Address(*each) for each in store.rows.get(_former_key(flow), ())]


def awaits_preview(store: State, flow: Flow) -> bool:
    former = former_addresses(store, flow) if flow.inbound and holds_records(flow) else []
    return bool(former) and address_of(flow) not in former


def is_rekeyed_with(config: HubConfig, store: State, copy: Flow, reader: Flow) -> bool:
    """Return whether a one-way copy and a reader that awaits its preview both lack the key that the records have.

    Such a copy looks for the records' keys in other columns, which is right only if those have the same values.
    """
    is_copy = copy.outbound and not config.two_way(copy) and holds_records(copy) and holds_rows(config, copy)
    if not (is_copy and awaits_preview(store, reader)):
        return False
    return not any(_has_key(flow, former.key) for former in former_addresses(store, reader) for flow in (copy, reader))


def _has_key(flow: Flow, key: list[str]) -> bool:
    """Return whether it has this key.  If only a keyless table's references differ, `keyless` renames the records."""
    return address_of(flow).key == key or (flow.is_keyless and key[-1] == ROW)


def why_copy_waits(store: State, reader: Flow) -> Reason | None:
    """The check of a copy for which `is_rekeyed_with` was true at the start."""
    return PREVIEW.about(reader.name) if awaits_preview(store, reader) else None


def accept(store: State, flow: Flow) -> None:
    """The flow is read at its new address from now on."""
    store.rows.put(_former_key(flow), [*map(list, former_addresses(store, flow)), list(address_of(flow))])


def rekey_former(store: State, system: str, flow: Flow) -> None:
    """The records that were read in a system from tables without a key have been renamed to fit the flow's key."""
    key = _former_key(replace(flow, system=system))
    if former := store.rows.get(key):
        store.rows.put(key, [[table, address_of(flow).key if old[-1] == ROW else old] for table, old in former])


def forget_former(store: State, flow: Flow) -> None:
    """Call it once all flows of the entity and the system are accepted."""
    store.rows.delete(_former_key(flow))


def bare_name(table: str) -> str:
    return table.rpartition(".")[2].strip('"`').casefold()
