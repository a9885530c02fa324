"""Compares a flow that reads another table or key than before with the store, before it takes anything in.

With a wrong `resource` or `key`, other rows would replace the records, and then the rows of every other system.

With a right one that gives the rows other keys, the links no longer say what a two-way table has had.  A row that it
lacks may be deleted there, or new elsewhere.  So it has no trusted base, and its rows go by `recovery/rule.py`.

A one-way copy that has got the new key too cannot follow: it would keep the rows of the records that have lost their
keys.  So a person cannot accept that.  A renamed key column has the same values, and passes.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from contextlib import suppress

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector
from crdtsync.hub.kit.effects import Effect, change_example
from crdtsync.hub.kit.gate_policy import Harm, judge
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.comparison import Comparison, Mismatch
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.recovery.open_gaps import note_gap
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.gate import addresses
from crdtsync.hub.stages.gate.addresses import Address
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

ASKED = state.ROOT + "previews/"  # + flow: [its fingerprint, the conflict that asks about it]
NEW_KEY = "A table has another `key`, so the hub cannot tell which database has changed a row while it was not read."


def compare(
    store: State, route: Route, former: Address, connector: Connector, on_step: Callable[[bool], None]
) -> tuple[Harm, list[Effect]]:
    """What reading the flow would do to the records that were read at a former address.  It changes nothing."""
    flow = route.flow
    link = f"{flow.system}.{former.resource}" if former.resource else flow.system
    side = Side(dataclasses.replace(route, link_prefix=state.link_prefix(flow.entity, link)), None)
    comparison = Comparison(store, side, connector, on_step)
    replaced, lost, unknown = Effect(STORE, flow.entity, "change"), Effect(STORE, flow.entity, "delete"), 0
    for _, mismatches in comparison.listed():
        for each in mismatches:
            first = next((found for found in each.differences if found.expected is not None), None)
            if not each.link.exists:
                unknown += 1
            elif first is not None and first.kind == "differing":
                example = change_example(each.key, first.field, first.expected, first.found, is_personal=first.personal)
                replaced.add(example)
    has_other_keys = unknown > 0
    for mismatches in comparison.absent(with_former_keys=True):
        for each in mismatches:
            lost.add(each.key)
            has_other_keys = has_other_keys or _had_other_key(route, each)
    doubt = ""
    if former.key != flow.key_paths and (replaced.rows or (lost.rows and has_other_keys)):
        doubt = "Other rows have their keys now." if replaced.rows else "Their rows would become second records."
    harm = Harm("changed file", comparison.read - unknown + lost.rows, replaced.rows + lost.rows, doubt=doubt)
    return harm, [each for each in (replaced, lost) if each.rows]


def _had_other_key(route: Route, lost: Mismatch) -> bool:
    """Return whether a record's last values show that its row, which may be deleted by now, had another key."""
    try:
        return route.mapper.key(lost.merged.values) not in (None, lost.key)
    except Invalid:
        return False


