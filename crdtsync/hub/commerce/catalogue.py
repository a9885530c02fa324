"""What a record of the catalogue does not say about a shop's product.

The rest of the catalogue is translation, which `connectors/shop_catalogue.py` shares between the shops.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub.connectors.shop_catalogue import OBJECT, STATUS_FIELDS, variation_fields
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.spec import Flow

EMPTY = (None, "")


class CatalogueMapper(Mapper):
    """It sends neither an empty status nor a variation's title or categories, so verification expects none either."""

    def __init__(self, flow: Flow, fields: Fields) -> None:
        super().__init__(flow, fields)
        within = {name: path[1] for name, path in self._paths.items() if len(path) > 1 and path[0] == OBJECT}
        self._parent = next((name for name, part in within.items() if part == "parent"), "")
        self._statuses = {name for name, part in within.items() if part in STATUS_FIELDS}
        # A level stays null until its next count, also after the file has taken `nullable` away.
        self._never_null = {name for name in fields.ledgers if not fields.entity.fields[name].nullable}
        self._of_parents = {name for name, part in within.items() if part not in variation_fields([flow])}

    def select(self, values: Mapping[str, Any]) -> dict[str, Any]:
        left_out = {name for name in self._statuses | self._never_null if values.get(name) in EMPTY}
        if values.get(self._parent) not in EMPTY:
            left_out |= self._of_parents
        return {name: value for name, value in super().select(values).items() if name not in left_out}
