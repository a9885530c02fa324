"""The keys of an HTTP system."""

from __future__ import annotations

import re
from typing import Annotated
from urllib.parse import urlsplit, urlunsplit

from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.http.auth.settings import AccessSettings
from crdtsync.hub.connectors.http.gate import Gate
from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.connectors.standard_webhooks import key_of
from crdtsync.hub.kit.units import Seconds


class HttpSettings(AccessSettings, kw_only=True):
    webhook_secret: Annotated[
        str | list[str],
        about(
            "The hub accepts requests that are signed with this secret (Standard Webhooks). To rotate the secret, "
            "list both the old and the new one."
        ),
    ] = ""
    webhook_token: Annotated[
        str | list[str],
        about(
            "The hub accepts requests that have this token in `Authorization: Bearer TOKEN`. To rotate the token, "
            "list both the old and the new one."
        ),
    ] = ""
    url: Annotated[
        str, about("The URL that the hub sends to and polls. It may be `http://` only for a loopback address.")
    ] = ""
    signing_secret: Annotated[
        str, about("The secret with which the hub signs its requests that carry records (Standard Webhooks).")
    ] = ""
    token: Annotated[
        str, about("A token that the hub sends as `Authorization: Bearer TOKEN`, or to Dapr as `dapr-api-token`.")
    ] = ""
    headers: Annotated[dict[str, str], about('More request headers, such as `{ X-Api-Key = "${KEY}" }`.')] = {}
    ca_file: Annotated[
        str,
        about(
            "A file with the certificate authorities that verify the server's certificate.",
            default="the operating system's authorities",
        ),
    ] = ""
    insecure: Annotated[bool, about("Allows an `http://` URL that is not a loopback address.")] = False
    timeout: Annotated[
        Seconds,
        about(
            "A request fails if the server sends nothing for this long, or if its response takes this long and "
            "arrives at less than 1 kB a second."
        ),
    ] = Seconds(20)
    dapr_pubsub: Annotated[str, about("The name of a Dapr pub/sub component.")] = ""
    dapr_bulk: Annotated[bool, about("Asks Dapr to deliver messages in bulk.")] = False

    def __post_init__(self) -> None:
        Gate(self.webhook_secret, self.webhook_token)
        key_of(self.signing_secret)
        if self.url:
            check_url("url", self.url, insecure=self.insecure)
        if "@" in urlsplit(self.url).netloc:
            raise ValueError("`url` must not hold credentials. Use `token`, or an Authorization entry in `headers`")
        for name, value in self.request_headers().items():
            if not (re.fullmatch(r"[\w-]+", name, re.ASCII) and value.isascii() and value.isprintable()):
                raise ValueError(
                    f"The header {name!r} must be printable ASCII on one line. Check `headers` and `token`"
                )
        self.check_access(self.request_headers(), insecure=self.insecure)

    def request_headers(self) -> dict[str, str]:
        headers = {"user-agent": "crdtsync"}
        if self.token:
            headers |= {"dapr-api-token": self.token} if self.dapr_pubsub else {"authorization": f"Bearer {self.token}"}
        return headers | {name.lower(): value for name, value in self.headers.items()}

    def url_of(self, path: str) -> str:
        """`url` with a path appended.  Both may have a query."""
        base, (path, _, query) = urlsplit(self.url), path.partition("?")
        full = f"{base.path.rstrip('/')}/{path.lstrip('/')}" if path else base.path
        return urlunsplit((base.scheme, base.netloc, full, "&".join(filter(None, (base.query, query))), ""))
