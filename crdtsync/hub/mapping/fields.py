"""Types the values of one entity, encrypts the personal ones, and replaces the large ones by references."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.stand_ins import non_finite
from crdtsync.hub.mapping.large import (
    RECORD_BYTES_MAX,
    VALUE_BYTES_MIN,
    LargeRecord,
    LargeValues,
    may_need_references,
)
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.values import SIMPLE, converter, plain
from crdtsync.hub.spec import Entity, Field, location_field
from crdtsync.hub.store.pieces import MARK, Reference, has_references
from crdtsync.hub.store.pii import Cipher, is_sealed
from crdtsync.hub.store.state import State


def _needs_finite_numbers(field: Field) -> bool:
    is_only_copied = field.merge in ("lww", "fww", "rank", "manual") and not field.review_above
    return field.type not in ("", "float", "decimal") or not is_only_copied


class Fields:
    def __init__(self, entity: Entity, cipher: Cipher | None, store: State | None = None) -> None:
        """Without a `store` it can neither read nor write large values."""
        self.entity, self.cipher = entity, cipher
        self._large = None if store is None else LargeValues(entity, store)
        self.converters = {name: converter(field) for name, field in entity.fields.items()}
        self.personal = frozenset(name for name, field in entity.fields.items() if field.pii)
        self.ledgers = frozenset(name for name, field in entity.fields.items() if field.merge == "ledger")
        self.totals = {  # those of the `ledgers` that only add up their locations, with the fields of these
            name: [location_field(name, each) for each in field.locations]
            for name, field in entity.fields.items()
            if field.locations
        }
        self.stored_ledgers = self.ledgers - self.totals.keys()  # that have the type `ledger` in a record's map
        self.typed = {name for name, convert in self.converters.items() if convert is not plain}
        self._finite = {name for name, field in entity.fields.items() if _needs_finite_numbers(field)}

    def convert(self, values: dict[str, Any], *, keeps_non_finite: bool = False) -> dict[str, Any]:
        """Convert in place.  Raises Invalid.  A record that needs references comes back as a `LargeRecord`.

        `keeps_non_finite`: NaN and the infinities become text, unless the hub computes with their field.
        """
        for name, value in values.items():
            if name not in self.typed and type(value) in SIMPLE:
                continue
            try:
                values[name] = self.converters.get(name, plain)(value)
            except ValueError as error:
                if keeps_non_finite and name not in self._finite and (text := non_finite(value)):
                    values[name] = text
                    continue
                shown = "The value" if name in self.personal else f"The value {value!r:.80}"
                raise Invalid(f"{shown} of `{name}` is {error}.") from None
        try:
            packed = codec.pack(values)
        except (TypeError, ValueError):
            raise Invalid("The record has text that is not valid Unicode.") from None
        for name, value in values.items() if MARK in packed else ():
            if Reference.parse(value):
                raise Invalid(f"`{name}` has a reference to a large value. Give it the value, from `whole_value`.")
        if (size := len(packed)) <= RECORD_BYTES_MAX:
            return values
        if self._large is None:
            raise Invalid(f"The record takes {size:,} bytes; the limit is {RECORD_BYTES_MAX:,}. Map fewer fields.")
        self._large.check(values, size)
        return LargeRecord(values)

    def seal(self, key: str, values: dict[str, Any], *held: Mapping[str, Any]) -> dict[str, Any]:
        """The values as the hub stores them: personal ones encrypted, and large ones replaced by references.

        `held` are the sealed values that the record has, those of the system's link first.  An equal value keeps the
        form that it has there.  New pieces are written at once.  If nothing has to change, it is the same dict.
        """
        sealed, references = self._sealed(key, values, held)
        if not references or self._large is None:
            return sealed
        for name, text in references.items():
            self._large.store(key, text, sealed[name], is_held=bool(held) and held[0].get(name) == text)
        return LargeRecord(sealed | references)

    def resealed(self, key: str, name: str, value: str) -> str:
        """A sealed value as `seal` gives it once the record has another key.  A reference stays one."""
        assert self.cipher is not None
        sealed = self.cipher.seal(self._clear(value, is_encrypted=True), f"{self.entity.name}:{key}/{name}")
        if self._large is None or Reference.parse(value) is None:
            return sealed
        text = Reference.to(codec.pack(sealed)).text(encrypted=True)
        self._large.store(key, text, sealed, is_held=True)
        return text

    def replaced(self, key: str, name: str, stored: Any, value: Any) -> Any:
        """Seal a value that takes the place of a stored one.  A reference stays one, since the record may be large."""
        sealed = self.seal(key, {name: value})[name]
        is_large = Reference.parse(stored) and not Reference.parse(sealed) and len(codec.pack(value)) >= VALUE_BYTES_MIN
        if self._large is None or not is_large:
            return sealed
        text = Reference.to(codec.pack(sealed)).text(encrypted=is_sealed(sealed))
        self._large.store(key, text, sealed, is_held=False)
        return text

    def is_placeholder_with_key(self, name: str, stored: Any) -> bool:
        """Under any other key it is an ordinary value, which `seal` encrypts."""
        start, mark, _ = (placeholder := self.entity.fields[name].placeholder or "").partition("{key}")
        is_text = bool(mark) and isinstance(stored, str)
        return is_text and stored.startswith(start) and stored.endswith(placeholder.rpartition(mark)[2])

    def comparable(self, key: str, values: dict[str, Any], *held: Mapping[str, Any]) -> dict[str, Any]:
        """What `seal` would return, without writing anything."""
        sealed, references = self._sealed(key, values, held)
        return sealed | references if references else sealed

    def _sealed(
        self, key: str, values: dict[str, Any], held: Sequence[Mapping[str, Any]]
    ) -> tuple[dict[str, Any], dict[str, str]]:
        """(the values with the personal ones encrypted, the references that replace some of those)."""
        clear = sealed = values
        if self.personal and self.cipher is not None:
            clear, sealed = dict(values), dict(values)
            for name in self.personal:
                # A placeholder stays in clear text, by which a link tells it from a value; see `links.edit.counts`.
                if values.get(name) not in (None, self.entity.fields[name].placeholder_for(key)):
                    clear[name] = self._clear(values[name], is_encrypted=False)
                    sealed[name] = self.cipher.seal(clear[name], f"{self.entity.name}:{key}/{name}")
        if self._large is None or not may_need_references(clear, held):
            return sealed, {}
        return sealed, self._large.references(clear, sealed, held)

    def unseal(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """A copy in clear text, with large values in full.  Raises ValueError for another key or missing pieces."""
        if self.cipher is None and not has_references(values):
            return dict(values)
        return {name: self._clear(value, is_encrypted=name in self.personal) for name, value in values.items()}

    def _clear(self, value: Any, *, is_encrypted: bool) -> Any:
        """Unless the hub must have encrypted it, a text that the key does not open only looks like a sealed value."""
        if type(value) is not str:
            return value
        if self._large is not None:
            value = self._large.pieces.read(value)
        try:
            return value if self.cipher is None else self.cipher.unseal(value)
        except ValueError:
            if is_encrypted:
                raise
            return value

    def stored_form(self, key: str, name: str, value: Any, *held: Mapping[str, Any]) -> Any:
        """One value from a service or a person, typed and sealed.  Raises Invalid or ValueError."""
        given = {name: value}
        return self.seal(key, self.convert(self.unseal(given)), *held, given if has_references(given) else {})[name]
