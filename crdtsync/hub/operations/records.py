"""Records as people see and edit them.  An edit is an ordinary write to the store, which the hub then merges."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import date, datetime
from decimal import Decimal
from typing import Any

from crdtsync.hub.mapping.values import TYPES, converter
from crdtsync.hub.operations.description import Description, describe
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.reading import is_key
from crdtsync.hub.pieces import Reference
from crdtsync.hub.pii import is_sealed
from crdtsync.hub.spec import Field
from crdtsync.hub.state import State

Row = dict[str, Any]
NAME_FIELDS = ("title", "name", "displayname", "fullname", "label", "subject", "number", "reference")
NAME_CHARACTERS = 200
TYPE_OF_VALUE = {
    str: "string",
    int: "integer",
    float: "float",
    Decimal: "decimal",
    bool: "boolean",
    date: "date",
    datetime: "datetime",
}


def entities(store: State) -> list[Row]:
    """Each entity's name and listed fields.  A field's `locked` says why it cannot be edited, or is empty."""
    return [
        {"name": name, "fields": [_field(*each) for each in entity.fields.items()]}
        for name, entity in describe(store).entities.items()
    ]


def _field(name: str, field: Field) -> Row:
    return {"name": name, "type": field.type, "merge": field.merge, "pii": field.pii, "locked": _locked(field)}


def _locked(field: Field) -> str:
    if field.pii:
        return "personal data"
    if field.merge == "ledger":
        return "a stock level, which follows its counts and movements"
    return "a list" if field.merge == "union" or field.type == "list" else ""


def _values(store: State, entity: str, key: str) -> Row | None:
    found = store.bucket.get(f"{entity}:{key}") if is_key(key) else None
    return found if isinstance(found, dict) else None


def name_of(store: State, hub: Description, entity: str, key: str) -> str:
    """What people call a record: the first of NAME_FIELDS that it has, or else a field such as `product_name`.

    Case and underscores do not count.  Personal data is never a name.  It is "" if there is none.
    """
    texts = {
        name.replace("_", "").lower(): value
        for name, value in (_values(store, entity, key) or {}).items()
        if _is_plain_text(value) and not hub.field(entity, name).pii
    }
    own = entity.replace("_", "").lower()
    names = (*NAME_FIELDS, f"{own}name", f"{own}title")
    return next((texts[name][:NAME_CHARACTERS] for name in names if name in texts), "")


def _is_plain_text(value: Any) -> bool:
    return isinstance(value, str) and bool(value.strip()) and not is_sealed(value) and not Reference.parse(value)


def edit(store: State, entity: str, key: str, texts: Mapping[str, str | None]) -> None:
    """Set fields of an existing record to values that a person has typed: all of them, or after an error none.

    Text is read as the field's type or, if it has none, as the type of its present value.  None clears a field.
    """
    hub = describe(store)
    if hub.entity(entity).sql:
        raise Rejected(f"{entity} is derived from a query, so it cannot be edited.", hint="Edit the records behind it.")
    listed, present = hub.entity(entity).fields, _values(store, entity, key)
    if present is None:
        raise NotFound(f"There is no record {entity}:{key}.", hint="It may have been deleted or renamed.")
    values = {}
    for name, text in texts.items():
        if name not in listed and name not in present and not any(name in flow.map for flow in hub.flows):
            raise Rejected(f"{entity}:{key} has no field {name!r:.80}.", hint=f"It has: {', '.join(present)}.")
        values[name] = _typed(name, hub.field(entity, name), present.get(name), text)
    store.bucket.map(f"{entity}:{key}").update(values)
    store.node.sync()


def _typed(name: str, field: Field, present: Any, text: str | None) -> Any:
    is_simple = type(present) in TYPE_OF_VALUE and not is_sealed(present) and not Reference.parse(present)
    if locked := _locked(field) or ("" if present is None or is_simple else "no simple value"):
        raise Rejected(f"`{name}` cannot be edited here: it is {locked}.", hint="Change it in its system.")
    if text is None:
        return None
    if is_sealed(text) or Reference.parse(text):
        raise Rejected(f"The value of `{name}` starts like one that the hub has encrypted or stored in pieces.")
    is_typed = field.type or field.merge == "sum"
    convert = converter(field) if is_typed else TYPES[TYPE_OF_VALUE.get(type(present), "string")]
    try:
        return convert(text)
    except ValueError as error:
        raise Rejected(f"The value {text!r:.80} of `{name}` is {error}.") from None
