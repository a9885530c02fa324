"""Reads the elements of a list in a document as records of their own."""

from __future__ import annotations

from typing import Any, NamedTuple

from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.expressions import MISSING
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.mapper import Columns, Mapper
from crdtsync.hub.spec import Flow

PARENT = "parent"  # under this name an element sees its document, or the element whose list it is in
VALUE = "value"  # and under this one itself, if it is no object


class Elements(NamedTuple):
    found: list[dict[str, Any]]
    is_complete: bool  # the document has no others.  A list that is absent was not sent, and one that is null is empty


class ElementMapper(Mapper):
    """Its methods take an element in place of an event's data.  Without `each`, that is the document."""

    def __init__(self, flow: Flow, fields: Fields) -> None:
        super().__init__(flow, fields)
        paths = [flow.each] if isinstance(flow.each, str) else flow.each
        self._lists = [expressions.getter(path) for path in paths if path]

    def reading_columns(self) -> Columns | None:
        return None

    def elements(self, document: dict[str, Any]) -> Elements:
        """Raises Invalid."""
        parents, is_complete = [document], True
        for getter in self._lists:
            found = []
            for parent in parents:
                items = self._call("each", getter, parent)
                if items is MISSING:
                    is_complete = False
                elif items is not None:
                    found += [_element(item, parent) for item in (items if isinstance(items, list) else [items])]
            parents = found
        return Elements(parents, is_complete)

    def finish(self, values: dict[str, Any]) -> dict[str, Any]:
        if self._lists and not self.flow.map and isinstance(values.get(PARENT), dict):
            del values[PARENT]
        return super().finish(values)


def _element(item: Any, parent: dict[str, Any]) -> dict[str, Any]:
    return {**item, PARENT: parent} if isinstance(item, dict) else {VALUE: item, PARENT: parent}
