"""Types and encrypts the values of one entity."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub import codec
from crdtsync.hub.mapping.values import SIMPLE, converter, plain
from crdtsync.hub.pages import Invalid
from crdtsync.hub.pii import Cipher
from crdtsync.hub.spec import Entity

RECORD_BYTES_MAX = 128 << 10  # the sync state holds several copies of a record in one row


class Fields:
    def __init__(self, entity: Entity, cipher: Cipher | None) -> None:
        self.entity, self.cipher = entity, cipher
        self.converters = {name: converter(field) for name, field in entity.fields.items()}
        self.personal = frozenset(name for name, field in entity.fields.items() if field.pii)
        self.ledgers = frozenset(name for name, field in entity.fields.items() if field.merge == "ledger")
        self.typed = {name for name, convert in self.converters.items() if convert is not plain}

    def convert(self, values: dict[str, Any]) -> dict[str, Any]:
        """Convert in place.  Raises Invalid."""
        for name, value in values.items():
            if name not in self.typed and type(value) in SIMPLE:
                continue
            try:
                values[name] = self.converters.get(name, plain)(value)
            except ValueError as error:
                shown = "The value" if name in self.personal else f"The value {value!r:.80}"
                raise Invalid(f"{shown} of `{name}` is {error}.") from None
        try:
            size = len(codec.pack(values))
        except (TypeError, ValueError):
            raise Invalid("The record has text that is not valid Unicode.") from None
        if size > RECORD_BYTES_MAX:
            raise Invalid(f"The record takes {size:,} bytes; the limit is {RECORD_BYTES_MAX:,}. Map fewer fields.")
        return values

    def seal(self, key: str, values: dict[str, Any]) -> dict[str, Any]:
        """The values with the personal fields encrypted.  Without such fields it is the same dict."""
        if not self.personal or self.cipher is None:
            return values
        sealed = dict(values)
        for name in self.personal:
            if values.get(name) is not None:
                sealed[name] = self.cipher.seal(self.cipher.unseal(values[name]), f"{self.entity.name}:{key}/{name}")
        return sealed

    def unseal(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """A copy in clear text."""
        if self.cipher is None:
            return dict(values)
        return {name: self.cipher.unseal(value) for name, value in values.items()}

    def stored_form(self, key: str, name: str, value: Any) -> Any:
        """One value from a service or a person, typed and sealed.  Raises Invalid or ValueError."""
        return self.seal(key, self.convert(self.unseal({name: value})))[name]
