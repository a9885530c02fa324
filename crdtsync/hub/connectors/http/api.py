"""Sends one request to a system's API: with its credentials, within its budget, and only to its host."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from functools import cached_property, partial
from urllib.parse import quote, quote_plus, unquote_plus, urlencode, urlsplit

from crdtsync.hub.connector import Connector, Problem, Unavailable
from crdtsync.hub.connectors.http.auth import endpoint, password
from crdtsync.hub.connectors.http.auth.login import Login, LoginBelongsToHub
from crdtsync.hub.connectors.http.auth.settings import AccessSettings, basic
from crdtsync.hub.connectors.http.auth.tokens import Tokens, expiry_of
from crdtsync.hub.connectors.http.budget import PATIENCE, RequestBudget
from crdtsync.hub.connectors.httpclient import HttpClient, NotSent, Response, without_secrets
from crdtsync.hub.kit.terms import require_current_term

__all__ = ["JUST_NOW", "Api", "LoginBelongsToHub", "NotSent"]

ATTEMPTS = 6  # of a throttled request
FRESH_SECONDS = 60  # for which a new access token is usually taken to be valid, whatever the API answers
JUST_NOW = 2  # seconds: the same where a lapsed password login could do harm.  It bounds the rate of logins
SECRET_LENGTH_MIN = 4  # hiding anything shorter would garble a response
# In the name of a header.
CREDENTIAL = re.compile(r"access|auth|cookie|credential|jwt|key|login|pass|secret|session|token")


class Api:
    """It belongs to one instance of the connector.  The login and the budget are shared with the others."""

    def __init__(self, connector: Connector) -> None:
        self._connector, self._settings = connector, connector.settings
        ca_file = self._settings.ca_file and str(connector.folder / self._settings.ca_file)
        self._client = HttpClient(timeout=self._settings.timeout, ca_file=ca_file)
        self._sent: Tokens | None = None  # with the last request
        self._replacement: Tokens | None = None  # the tokens that `has_fresh_token` last accepted as new

    def problems(self) -> list[Problem]:
        """For `Connector.validate`."""
        advice = endpoint.missing_library() if self._settings.oauth else ""
        return [Problem(advice, key="oauth")] if advice else []

    def request(
        self, method: str, url: str, *,
        headers: Mapping[str, str] | None = None, body: bytes | None = None, batch: bool = True,
    ) -> Response:  # fmt: skip
        """The response, whatever its status.  It is sent again after 401 with a new token, and after a short 429.

        Raises Unavailable if there is no response, and NotSent if the request has certainly had no effect.
        """
        self._require_own_host(url)
        clock, refused, attempt = self._connector.clock, None, 0
        began = clock.monotonic()
        while True:
            self._wait_for_turn()
            if method != "GET":
                require_current_term()  # a batch takes many requests, and the node may have stood still during one
            sent = {**self._settings.request_headers(), **self._authorization(refused), **(headers or {})}
            response = self._client.request(method, self._with_keys(url), headers=sent, body=body, batch=batch)
            if response.status == 401 and self._login is not None and refused is None:
                refused = self._sent
                continue
            if response.status == 403 and self.may_hide_lapse and refused is None:
                refused = self._sent
                if self.renew(JUST_NOW):
                    continue
                refused = None
            wait, attempt = self._throttled_for(method, response, attempt), attempt + 1
            if wait:
                self._budget.hold(wait)
            # Outside a hub, the caller of a write decides whether to wait.
            repeats = response.status == 429 and wait and (method == "GET" or self._connector.term is not None)
            if not repeats or attempt == ATTEMPTS or clock.monotonic() + wait - began > PATIENCE:
                return self._without_credentials(response, sent)

    def request_without(
        self, credential: str, method: str, url: str, *, headers: Mapping[str, str], body: bytes | None = None
    ) -> Response:
        """Like `request`, without one of the `credentials`, and only once."""
        self._require_own_host(url)
        self._wait_for_turn()
        sent = {name: value for name, value in self._settings.request_headers().items() if name != credential}
        sent |= {"cache-control": "no-cache", **headers}
        return self._client.request(method, self._with_keys(url, without=credential), headers=sent, body=body)

    @property
    def credentials(self) -> list[str]:
        """The names of the headers and query parameters that may lapse.  Beside a login, a key names the program."""
        settings, headers = self._settings, self._settings.request_headers()
        if "authorization" in headers or settings.user or settings.password or settings.oauth:
            return ["authorization"]
        return [*filter(CREDENTIAL.search, headers), *settings.query_keys]

    @property
    def login_check_url(self) -> str:
        """Empty if the setting is."""
        check: str = self._settings.login_check
        return self._settings.url_of(check) if check and "://" not in check else check

    def renew(self, fresh_seconds: float = FRESH_SECONDS) -> bool:
        """For an answer that may be due to a revoked token, such as an empty list.  Returns whether to ask again.

        That is so unless the last request had a fresh token, or there is no way to get another.  Raises NotSent.
        """
        if self._has_expired:
            raise NotSent(
                f"The token of {self._connector.system.name} has expired. Replace it, or set `login`, so that the hub "
                "gets its own."
            )
        login, sent = self._login, self._sent
        if login is None or sent is None:
            return False
        is_old = self._connector.clock.time() - sent.issued_at >= fresh_seconds
        return login.tokens(instead_of=sent if is_old else None, is_doubt=True) != sent

    def has_fresh_token(self, doubted: int) -> bool:
        """Log in again if necessary, and return whether the next answer cannot be about a lapsed token.

        `doubted` is the `login_number` of the answer that a lapsed token may explain.  Even a new token may have been
        revoked, so that one is replaced.  Its replacement is trusted for `JUST_NOW`, which bounds the rate of logins.
        """
        if self._login is None:
            return False
        if self.may_hide_lapse and self._sent != self._replacement:
            if self.login_number == doubted and not self.renew(0):
                return False
            self._replacement = self._login.tokens()
            return True
        began = self._connector.clock.time()
        self.renew(JUST_NOW)
        return self._login.tokens().issued_at > began - JUST_NOW

    @property
    def has_young_token(self) -> bool:
        """Whether the last request had one that the hub has only just got."""
        return self._sent is not None and self._connector.clock.time() - self._sent.issued_at < FRESH_SECONDS

    @property
    def logs_in(self) -> bool:
        """Whether the hub gets its tokens itself."""
        return self._login is not None

    @property
    def may_hide_lapse(self) -> bool:
        """Whether to `renew` at the first sign of a lapsed token.  With OAuth, that sign should be a 401."""
        return bool(self._settings.login) or self._has_expired

    @property
    def _has_expired(self) -> bool:
        """Whether the file's token is a JWT, and says so."""
        token = self._settings.request_headers().get("authorization", "").rpartition(" ")[2]
        return 0 < expiry_of(token) < self._connector.clock.time()

    @property
    def login_number(self) -> int:
        """It grows when a request has a later token than the one before."""
        return self._sent.generation if self._sent else 1

    def without_keys(self, url: str) -> str:
        """For a link of the API that is to be stored, since it may repeat the `query_keys` of the request."""
        if not (keys := self._settings.query_keys):
            return url
        parts = urlsplit(url)
        kept = [pair for pair in parts.query.split("&") if unquote_plus(pair.partition("=")[0]) not in keys]
        return parts._replace(query="&".join(kept)).geturl()

    def has_key_in(self, text: bytes) -> bool:
        """Whether it may have a link with one of the `query_keys`."""
        return any(f"{quote_plus(name)}=".encode() in text for name in self._settings.query_keys)

    def close(self) -> None:
        self._client.close()

    # The hub gives a connector its notes and its clock only after it has made it.

    @cached_property
    def _login(self) -> Login | None:
        connector, settings = self._connector, self._settings
        if settings.login:
            return Login(
                connector, partial(password.logged_in, self._client, settings, connector.clock, self._with_keys)
            )
        if settings.oauth:
            return Login(connector, partial(endpoint.renewed, self._client, settings, connector.clock))
        return None

    @cached_property
    def _budget(self) -> RequestBudget:
        connector, per_minute = self._connector, self._settings.requests_per_minute
        return connector.stored_notes.shared(
            "request budget", lambda: RequestBudget(connector.system.name, per_minute, connector.clock)
        )

    def _require_own_host(self, url: str) -> None:
        if urlsplit(url)[:2] != urlsplit(self._settings.url)[:2]:
            raise NotSent(f"The API links to {without_secrets(url)}. Credentials are sent only to the host in `url`.")

    def _wait_for_turn(self) -> None:
        try:
            self._budget.wait_for_turn()
        except Unavailable as error:
            raise NotSent(str(error), retry_after=error.retry_after) from None

    def _authorization(self, refused: Tokens | None) -> dict[str, str]:
        settings: AccessSettings = self._settings
        if self._login is not None:
            self._sent = self._login.tokens(instead_of=refused)
            return settings.header_with(self._sent.access)
        return {"authorization": basic(settings.user, settings.password)} if settings.user or settings.password else {}

    def _with_keys(self, url: str, *, without: str = "") -> str:
        if not self._settings.query_keys:
            return url
        keys = {name: value for name, value in self._settings.query_keys.items() if name != without}
        parts = urlsplit(self.without_keys(url))
        return parts._replace(query="&".join(filter(None, (parts.query, urlencode(keys))))).geturl()

    @staticmethod
    def _throttled_for(method: str, response: Response, attempt: int) -> float:
        """A poll that fails starts again at its first page, so a read waits even if the API names no time."""
        if response.status == 429 and method == "GET":
            return response.retry_after or 2.0**attempt
        return response.retry_after if response.status in (429, 503) else 0

    def _without_credentials(self, response: Response, headers: Mapping[str, str]) -> Response:
        """Messages quote the body of an error, which may quote the request.  The hub hides only the file's secrets."""
        if response.status < 300:
            return response
        secrets = [headers.get("authorization", "").rpartition(" ")[2], *self._settings.query_keys.values()]
        secrets += [self._sent.access] if self._sent else []
        secrets += [] if self._settings.password else [self._settings.user]  # some APIs take their key as the user
        for secret in (secret for secret in secrets if len(secret) >= SECRET_LENGTH_MIN):
            in_json = json.dumps(secret)[1:-1].replace("/", "\\/")
            for form in (secret, in_json, quote(secret, safe=""), quote_plus(secret)):
                response.body = response.body.replace(form.encode(), b"***")
        return response
