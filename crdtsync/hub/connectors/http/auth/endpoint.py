"""Asks an OAuth 2 server for tokens.  `oauthlib` writes the request and reads the response."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote_plus

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.http.auth.settings import OAuth, basic, fits_header
from crdtsync.hub.connectors.httpclient import HttpClient, NotSent, Response, without_secrets
from crdtsync.support.clock import Clock

RENEW_EARLY_MAX = 60  # seconds before a token expires; at most a quarter of its life
# The errors of RFC 6749.  No other text of a response is shown, because some servers quote the token that they got.
ADVICE = {
    "invalid_client": 'Check `client_id` and `client_secret` in `oauth`, or set client_auth = "body"',
    "invalid_grant": "Check `client_id` and `client_secret` in `oauth`",
    "invalid_request": 'Check `params` in `oauth`, or set client_auth = "body"',
    "invalid_scope": "Check `scope` in `oauth`",
    "unauthorized_client": "Allow the client this grant type at the server",
    "unsupported_grant_type": "Allow the client this grant type at the server",
}


@dataclass(frozen=True)
class Tokens:
    access: str = field(repr=False)
    refresh: str = field(default="", repr=False)
    issued_at: float = 0  # by the time of day, like the next
    renew_at: float = math.inf
    generation: int = 0  # the number of renewals since the token of the hub file


class Refused(NotSent):
    """The server has answered without tokens.  `code` is its error, if that is a key of `ADVICE`."""

    def __init__(self, url: str, response: Response, code: str) -> None:
        self.status, self.code = response.status, code
        self.answer = f"{without_secrets(url)} answered {response.status}" + (f" ({code})" if code else "")
        is_busy = response.status == 429 or response.status >= 500
        advice = "The server is busy or down" if is_busy else ADVICE.get(code, "Check `url` and the client in `oauth`")
        super().__init__(
            f"The login failed: {self.answer}, without a token. {advice}.", retry_after=response.retry_after
        )


def missing_library() -> str:
    """What to do if `oauthlib` is not installed, or else ""."""
    try:
        import oauthlib  # noqa: F401
    except ImportError:
        return "`oauth` needs oauthlib. Install it with the extra: pip install 'crdtsync[oauth]'."
    return ""


def renewed(client: HttpClient, settings: OAuth, clock: Clock, old: Tokens) -> Tokens:
    """The tokens after `old`: by its refresh token, or by the client's credentials if it has none.  Raises NotSent."""
    headers, body = _request(settings, old.refresh)
    asked_at = clock.time()
    try:
        response = client.request("POST", settings.url, headers=headers, body=body.encode(), batch=False)
    except Unavailable as error:
        raise NotSent(f"The login failed: {error}") from None
    answer = _answer(settings, response)
    life = answer.get("expires_in") or math.inf
    access = answer["access_token"]
    return Tokens(
        access if isinstance(access, str) and fits_header(access) else "",  # the refresh token must be kept anyway
        old.refresh and str(answer.get("refresh_token") or old.refresh),
        asked_at,
        asked_at + life - min(life / 4, RENEW_EARLY_MAX),
        old.generation + 1,
    )


def _request(settings: OAuth, refresh_token: str) -> tuple[dict[str, str], str]:
    from oauthlib.oauth2.rfc6749.parameters import prepare_token_request

    headers = {
        "accept": "application/json",
        "content-type": "application/x-www-form-urlencoded",
        "user-agent": "crdtsync",
    }
    fields = {**settings.params, "scope": settings.scope or None, "refresh_token": refresh_token}
    if settings.client_secret and settings.client_auth == "basic":
        headers["authorization"] = basic(quote_plus(settings.client_id), quote_plus(settings.client_secret))
    else:
        fields |= {"client_id": settings.client_id, "client_secret": settings.client_secret or None}
    return headers, prepare_token_request("refresh_token" if refresh_token else "client_credentials", **fields)


def _answer(settings: OAuth, response: Response) -> dict[str, Any]:
    """The scope is not passed on, since oauthlib would then drop the tokens of a server that grants another."""
    from oauthlib.oauth2 import OAuth2Error
    from oauthlib.oauth2.rfc6749.parameters import parse_token_response

    try:
        return dict(parse_token_response(response.body.decode("utf-8-sig")))
    except OAuth2Error as error:
        code = str(error.error)
    except (ValueError, TypeError, AttributeError, OverflowError):  # not the object that the standard describes
        code = ""
    raise Refused(settings.url, response, code if code in ADVICE else "")
