"""A client of Confluent's schema registry API.

It raises Unavailable for whatever is not the fault of one message, so that the hub waits and quarantines nothing.
"""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote

import msgspec

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.httpclient import HttpClient, Response, without_secrets
from crdtsync.hub.connectors.kafka.client import ClientSettings
from crdtsync.hub.kit import jsontext

T = TypeVar("T")

CONTENT_TYPE = "application/vnd.schemaregistry.v1+json"
NO_SUBJECT, NO_VERSION, NO_SCHEMA = 40401, 40402, 40403  # the registry's error codes
REFERENCES_MAX = 200  # of one schema, direct or not


class Reference(msgspec.Struct, frozen=True):
    subject: str
    version: int


class Registered(msgspec.Struct, rename="camel"):
    schema: str
    id: int = 0
    schema_type: str | None = None  # None is Avro
    references: list[Reference] | None = None


class _Id(msgspec.Struct):
    id: int


class _Compatibility(msgspec.Struct):
    is_compatible: bool


class _Error(msgspec.Struct):
    error_code: int = 0
    message: str = ""


class Registry:
    def __init__(self, settings: ClientSettings, folder: Path) -> None:
        self._url = settings.registry_url.rstrip("/")
        files = {"ca_file": settings.registry_ca_file, "cert_file": settings.cert_file, "key_file": settings.key_file}
        located = {name: str(folder / path) for name, path in files.items() if path}
        self._http = HttpClient(timeout=settings.timeout, advises=True, **located)
        self._headers = {"accept": f"{CONTENT_TYPE}, application/json", "content-type": CONTENT_TYPE}
        if settings.registry_token:
            self._headers["authorization"] = f"Bearer {settings.registry_token}"
        elif settings.registry_username:
            credentials = f"{settings.registry_username}:{settings.registry_password}".encode()
            self._headers["authorization"] = f"Basic {base64.b64encode(credentials).decode()}"

    def by_id(self, id: int) -> Registered | None:
        return self._find(f"/schemas/ids/{id}", Registered)

    def latest(self, subject: str) -> Registered | None:
        return self._find(f"{_path(subject)}/versions/latest", Registered)

    def referenced(self, schema: Registered) -> list[str]:
        """The schemas that one refers to, each after those that it needs.  Raises ValueError if there are too many."""
        seen: set[Reference] = set()
        texts: list[str] = []

        def follow(parent: Registered) -> None:
            for reference in parent.references or ():
                if reference in seen:
                    continue
                seen.add(reference)
                if len(seen) > REFERENCES_MAX:
                    raise ValueError(f"it refers to more than {REFERENCES_MAX} other schemas")
                found = self._find(f"{_path(reference.subject)}/versions/{reference.version}?deleted=true", Registered)
                if found is None:
                    raise self.failure(
                        f"a schema refers to version {reference.version} of {reference.subject}, which is missing. "
                        "Register it again"
                    )
                follow(found)
                texts.append(found.schema)

        follow(schema)
        return texts

    def is_empty(self) -> bool:
        """Whether it says that it has no subjects.  It is also the test of the address and the credentials."""
        response = self._request("/subjects?deleted=true")
        return response.status != 403 and not self._parsed(response, "/subjects", list[str])  # listing is not needed

    def accepts(self, subject: str, text: str) -> bool:
        """Whether a schema is compatible with the subject's latest version, if there is one."""
        found = self._find(f"/compatibility{_path(subject)}/versions/latest", _Compatibility, {"schema": text})
        return found is None or found.is_compatible

    def register(self, subject: str, text: str) -> int:
        """The id of a schema.  One that the subject already has takes no permission to write."""
        if found := self._find(_path(subject), _Id, {"schema": text}):
            return found.id
        path = f"{_path(subject)}/versions"
        return self._parsed(self._request(path, {"schema": text}), path, _Id).id

    def failure(self, reason: str, retry_after: float = 0) -> Unavailable:
        return Unavailable(f"The schema registry at {without_secrets(self._url)}: {reason}.", retry_after=retry_after)

    def close(self) -> None:
        self._http.close()

    def _find(self, path: str, kind: type[T], body: Any = None) -> T | None:
        """None only if the registry itself says that there is no such thing.  A proxy's 404 proves nothing."""
        response = self._request(path, body)
        if response.status == 404 and _error_of(response).error_code in (NO_SUBJECT, NO_VERSION, NO_SCHEMA):
            return None
        return self._parsed(response, path, kind)

    def _request(self, path: str, body: Any = None) -> Response:
        method, content = ("GET", None) if body is None else ("POST", jsontext.dumps(body))
        try:
            return self._http.request(method, self._url + path, headers=self._headers, body=content)
        except Unavailable as error:
            raise self.failure(f"it cannot be reached: {error}") from None

    def _parsed(self, response: Response, path: str, kind: type[T]) -> T:
        if response.status != 200:
            said = _error_of(response).message[:500].rstrip(".")
            reason = f"it answered {path} with {response.status}" + (f" ({said})" if said else "")
            raise self.failure(reason + _advice(response.status), response.retry_after)
        try:
            return msgspec.json.decode(response.body, type=kind)
        except msgspec.DecodeError:
            raise self.failure(f"its answer to {path} is not that of a registry. Check `registry_url`") from None


def _path(subject: str) -> str:
    return f"/subjects/{quote(subject, safe='')}"


def _error_of(response: Response) -> _Error:
    try:
        return msgspec.json.decode(response.body, type=_Error)
    except msgspec.DecodeError:
        return _Error()


def _advice(status: int) -> str:
    if status in (401, 403):
        return ". Check `registry_username` and `registry_password`, or `registry_token`, and their permissions"
    if status == 409:
        return ". Make the schema compatible with the subject's earlier versions"
    return ". Check `registry_url`" if status < 400 or status == 404 else ""
