"""Decides whether a program's changes to a record are valid.

A node that runs the hub asks before it commits a write, so the call fails and no other write is touched.  Any other
node does not know the rules.  The merge checks the record then, and `calls.py` finds the invalid calls.
"""

from __future__ import annotations

from typing import Any

from crdtsync.errors import InvalidValue
from crdtsync.hub.kit.deep_values import is_text_of
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.kit.json_null import EXACT_FORMS, as_none, parsed
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.validation import Validator
from crdtsync.hub.mapping.values import plain
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.state import State


def comparable(stored: dict[str, Any], merged: dict[str, Any]) -> dict[str, Any]:
    """A map's values in the form that the hub's own rows have, in which sets and tuples are lists."""
    values = {}
    for name, value in stored.items():
        try:
            is_exact = type(merged.get(name)) in EXACT_FORMS and equal(parsed(merged[name]), value)
            values[name] = merged[name] if is_exact or is_text_of(value, merged.get(name)) else plain(value)
        except (TypeError, ValueError):
            values[name] = value
    return values


class WriteChecks:
    """Checks the programs' writes to one entity."""

    def __init__(self, store: State, fields: Fields, validator: Validator) -> None:
        self._store, self._fields, self._validator = store, fields, validator
        # Without types or rules, the store refuses nearly all that the hub would, and is faster on its own.
        self.checks_calls = not fields.entity.is_computed and bool(validator.needed or fields.typed - fields.ledgers)

    def changes(self, stored: dict[str, Any], merged: dict[str, Any]) -> dict[str, Any] | None:
        """Return the fields in which a `comparable` map differs, or None if it has nothing but ledgers."""
        ledgers = self._fields.ledgers
        values = {name: value for name, value in stored.items() if name != EXISTS and name not in ledgers}
        if not values:
            return None
        values |= {name: None for name in merged if name not in stored and name not in ledgers}
        return {name: new for name, new in values.items() if not equal(merged.get(name), new)}

    def check(self, changes: dict[str, Any], merged: dict[str, Any], *, hides_values: bool = False) -> None:
        """Raise Invalid or ValueError unless the changes fit their types, and the record with them fits the rules."""
        sent = self._fields.convert(self._fields.unseal(changes))
        if sent and self._validator.needed:
            # A record that it refers to may be on its way, and a write to the store cannot wait for that.
            whole = as_none(self._fields.unseal(merged) | sent)
            self._validator.check(whole, sent, lambda _: True, hides_values=hides_values)

    def check_call(self, stored_name: str, changed: dict[str, Any], removed: set[str]) -> None:
        """Raise InvalidValue if the merge would take a write back.  The store calls it under its lock."""
        name = self._store.names.whole_name(stored_name)
        entity, _, key = name.partition(":")
        if not key:
            return
        (published,) = load_published(self._store, entity, [key])
        stored = {field: value for field, value in self._store.bucket.map(name).value.items() if field not in removed}
        changes = self.changes(comparable(stored | changed, published.values), published.values)
        try:
            self.check(changes or {}, published.values, hides_values=True)  # the caller may have no right to read
        except (Invalid, ValueError) as error:
            hint = "Correct the values. Write the fields that depend on each other in one call or batch."
            raise InvalidValue(f"The hub refuses this write to {name:.200}. {error}", hint=hint) from None
