"""Takes the foreign keys and unique keys that a model has given up out of its copy.

The hub stores which ones the model has had.  So a key that a person has added to the copy stays.  A foreign key that
has other actions now is dropped and added again, and so is one that returns.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.catalogue import Catalogue, SchemaRefused, TableDefinition
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness, foreign_keys_for
from crdtsync.hub.schema.tables.refusals import Refusals
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

DROPPED = ""  # in `Known.foreign_keys`, in place of what it does
AT_RISK = state.ROOT + "foreign-keys-at-risk/"  # + system: by flow, those that its table had before a type was changed
ADVICE = "Drop it yourself. Its rows wait until then."


def with_keys_of_model(known: Known, config: HubConfig, likeness: Likeness) -> Known:
    """For a table that has them, or is about to get them."""
    flow, names = likeness.flow, likeness.names()
    references: dict[str, str] = {}
    copied = (each for each in likeness.model.foreign_keys if known.is_exact or not each.obstacle)
    for key in (each for each in copied if set(each.columns) <= names.keys()):
        renamed = (each for each in config.namings if (each.system, each.resource) == (flow.table_like, key.table))
        parent = next((each.first_resource for each in renamed), key.table)
        effect = f"{parent}, {key.on_delete}, {key.on_update}, {key.deferrable}"
        references.setdefault(key_id(flow, [names[name] for name in key.columns]), effect)
    keys = (key for key in likeness.model.keys if set(key) <= names.keys())
    unique = [key_id(flow, [names[name] for name in key]) for key in keys]
    return replace(known, foreign_keys=references, unique_keys=sorted(unique))


def key_id(flow: Flow, columns: Sequence[str]) -> str:
    return json.dumps(sorted(map(flow.first_name, columns)))


def note_keys_at_risk(store: State, system: str, flows: Sequence[Flow], tables: Mapping[str, TableDefinition]) -> None:
    """MySQL widens a key only without its foreign keys.  If the hub ends before they are back, `Keys` adds them."""
    present = (flow for flow in flows if flow.resource in tables and tables[flow.resource].foreign_keys)
    row = {flow.name: [key_id(flow, key.columns) for key in tables[flow.resource].foreign_keys] for flow in present}
    if row:
        store.rows.put(AT_RISK + system, store.rows.get(AT_RISK + system, {}) | row)
        store.node.sync()


def note_all_dropped(store: State, flow: Flow) -> None:
    """The table is about to lose its foreign keys.  `Keys` adds those again that its model has."""
    known = Known.load(store, flow)
    replace(known, foreign_keys=dict.fromkeys(known.foreign_keys, DROPPED)).save(store, flow)


def _still_has_key(flow: Flow) -> str:
    place = f"{flow.resource} in {flow.system}"
    return f"The table {place} still has a key that {flow.table_like} has given up, and cannot lose it"


class Keys:
    """For one look at the tables of a system."""

    def __init__(self, config: HubConfig, store: State, catalogue: Catalogue) -> None:
        self._config, self._store, self._alterations = config, store, alterations_of(catalogue)
        self.changed: list[Flow] = []
        self.refusals = Refusals()  # after one, a copy still has a key that it should not have
        self.warnings: list[str] = []  # about the keys that cannot be added again

    def loosen(self, likenesses: Sequence[Likeness], tables: Mapping[str, TableDefinition]) -> None:
        """The foreign keys go first, since they need the unique keys of their parents."""
        self._note_lost([each.flow for each in likenesses], tables)
        known = {each.flow.name: Known.load(self._store, each.flow) for each in likenesses}
        ours = [each for each in likenesses if known[each.flow.name].is_ours]
        wanted = {each.flow.name: with_keys_of_model(known[each.flow.name], self._config, each) for each in ours}
        for flow in (each.flow for each in ours):
            with self.refusals.attempt(_still_has_key(flow), ADVICE):
                self._drop_foreign_keys(flow, tables[flow.resource], known[flow.name], wanted[flow.name])
        for flow in (each.flow for each in ours):
            with self.refusals.attempt(_still_has_key(flow), ADVICE):
                self._drop_unique_keys(flow, tables[flow.resource], wanted[flow.name])

    def _note_lost(self, flows: Sequence[Flow], tables: Mapping[str, TableDefinition]) -> None:
        """A foreign key that was at risk and is gone counts as one that the hub has dropped."""
        if not (flows and (row := self._store.rows.get(AT_RISK + flows[0].system))):
            return
        for flow in (each for each in flows if each.name in row):
            lost = set(row.pop(flow.name)) - {key_id(flow, key.columns) for key in tables[flow.resource].foreign_keys}
            known = Known.load(self._store, flow)
            keys = {id: DROPPED if id in lost else effect for id, effect in known.foreign_keys.items()}
            replace(known, foreign_keys=keys).save(self._store, flow)
        if row:
            self._store.rows.put(AT_RISK + flows[0].system, row)
        else:
            self._store.rows.delete(AT_RISK + flows[0].system)

    def _drop_foreign_keys(self, flow: Flow, table: TableDefinition, known: Known, wanted: Known) -> None:
        dropped = {id for id, effect in known.foreign_keys.items() if effect != wanted.foreign_keys.get(id)}
        for key in table.foreign_keys:
            if known.foreign_keys.get(id := key_id(flow, key.columns)) and id in dropped:
                self._alterations.drop_foreign_key(flow.resource, key)
                self._note(flow, f"the foreign key to {key.table}")
        replace(known, foreign_keys=wanted.foreign_keys | dict.fromkeys(dropped, DROPPED)).save(self._store, flow)

    def _drop_unique_keys(self, flow: Flow, table: TableDefinition, wanted: Known) -> None:
        known = Known.load(self._store, flow)
        for key in table.unique_keys:
            if (id := key_id(flow, key)) in known.unique_keys and id not in wanted.unique_keys:
                self._alterations.drop_unique_key(flow.resource, key)
                self._note(flow, f"the unique key on {', '.join(key)}")
        replace(known, unique_keys=wanted.unique_keys).save(self._store, flow)

    def restore(self, likeness: Likeness, parents: Sequence[Likeness], tables: Mapping[str, TableDefinition]) -> bool:
        """Add the dropped foreign keys to the `parents` that the model has again.  Return whether any is back."""
        flow, known = likeness.flow, Known.load(self._store, likeness.flow)
        if DROPPED not in known.foreign_keys.values():
            return False
        wanted = with_keys_of_model(known, self._config, likeness).foreign_keys
        present = {key_id(flow, key.columns) for key in tables[flow.resource].foreign_keys}
        for key in foreign_keys_for(likeness, parents, tables):
            if known.foreign_keys.get(id := key_id(flow, key.columns)) == DROPPED and id not in present:
                try:
                    self._alterations.add_foreign_key(flow.resource, key)
                    present.add(id)
                except SchemaRefused as error:
                    place = f"{flow.resource} in {flow.system}"
                    self.warnings.append(f"The table {place} cannot get its foreign key to {key.table} back: {error}.")
        back = {id: effect for id, effect in wanted.items() if id in present and known.foreign_keys.get(id) == DROPPED}
        replace(known, foreign_keys=known.foreign_keys | back).save(self._store, flow)
        return bool(back)

    def _note(self, flow: Flow, what: str) -> None:
        log.info("%s: dropped %s from %s, as %s has", flow.system, what, flow.resource, flow.table_like)
        self.changed += [flow] * (flow not in self.changed)
