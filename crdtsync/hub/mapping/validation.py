"""Validation of a record: JSON Schema, business rules, and references to other entities."""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path
from typing import Any

from crdtsync.hub.kit import expressions
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.spec import Entity
from crdtsync.support import utf8


class Violation(Invalid):
    """The entity's validation refuses a record."""


def load_schema(path: Path) -> Any:
    """Raises ValueError.  References to other documents are refused, so that loading never makes a request."""
    import jsonschema_rs  # slow to load, and most entities have no schema

    def refuse(uri: str) -> Any:
        raise ValueError(f"{uri} is outside the schema. Put its definitions under $defs")

    try:
        schema = json.loads(utf8.decode(path.read_bytes()))
        return jsonschema_rs.validator_for(schema, validate_formats=True, retriever=refuse)
    except OSError as error:
        raise ValueError(f"Cannot read the schema {path}: {error.strerror}.") from None
    except (RecursionError, ValueError, jsonschema_rs.ReferencingError) as error:
        if isinstance(error, RecursionError) or str(error).startswith("Recursion limit"):  # the validator's own limit
            raise ValueError(f"{path.name} is nested too deeply. Put its inner parts under $defs.") from None
        raise ValueError(f"{path.name} is not a valid JSON Schema: {str(error).splitlines()[0]}.") from None


def threshold(review_above: str | float) -> Callable[[Any, Any], bool]:
    """Whether a change (old, new) is beyond a limit such as "10%" or 5.  Raises ValueError for a malformed limit."""
    text = str(review_above).strip()
    try:
        limit = float(text.removesuffix("%"))
    except ValueError:
        limit = math.nan
    if not 0 <= limit < math.inf:
        raise ValueError('`review_above` must be an amount, such as 5, or a share, such as "10%".')

    def beyond(old: Any, new: Any) -> bool:
        try:
            before, after, most = Decimal(str(old)), Decimal(str(new)), Decimal(str(limit))
        except ArithmeticError:  # one of them is not a number: setting a first value is fine, removing one is not
            return old is not None
        return abs(after - before) > (abs(before) * most / 100 if text.endswith("%") else most)

    return beyond


class Validator:
    """Checks the records of one entity."""

    def __init__(self, entity: Entity, folder: Path) -> None:
        self._schema = load_schema(folder / entity.schema) if entity.schema else None
        self._rules = {name: expressions.predicate(rule) for name, rule in entity.rules.items()}
        self._references = {name: field.references for name, field in entity.fields.items() if field.references}
        self._personal = any(field.pii for field in entity.fields.values())
        self.needed = bool(self._schema or self._rules or self._references)

    def check(
        self, record: dict[str, Any], sent: dict[str, Any], exists: Callable[[str], bool], *, hides_values: bool = False
    ) -> None:
        """Raises Violation.  `record` is the merged record with the fields that an event has `sent` laid over it."""
        hides_values |= self._personal
        if self._schema is not None:
            for error in self._schema.iter_errors(expressions.json_form(record)):
                place = ".".join(map(str, error.instance_path)) or "the record"
                keyword = error.schema_path[-1] if error.schema_path else "schema"
                detail = f"it fails `{keyword}`" if hides_values and keyword != "required" else error.message[:200]
                raise Violation(f"The schema refuses {place}: {detail}.")
        for name, rule in self._rules.items():
            try:
                holds = rule(record)
            except Exception as error:
                detail = type(error).__name__ if hides_values else repr(error)
                raise Violation(f"The rule `{name}` raised {detail}.") from None
            if not holds:
                raise Violation(f"The record breaks the rule `{name}`.")
        for field, entity in self._references.items():
            value = sent.get(field)
            for key in value if isinstance(value, list) else [] if value is None else [value]:
                if not exists(f"{entity}:{key}"):
                    shown = f"a {entity}" if hides_values else f"{entity}:{key}"
                    reason = f"`{field}` refers to {shown}, which does not exist."
                    raise Violation(reason, waits_for=f"{entity}:{key}")
