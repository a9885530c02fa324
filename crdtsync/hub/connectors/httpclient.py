"""The HTTP client that connectors share: timeouts, no redirects, bounded responses, and TLS beyond loopback."""

from __future__ import annotations

import io
import math
import socket
import ssl
import time
from collections.abc import Mapping
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from functools import cache
from typing import Any
from urllib.parse import urlsplit

from crdtsync.config import is_loopback
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.trace_context import batch_headers
from crdtsync.support.request_logs import hide_queries

RESPONSE_BYTES_MAX = 64 << 20
RETRY_AFTER_MAX = 3600
OUTAGE_LOOK_SECONDS = 20
BYTES_PER_SECOND_MIN = 1000
TIMEOUT_ADVICE = ". Raise `timeout`, or ask for smaller pages."


class NotSent(Unavailable):
    """A request has certainly had no effect, as when no connection was made.  So it is safe to repeat."""


def check_url(name: str, url: str, *, insecure: bool = False) -> None:
    """For `Settings.__post_init__`: raises ValueError unless the URL is https, or http on loopback or by consent."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError(f"`{name}` must start with https:// or http:// and name a host")
    if parts.scheme == "http" and not insecure and not is_loopback(parts.hostname):
        raise ValueError(f"`{name}` is plain HTTP beyond this machine. Use https://, or set insecure = true")


def without_secrets(url: str) -> str:
    """A URL for messages: without credentials and query."""
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}"


@dataclass(slots=True)
class Response:
    status: int
    headers: Mapping[str, str]  # looked up without regard to case
    body: bytes

    @property
    def retry_after(self) -> float:
        """The seconds that a Retry-After header asks for, or 0."""
        text = self.headers.get("retry-after", "").strip()
        try:
            seconds = int(text) if text.isdigit() else parsedate_to_datetime(text).timestamp() - time.time()
        except ValueError:
            return 0
        return min(max(seconds, 0), RETRY_AFTER_MAX)

    @property
    def next_look(self) -> float:
        """Like `retry_after`, for a shop.  Its estimate of an outage is no limit: WordPress always says ten minutes."""
        return min(self.retry_after, OUTAGE_LOOK_SECONDS) if self.status >= 500 else self.retry_after


def _for_own_authority() -> ssl.SSLContext:
    """It verifies the chain and the name.  Python 3.13 also demands extensions that an old cluster's lacks."""
    import urllib3

    context = urllib3.util.create_urllib3_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


class _TimedReader(io.RawIOBase):
    """Ends a response that trickles, which never lets one read time out.

    The deadline is set by the first byte.  Each byte puts it off, up to the socket's timeout from now.
    """

    def __init__(self, raw: Any, connection: socket.socket) -> None:
        self._raw, self._connection = raw, connection
        self._timeout, self._deadline = connection.gettimeout() or 0, math.inf

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> Any:
        if (seconds := self._deadline - time.monotonic()) <= 0:
            raise TimeoutError("timed out")
        self._connection.settimeout(min(seconds, self._timeout))
        count = self._raw.readinto(buffer)
        self._deadline = min(self._deadline + count / BYTES_PER_SECOND_MIN, time.monotonic() + self._timeout)
        return count

    def close(self) -> None:
        super().close()
        self._raw.close()


@cache
def _timed_pool(pool: Any) -> Any:
    """The same class of pool, whose responses are read through a `_TimedReader`, from their first line on."""

    def response(connection: socket.socket, *arguments: Any, **options: Any) -> Any:
        made = pool.ConnectionCls.response_class(connection, *arguments, **options)
        made.fp = io.BufferedReader(_TimedReader(made.fp.detach(), connection))
        return made

    timed = type(pool.ConnectionCls.__name__, (pool.ConnectionCls,), {"response_class": staticmethod(response)})
    return type(pool.__name__, (pool,), {"ConnectionCls": timed})


class HttpClient:
    """Keeps connections alive, and never retries: the hub does that.  `timeout` limits a silence or a trickle."""

    def __init__(
        self, *, timeout: float = 30, ca_file: str = "", cert_file: str = "", key_file: str = "", advises: bool = True
    ) -> None:
        """Pass `advises=False` if the hub file has no `timeout` for this client, so that no error names it."""
        import urllib3  # not with the module, which a hub between databases loads too

        hide_queries()
        self._failure = urllib3.exceptions.HTTPError
        self._no_connection = urllib3.exceptions.ConnectTimeoutError  # a refusal and an unknown name are among these
        self._too_slow, self._advice = urllib3.exceptions.ReadTimeoutError, TIMEOUT_ADVICE * advises
        limits = urllib3.Timeout(connect=min(timeout, 10), read=timeout)
        self.pool = urllib3.PoolManager(
            ssl_context=_for_own_authority() if ca_file else None,
            timeout=limits,
            retries=False,
            ca_certs=ca_file or None,
            cert_file=cert_file or None,
            key_file=key_file or None,
        )
        pools = self.pool.pool_classes_by_scheme
        self.pool.pool_classes_by_scheme = {scheme: _timed_pool(pool) for scheme, pool in pools.items()}

    def request(
        self, method: str, url: str, *,
        headers: Mapping[str, str] | None = None, body: bytes | None = None, batch: bool = True,
    ) -> Response:  # fmt: skip
        """The response, whatever its status.  Raises Unavailable if there is none, or if it is too large.

        During a traced delivery the request carries the batch's trace context, unless `batch` is false.
        """
        if batch and (trace := batch_headers.get()):
            headers = {**trace, **(headers or {})}
        try:
            response = self.pool.request(method, url, headers=headers, body=body, redirect=False, preload_content=False)
            content = response.read(RESPONSE_BYTES_MAX + 1)
        except self._failure as error:
            reason = str(error.__cause__ or error).replace(urlsplit(url).query or "\0", "...")
            is_untrusted = any(isinstance(cause, ssl.SSLCertVerificationError) for cause in error.args)
            kind = NotSent if is_untrusted or isinstance(error, self._no_connection) else Unavailable
            advice = self._advice if isinstance(error, self._too_slow) else ""
            raise kind(f"{method} {without_secrets(url)} failed: {reason}{advice}") from None
        if len(content) > RESPONSE_BYTES_MAX:
            response.close()
            raise Unavailable(
                f"{without_secrets(url)} sent more than {RESPONSE_BYTES_MAX >> 20} MiB. Use smaller pages."
            )
        response.release_conn()
        return Response(response.status, response.headers, content)

    def close(self) -> None:
        self.pool.clear()
