"""Computes a derived entity from scratch in the caller's process, and compares the stored records with that."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.errors import QueryError
from crdtsync.hub.config.derived import definition_of
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.description import describe
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.partitions import partition_state
from crdtsync.hub.operations.sides import Difference
from crdtsync.hub.records.merged import Published
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.derived.records import KEY_RULE, Values, is_valid_key
from crdtsync.hub.stages.derived.sources import LogLost, Source, stored_keys
from crdtsync.hub.stages.merge.write_checks import comparable
from crdtsync.hub.store.state import State
from crdtsync.query.views.computation import Step
from crdtsync.query.views.view import View

Differences = dict[str, list[Difference]]  # by key


class Recomputation:
    """It leaves out the records that the hub writes meanwhile.  `read` counts the result's rows so far."""

    def __init__(self, store: State, config: HubConfig, name: str) -> None:
        entity = config.entities[name]
        self._store, self._entity, self._fields = store, entity.name, Fields(entity, None, store)
        self._own = Source(store, entity.name)
        self._rewritten: set[str] = set()
        self._view = View(definition_of(config, name))
        self.read = 0

    def close(self) -> None:
        self._view.close()

    def differences(self) -> Iterator[Differences]:
        """Those of each step.  Raises Rejected."""
        view = self._view
        try:
            for table, columns in view.definition.columns.items():
                for store in self._stores_of(table):
                    for page in Source(store, table, columns).listing():
                        view.apply(table, page)
            for keys in stored_keys(self._store, self._entity):
                view.adopt(keys)
            while (step := view.step()) is not None:
                self.read += sum(row is not None for row in step.rows.values())
                yield self._compare(step)
        except QueryError as error:
            raise Rejected(f"The query of {self._entity} fails. {error.message}", hint=error.hint) from None
        except LogLost:
            raise Rejected(f"The change log of {self._entity} was shortened meanwhile.", hint="Try again.") from None

    def _stores_of(self, table: str) -> list[State]:
        partitions = range(describe(self._store).partitions.get(table, 0))
        return [partition_state(self._store, number) for number in partitions] or [self._store]

    def _compare(self, step: Step) -> Differences:
        found = {partition: [Difference("invalid", found=problem)] for partition, problem in step.problems.items()}
        keys = list(filter(is_valid_key, step.rows))
        found |= {key: [Difference("invalid", found=KEY_RULE)] for key in step.rows.keys() - keys if step.rows[key]}
        records = load_published(self._store, self._entity, keys)
        maps = self._store.maps([f"{self._entity}:{key}" for key in keys])
        self._rewritten.update(self._own.changed_keys())
        for key, record, stored in zip(keys, records, maps, strict=True):
            differences = self._differences(key, step.rows[key], record, stored)
            if differences and key not in self._rewritten:
                found[key] = differences
        return found

    def _differences(self, key: str, row: Values | None, record: Published, stored: Values) -> list[Difference]:
        """Return the differences in the record that flows deliver, or else those in the map that services see."""
        expected: Values = {}
        if row is not None and not record.erased:
            try:
                expected = self._fields.comparable(key, self._fields.convert(row), record.values)
            except Invalid as error:
                return [Difference("invalid", found=str(error))]
        return _between(record.values, expected) or _between(comparable(stored, expected), expected)


def _between(found: Values, expected: Values) -> list[Difference]:
    if bool(found) != bool(expected):
        return [Difference("extra" if found else "missing")]
    names = [name for name in expected | found if found.get(name) != expected.get(name)]
    return [Difference("differing", name, found.get(name), expected.get(name)) for name in names]
