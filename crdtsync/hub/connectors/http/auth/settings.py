"""The keys of an HTTP system that say how to log in, and how many requests it may get."""

from __future__ import annotations

import base64
from typing import Annotated, Literal
from urllib.parse import urlsplit

from msgspec import Meta

from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.spec import Table


def basic(user: str, password: str) -> str:
    """The value of an Authorization header."""
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def fits_header(token: str) -> bool:
    return token.isascii() and token.isprintable()


class OAuth(Table, kw_only=True):
    """The table `oauth` of a system."""

    url: str  # of the token endpoint
    client_id: str
    client_secret: str = ""
    client_auth: Literal["basic", "body"] = "basic"
    scope: str = ""
    params: dict[str, str] = {}
    refresh_token: str = ""
    rotates: bool = True
    access_token: str = ""

    def __post_init__(self) -> None:
        if not (self.client_secret or self.refresh_token):
            raise ValueError("Add `client_secret` for client credentials, or `refresh_token` for a user's login")
        if self.access_token and not self.refresh_token:
            raise ValueError("`access_token` goes with `refresh_token`. A token that never changes is `token`")
        if not fits_header(self.access_token):
            raise ValueError("`access_token` must be printable ASCII on one line")
        if "@" in urlsplit(self.url).netloc:
            raise ValueError("`url` must not hold credentials. Use `client_id` and `client_secret`")
        if taken := self.params.keys() & {"grant_type", "client_id", "client_secret", "refresh_token", "scope"}:
            raise ValueError(f"The hub sends `{min(taken)}` itself. Remove it from `params`")


class AccessSettings(Table, kw_only=True):
    """The base of `HttpSettings`, which has `token`, `headers` and `insecure`."""

    user: Annotated[str, about("For basic authentication.")] = ""
    password: Annotated[str, about("For basic authentication.")] = ""
    query_keys: Annotated[
        dict[str, str], about('Secret query parameters of every request, such as `{ api_key = "${KEY}" }`.')
    ] = {}
    oauth: Annotated[OAuth | None, about("A table for [OAuth 2](http-login.md#oauth-2).")] = None
    requests_per_minute: Annotated[
        float, Meta(ge=0), about("The [budget](http-login.md#request-budget) of all flows.", default="no limit")
    ] = 0

    def check_access(self, headers: dict[str, str], *, insecure: bool) -> None:
        """`headers` are those of every request, with names in lower case.  Raises ValueError."""
        has_basic = bool(self.user or self.password)
        if ("authorization" in headers) + has_basic + (self.oauth is not None) > 1:
            raise ValueError("Use only one of `token`, `user` with `password`, `oauth` and an Authorization header")
        if ":" in self.user:
            raise ValueError("Basic authentication allows no colon in `user`. Put the password into `password`")
        if self.oauth is not None:
            check_url("oauth.url", self.oauth.url, insecure=insecure)

    @property
    def logs_in(self) -> bool:
        """Whether these keys have any credentials."""
        return bool(self.user or self.password or self.query_keys or self.oauth)
