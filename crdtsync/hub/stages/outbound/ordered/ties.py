"""Says which changes depend on each other, by *ties*: values that one change *offers* and another *needs*.

A change has to wait if it needs a tie that a waiting one offers.

| tie           | offered by                                | needed by                                   |
|---------------|-------------------------------------------|---------------------------------------------|
| `record`      | each change of the record                 | the same, since a row is written as it is   |
| `transaction` | each change of the source's transaction   | the same                                    |
| `parent`      | a row that gets the referenced values     | a row that begins to refer to them          |
| `unique`      | a row that gives up unique values         | a row that takes them                       |
| `children`    | a row that stops referring to its parent  | each deletion in the tables above it        |
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from crdtsync.hub.connector import Write
from crdtsync.hub.kit.row_locks import RowLocks, RowName
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.ordered.tables import Tables, texts_of
from crdtsync.hub.store.logs.change_log import Change, LogPage
from crdtsync.hub.store.state import State

Tie = tuple[object, ...]


class TiedChange(NamedTuple):
    record: RowName
    offers: list[Tie]
    needs: list[Tie]


def record_tie(record: RowName) -> Tie:
    return "record", *record


def transaction_ties(page: LogPage, change: Change, target: str) -> list[Tie]:
    """A change that names no transaction stays with the others of its span.  The target has its own already."""
    sources = [(change.system, change.transaction), *change.other_transactions]
    return [("transaction", system, name or page.stamp.began) for system, name in sources if system != target]


def ties_of_lock(tables: Tables, lock: RowLocks) -> list[Tie]:
    """Return what the changes need that cannot be written without this lock."""
    ties, flow = list(map(record_tie, lock.names)), lock.flow.name
    for write in lock.writes if lock.purpose == "refer" else ():
        ties += _by_values("parent", flow, tables[flow].key, write)
    return ties


class FlowTies:
    """Finds the ties of the changes that one flow delivers."""

    def __init__(self, store: State, tables: Tables, delivery: Delivery) -> None:
        self._store, self._flow, self._mapper = store, delivery.flow, delivery.route.mapper
        self._table = tables[delivery.flow.name]

    def of_page(self, page: LogPage) -> Iterator[TiedChange]:
        """The target's own changes are left out."""
        changes = page.changes()
        records = load_published(self._store, self._flow.entity, [change.key for change in changes])
        for change, record in zip(changes, records, strict=True):
            if ties := transaction_ties(page, change, self._flow.system):
                ties.append(record_tie(name := (self._flow.name, change.key)))
                tied = TiedChange(name, ties, list(ties))
                with suppress(Invalid):  # its write becomes a dead letter
                    self._add_constraints(tied, change, record.values)
                yield tied

    def _add_constraints(self, tied: TiedChange, change: Change, present: Mapping[str, Any]) -> None:
        flow, table = self._flow.name, self._table
        old, new = (self._row(change.key, {**present, **(values or {})}) for values in (change.old, change.new))
        existed, exists = change.kind != "create", change.kind not in ("delete", "erase", "withdraw")

        def has_changed(columns: Sequence[str]) -> bool:
            return change.kind != "update" or change.old is None or texts_of(old, columns) != texts_of(new, columns)

        for reference in (each for each in table.references if has_changed(each.columns)):
            if existed:
                tied.offers.extend(("children", ancestor) for ancestor in table.ancestors)
            if exists and (target := reference.target(new)):
                tied.needs.extend(_by_values("parent", reference.parent, list(target), Write("", target, {}, {})))
        for columns in filter(has_changed, table.unique_keys):
            tied.offers.extend(_by_values("unique", flow, columns, old) if existed else ())
            tied.needs.extend(_by_values("unique", flow, columns, new) if exists else ())
        for columns in filter(has_changed, filter(table.referenced.issuperset, [table.key, *table.unique_keys])):
            tied.offers.extend(_by_values("parent", flow, columns, new) if exists else ())
        if existed and has_changed(sorted(table.referenced)):
            tied.needs.append(("children", flow))

    def _row(self, key: str, values: Mapping[str, Any]) -> Write:
        return Write(key, self._mapper.key_data(key), self._mapper.shape(self._mapper.select(values)), {})


def _by_values(kind: str, flow: str, columns: Sequence[str], row: Write) -> list[Tie]:
    """Return no tie if a value is NULL.  Case is ignored, as a table may do."""
    texts = texts_of(row, names := sorted(columns))
    return [] if texts is None else [(kind, flow, *names, *(text.casefold() for text in texts))]
