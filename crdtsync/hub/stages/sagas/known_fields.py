"""Finds the names in a saga's `where`, `cancel_when` and `fields` that no record has had.

Such a name reads as null.  So a misspelt one would start no saga, or one for every record, or send a call without its
amount.  Only the records show which names exist, since an entity need not list its fields.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.sagas.storage import FIELDS
from crdtsync.hub.store.state import State


class KnownFields:
    def __init__(self, config: HubConfig, store: State, saga: str) -> None:
        self._rows, self._name, self._entity = store.rows, saga, config.sagas[saga].entity
        self._used = _used_names(config, saga)
        known, missing = store.rows.get(FIELDS + saga, ([], []))
        self._known, self._missing = self._used.intersection(known), self._used.intersection(missing)

    @property
    def problem(self) -> str:
        """The warning about unknown names, or "" if there are none."""
        if not self._missing:
            return ""
        names = listed([f"`{name}`" for name in sorted(self._missing)])
        return (
            f"[sagas.{self._name}] uses {names}, which no record of {self._entity} has had as a field. If that is a "
            "mistake, correct the name, and run `crdtsync hub reload`."
        )

    def note(self, records: Iterable[Merged]) -> None:
        if self._known != self._used and (existing := [record for record in records if record.exists]):
            self._save(self._known.union(*(self._used.intersection(record.values) for record in existing)))

    def accept_missing(self) -> None:
        """Count the missing names as known, since a person has started a run despite the warning."""
        if self._missing:
            self._save(self._known | self._missing)

    def _save(self, known: set[str]) -> None:
        if (known, self._used - known) != (self._known, self._missing):
            self._rows.put(FIELDS + self._name, (sorted(known), sorted(self._used - known)))
            self._known, self._missing = known, self._used - known


def _key_fields(config: HubConfig, entity: str) -> set[str]:
    """Return the sources' names for the parts of the key.  A record may or may not have them as fields."""
    paths = (path for flow in config.flows_about(entity) if flow.inbound for path in flow.key_paths)
    return {name for path in paths if path for name in expressions.roots(path)}


def _used_names(config: HubConfig, name: str) -> set[str]:
    """Return the names in the conditions and `fields` that the entity does not list.  `fields` may name the key."""
    saga = config.sagas[name]
    texts = [text for text in (saga.where, saga.cancel_when) if text and not expressions.FUNCTION.fullmatch(text)]
    in_conditions = {name for text in texts for name in expressions.roots(text)} - {"null"}
    in_fields = set(saga.fields) - _key_fields(config, saga.entity)
    return (in_conditions | in_fields) - config.entities[saga.entity].fields.keys()