class Preview:
    """Previews one flow for which `addresses.awaits_preview` is true."""

    def __init__(self, pipeline: Pipeline, route: Route, *, can_list: bool) -> None:
        self._store, self._lock = pipeline.state, pipeline.lock
        self._route, self._flow, self._can_list = route, route.flow, can_list
        self._present = [addresses.address_of(flow) for flow in pipeline.config.flows_of(route.flow.system)]
        config, store = pipeline.config, pipeline.state
        has_records = any(store.bucket.keys(state.entity_prefix(route.flow.entity)))
        flows = config.flows_about(route.flow.entity) if has_records else ()
        self._copies = [each.system for each in flows if addresses.is_rekeyed_with(config, store, each, route.flow)]
        self._fingerprint = " ".join([route.fingerprint, *self._copies])  # the copies decide what may be answered

    def passes(self, connector: Callable[[], Connector], on_step: Callable[[bool], None]) -> bool:
        """Whether the flow may be read now.  Raises Unavailable."""
        store, flow = self._store, self._flow
        fingerprint, conflict = store.rows.get(ASKED + flow.name, ("", ""))
        former = next((each for each in addresses.former_addresses(store, flow) if each not in self._present), None)
        if fingerprint == self._fingerprint:
            if store.rows.get(state.OPEN_CONFLICTS + conflict) is not None:
                return False
            if flow_conflicts.winner_of(store, conflict) == flow.system:
                if former is not None and self._loses_base(former):
                    with self._lock:
                        note_gap(store, flow.name, "lost", NEW_KEY, lacks_base=True)
                return True
        lapse(store, flow.name)
        if former is None or (conflict := self._question(former, connector, on_step)) is None:
            return True
        store.rows.put(ASKED + flow.name, [self._fingerprint, conflict])
        return False

    def _question(
        self, former: Address, connector: Callable[[], Connector], on_step: Callable[[bool], None]
    ) -> str | None:
        """Open a conflict and return its id, unless the flow may be read."""
        if self._can_list:
            with suppress(NotImplementedError):
                harm, effects = compare(self._store, self._route, former, connector(), on_step)
                if (verdict := judge(self._flow, harm)).action == "pass":
                    return None
                if self._copies and harm.doubt and any(each.action == "delete" for each in effects):
                    return self._refuse(former, effects, verdict.reason)
                return self._ask(former, effects, verdict.reason)
        return self._refuse(former, [], "The hub cannot list the rows to compare their keys.") if self._copies else None

    def _refuse(self, former: Address, effects: list[Effect], why: str) -> str:
        reason = (
            f"{self._change(former)} The one-way copy in {', '.join(self._copies)} cannot follow the records to other "
            "keys, so both wait. Put the former key back. To use the new one, wait until the databases are equal, and "
            "then give the entity a new name too."
        )
        keep = "Compare the rows again. The flow waits for as long as they do not fit the records."
        return flow_conflicts.open_conflict(
            self._store, self._flow, "changed", reason, keep=keep, why=why, effects=effects
        )

    def _change(self, former: Address) -> str:
        return f"The flow has read {_described(former)}, and now reads {_described(addresses.address_of(self._flow))}."

    def _loses_base(self, former: Address) -> bool:
        is_two_way_table = self._can_list and self._route.two_way and self._route.exact
        return is_two_way_table and former.key != addresses.address_of(self._flow).key

    def _ask(self, former: Address, effects: list[Effect], why: str) -> str:
        flow, rows = self._flow, {each.action: each.rows for each in effects}
        reason = (
            f"{self._change(former)} "
            f"Records that other rows would replace: {rows.get('change', 0):,}. Records that have no row there: "
            f"{rows.get('delete', 0):,}. The flow waits. If that is a mistake, correct the hub file and restart."
        )
        follow = "Read the flow as it is now. The records that have no row are not deleted without a further question."
        if len(former.key) < len(flow.key_paths):
            reason += " To use the new key, give the entity a new name too."
            follow = "Read the flow as it is now. The records under the old keys stay, beside the new ones."
        elif len(former.key) == len(flow.key_paths) and self._loses_base(former):
            follow = "Read the flow as it is now. The records under the new keys replace those under the old ones."
        if self._loses_base(former):
            follow += " Rows on which the two-way databases differ wait for a further question."
        return flow_conflicts.open_conflict(
            self._store, flow, "changed", reason, follow=follow, why=why, effects=effects
        )


def lapse(store: State, flow: str) -> None:
    """Forget the question about a flow's earlier address, if there was one."""
    if (asked := store.rows.get(ASKED + flow)) is not None:
        flow_conflicts.lapse(store, asked[1], "The flow was changed again.")
        store.rows.delete(ASKED + flow)


def _described(address: Address) -> str:
    return f"{address.resource or 'its records'} by {', '.join(address.key)}"
