"""The connection to the server, and its errors as messages for operators."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import opensearchpy
from opensearchpy import TransportError

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.httpclient import without_secrets
from crdtsync.hub.connectors.opensearch.settings import OpenSearchSettings
from crdtsync.hub.kit import jsontext

PAGE = 1000
# Errors of an item that would fail every other item too, so that they are a reason to wait and not for dead letters.
INDEX_ERRORS = {
    "cluster_block_exception": "Free disk space, or lift the block.",
    "index_closed_exception": "Open the index.",
    "index_not_found_exception": "Create the index.",
    "security_exception": "Grant the user access to the index.",
    "unavailable_shards_exception": "Check the health of the cluster.",
}
ADVICE = {401: "Check `user` and `password`, or `api_key`.", 403: "Grant the user access to the index."}


class ExactJson(opensearchpy.JSONSerializer):
    def loads(self, s: str) -> Any:
        return jsontext.loads(s)


class QuietConnection(opensearchpy.Urllib3HttpConnection):
    """The library logs every request, with the documents at the debug level.  The hub reports failures itself."""

    def log_request_success(self, *arguments: Any, **keywords: Any) -> None:
        pass

    def log_request_fail(self, *arguments: Any, **keywords: Any) -> None:
        pass


class Server:
    """Connects on first use."""

    def __init__(self, kind: str, settings: OpenSearchSettings, folder: Path) -> None:
        self.kind, self.settings, self.folder = kind, settings, folder

    @cached_property
    def client(self) -> Any:
        settings, url = self.settings, urlsplit(self.settings.url)
        secure = url.scheme == "https"
        return opensearchpy.OpenSearch(
            [{"host": url.hostname, "port": url.port or (443 if secure else 80), "url_prefix": url.path}],
            use_ssl=secure,
            ca_certs=str(self.folder / settings.ca_file) if settings.ca_file else None,
            headers=settings.headers,
            timeout=settings.timeout,
            max_retries=0,
            connection_class=QuietConnection,
            serializer=ExactJson(),
        )

    @contextmanager
    def requests(self) -> Iterator[None]:
        """Turn the failure of a request into Unavailable."""
        try:
            yield
        except opensearchpy.ConnectionError as error:
            raise self.failure(str(error.info), "Check `url` and `ca_file`, and that the server runs.") from None
        except TransportError as error:
            status = int(error.status_code)
            reason = reason_of(error.info.get("error")) if isinstance(error.info, dict) else error.error[:200]
            raise self.failure(f"HTTP {status} {reason}", ADVICE.get(status, "")) from None
        except (opensearchpy.OpenSearchException, opensearchpy.ImproperlyConfigured) as error:
            raise self.failure(str(error)[:200], "") from None

    def failure(self, reason: str, advice: str) -> Unavailable:
        where = f"{self.kind} at {without_secrets(self.settings.url)}"
        return Unavailable(f"{where} failed: {reason.strip().rstrip('.')}. {advice}".strip())

    def item_failure(self, error: dict[str, Any]) -> Unavailable:
        """For the error of one item of a request."""
        return self.failure(reason_of(error), INDEX_ERRORS.get(error.get("type", ""), ""))

    def close(self) -> None:
        if client := self.__dict__.pop("client", None):
            client.close()


def reason_of(error: Any) -> str:
    """The server's description of an error, with its cause."""
    if not isinstance(error, dict):
        return str(error or "")
    cause = f" ({error['caused_by'].get('reason')})" if "caused_by" in error else ""
    return f"{error.get('type')}: {error.get('reason')}{cause}"[:500]
