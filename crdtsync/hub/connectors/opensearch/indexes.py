"""Remembers how a flow's index is defined, so that one that is deleted does not come back with guessed types.

The server creates a missing index for any write, and guesses its field types.  So the hub looks before each batch, and
creates the index from its note instead.
"""

from __future__ import annotations

import time
import zlib
from collections.abc import Iterator
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, replace
from opensearchpy import AuthorizationException, NotFoundError, RequestError

from crdtsync.hub.connector import Notes, Unavailable
from crdtsync.hub.connectors.opensearch.server import Server, reason_of
from crdtsync.hub.kit import jsontext

GRACE_SECONDS = 5.0  # an operator who has deleted an index gets this long to create it again
DEFINITION_BYTES_MAX = 48_000  # compressed
IDENTITY = ("index.uuid", "index.history.uuid")  # restoring a snapshot over an index changes only the second
# The server sets these, or they describe a state of the old index.
NOT_RESTORED = (
    *IDENTITY,
    "index.blocks.",
    "index.creation_date",
    "index.provided_name",
    "index.remote_store.",
    "index.resize.",
    "index.routing.allocation.initial_recovery.",
    "index.verified_",
    "index.version.",
)
GUESSED_TEXT = {"type": "text", "fields": {"keyword": {"type": "keyword", "ignore_above": 256}}}
GUESSED_TYPES = [GUESSED_TEXT, *({"type": name} for name in ("long", "float", "boolean", "date", "object"))]

Definitions = dict[str, Any]  # by the name of each index behind the flow's `resource`; empty if there is none


class Known(Struct):
    """The note about an index.  It is stored as a dict."""

    identity: str
    has_chosen_types: bool
    packed: bytes  # the definitions as compressed JSON; empty if they are too large
    missing_since: float = 0


class Index:
    """Its methods raise the client's exceptions."""

    def __init__(self, server: Server, name: str, notes: Notes) -> None:
        self._server, self._indices, self.name = server, server.client.indices, name
        self._notes, self._note = notes, f"index/{server.settings.url}/{name}"

    def _known(self) -> Known | None:
        note = self._notes.get(self._note)
        return None if note is None else Known(**note)

    def definitions(self, *shown: str) -> Definitions | None:
        """None if the server does not tell."""
        try:
            found: Definitions = self._indices.get(index=self.name, flat_settings=True, filter_path=shown or None)
        except NotFoundError:
            return {}
        except AuthorizationException:
            return None
        return found or None

    def epoch(self) -> str:
        """Also updates the stored note about the index.  Raises NotImplementedError until the index has existed."""
        found, known = self.definitions(), self._known()
        if found is None or not (found or known):
            raise NotImplementedError(f"The index {self.name} has no epoch yet.")
        if found and not _has_lost_types(known, found):
            self._remember(found, known)
        return _identity(found)

    def _remember(self, found: Definitions, known: Known | None) -> None:
        packed = zlib.compress(jsontext.dumps(found))
        new = Known(_identity(found), not _looks_guessed(found), packed if len(packed) <= DEFINITION_BYTES_MAX else b"")
        if new != known:
            self._notes.put(self._note, asdict(new))

    def prepare_write(self) -> None:
        """Raises Unavailable while a write would fill an index that lacks the types which the former one had."""
        known = self._known()
        if known is None:
            return
        settings = self.definitions("*.settings")
        if settings is None or _identity(settings) == known.identity:
            return
        if not settings:
            self._create_again(known)
        if found := self.definitions():
            if _has_lost_types(known, found):
                raise Unavailable(
                    f"The index {self.name} was created again without its mapping, so the server guesses its field "
                    "types. Delete it, and the hub creates and fills it as it was before. Or create it with a mapping. "
                    f'To keep the guessed types, send: PUT /{self.name}/_mapping {{"_meta": {{"types": "guessed"}}}}'
                )
            self._remember(found, known)

    def undo_creation(self, documents: int) -> None:
        """The index may have been deleted just before a batch of so many documents, which then created it again."""
        known = self._known()
        found = self.definitions() if known is not None else None
        if found and list(found) == [self.name] and _has_lost_types(known, found):
            self._indices.refresh(index=self.name)
            if self._server.client.count(index=self.name)["count"] <= documents:  # it holds nothing else
                self._indices.delete(index=self.name)
            self.prepare_write()

    def _create_again(self, known: Known) -> None:
        if not known.missing_since:
            known = replace(known, missing_since=time.time())
            self._notes.put(self._note, asdict(known))
        if 0 < (wait := known.missing_since + GRACE_SECONDS - time.time()) <= GRACE_SECONDS:
            reason = f"The index {self.name} is gone. Unless it is back in a few seconds, the hub creates it again."
            raise Unavailable(reason, retry_after=wait)
        advice = "Create it, or put its alias back. The hub then fills it."
        former = jsontext.loads(zlib.decompress(known.packed)) if known.packed else {}
        if len(former) != 1:
            raise Unavailable(f"The index {self.name} is gone, and the hub cannot create it as it was. {advice}")
        ((name, definition),) = former.items()
        body = {"aliases": definition.get("aliases", {})}
        if not self._has_template(name):
            settings = {key: value for key, value in definition["settings"].items() if not key.startswith(NOT_RESTORED)}
            body |= {"mappings": definition.get("mappings", {}), "settings": settings}
        try:
            self._indices.create(index=name, body=body)
        except (RequestError, AuthorizationException) as error:
            reason = reason_of(error.info.get("error")) if isinstance(error.info, dict) else error.error
            raise Unavailable(f"The index {self.name} is gone, and cannot be created: {reason}. {advice}") from None

    def _has_template(self, name: str) -> bool:
        """An index may be deleted in order to get a new mapping from its template."""
        try:
            simulated = self._indices.simulate_index_template(name=name)
        except (RequestError, NotFoundError, AuthorizationException):
            return False
        return bool(simulated.get("template", {}).get("mappings", {}).get("properties"))


def _identity(found: Definitions) -> str:
    parts = ([name, *(each.get("settings", {}).get(key, "") for key in IDENTITY)] for name, each in found.items())
    return " ".join(sorted(":".join(part) for part in parts))


def _has_lost_types(known: Known | None, found: Definitions) -> bool:
    return known is not None and known.has_chosen_types and known.identity != _identity(found) and _looks_guessed(found)


def _looks_guessed(found: Definitions) -> bool:
    """Every document has its key as text, and a mapping that a person wrote rarely has the server's form of that."""
    mappings = [each.get("mappings", {}) for each in found.values()]
    if any(mapping.keys() - {"properties"} for mapping in mappings):
        return False
    fields = [field for mapping in mappings for field in _fields(mapping)]
    return not fields or (GUESSED_TEXT in fields and all(field in GUESSED_TYPES for field in fields))


def _fields(mapping: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for field in mapping.get("properties", {}).values():
        yield from _fields(field) if field.keys() == {"properties"} else [field]
