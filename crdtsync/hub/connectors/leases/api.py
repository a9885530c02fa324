"""JSON requests to a coordinator, at the first of its URLs that answers."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.httpclient import HttpClient, without_secrets
from crdtsync.hub.spec import Leases

TLS_FILES = ("ca_file", "cert_file", "key_file")
NOT_FOUND, CONFLICT = 404, 409
MESSAGE_MAX = 300  # characters of a server's own


class Answer(NamedTuple):
    status: int
    body: dict[str, Any]

    @property
    def is_ok(self) -> bool:
        return 200 <= self.status < 300

    @property
    def message(self) -> str:
        return str(self.body.get("message") or f"status {self.status}")[:MESSAGE_MAX].rstrip(".")


class Api:
    def __init__(self, product: str, settings: Leases, folder: Path, timeout: float, if_not_found: str = "") -> None:
        """`if_not_found` is the advice for a server that does not have the API."""
        self._if_not_found = if_not_found
        self._product, self._urls = product, [url.rstrip("/") for url in urls_of(settings)]
        self._files = {key: str(folder / name) for key in TLS_FILES if (name := getattr(settings, key))}
        self._client = HttpClient(timeout=timeout, advises=False, **self._files)

    def request(self, method: str, path: str, body: object = None, authorization: str = "") -> Answer:
        """Raises Unavailable if no URL answers, or only with an error of the server."""
        for key, name in self._files.items():
            if not os.access(name, os.R_OK):
                raise Unavailable(f"Cannot read {name}. Correct `{key}` in [hub.leases].")
        headers = {"Content-Type": "application/json", **({"Authorization": authorization} if authorization else {})}
        content, failure = None if body is None else json.dumps(body).encode(), ""
        for _ in range(len(self._urls)):
            try:
                return self._request(method, self._urls[0] + path, headers, content)
            except Unavailable as error:
                failure = str(error).rstrip(".")
                self._urls.append(self._urls.pop(0))
        raise Unavailable(
            f"{self._product} cannot be used: {failure}. See that it runs, and check `url` and the TLS files in "
            "[hub.leases]."
        )

    def _request(self, method: str, url: str, headers: dict[str, str], content: bytes | None) -> Answer:
        response = self._client.request(method, url, headers=headers, body=content, batch=False)
        try:
            body = json.loads(response.body)
        except ValueError:
            body = None
        if not isinstance(body, dict):
            text = " ".join(response.body[:MESSAGE_MAX].decode(errors="replace").split())
            if response.status == NOT_FOUND and self._if_not_found:
                text += f". {self._if_not_found}"
            raise Unavailable(f"{without_secrets(url)} answered with status {response.status} and no JSON: {text}")
        answer = Answer(response.status, body)
        if answer.status >= 500:
            raise Unavailable(f"{without_secrets(url)} answered: {answer.message}")
        return answer

    def close(self) -> None:
        self._client.close()


def urls_of(settings: Leases) -> Sequence[str]:
    return [url for url in ([settings.url] if isinstance(settings.url, str) else settings.url) if url]
