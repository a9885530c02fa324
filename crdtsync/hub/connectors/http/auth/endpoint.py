"""Asks an OAuth 2 server for tokens."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import parse_qsl, quote_plus

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.http.auth.settings import AccessSettings, OAuth, basic
from crdtsync.hub.connectors.http.auth.tokens import Refused, Tokens, life_of
from crdtsync.hub.connectors.httpclient import HttpClient, NotSent, Response
from crdtsync.support.clock import Clock
from crdtsync.support.extras import install_advice

# The errors of RFC 6749.
ADVICE = {
    "invalid_client": 'Check `client_id` and `client_secret` in `oauth`, or set client_auth = "body"',
    "invalid_grant": "Check `client_id` and `client_secret` in `oauth`",
    "invalid_request": 'Check `params` in `oauth`, or set client_auth = "body"',
    "invalid_scope": "Check `scope` in `oauth`",
    "unauthorized_client": "Allow the client this grant type at the server",
    "unsupported_grant_type": "Allow the client this grant type at the server",
}


def missing_library() -> str:
    """What to do if `oauthlib` is not installed, or else ""."""
    try:
        import oauthlib  # noqa: F401
    except ImportError:
        return f"`oauth` needs oauthlib. {install_advice('oauth')}"
    return ""


def renewed(client: HttpClient, settings: AccessSettings, clock: Clock, old: Tokens) -> Tokens:
    """The tokens after `old`: by its refresh token, the user's password or the client's secret.  Raises NotSent."""
    oauth = settings.oauth
    assert oauth is not None
    headers, body = _request(oauth, _grant(settings, old))
    asked_at = clock.time()
    try:
        response = client.request("POST", oauth.url, headers=headers, body=body.encode(), batch=False)
    except Unavailable as error:
        raise NotSent(f"The login failed: {error}") from None
    answer = _answer(response)
    if not answer.get("access_token") and (answer.get("error") or "access_token" not in answer):
        code = code if (code := str(answer.get("error"))) in ADVICE else ""
        advice = ADVICE.get(code, "Check `url` and the client in `oauth`")
        is_about_user = code == "invalid_grant" and settings.password
        raise Refused(oauth.url, response, "Check `user` and `password`" if is_about_user else advice, code)
    access, refresh = answer["access_token"], old.refresh and str(answer.get("refresh_token") or old.refresh)
    return old.followed_by(access, refresh, asked_at, life_of(access, answer, response, asked_at))


def _grant(settings: AccessSettings, old: Tokens) -> dict[str, str]:
    if old.refresh:
        return {"grant_type": "refresh_token", "refresh_token": old.refresh}
    if settings.password:
        return {"grant_type": "password", "username": settings.user, "password": settings.password}
    return {"grant_type": "client_credentials"}


def _request(settings: OAuth, grant: dict[str, str]) -> tuple[dict[str, str], str]:
    from oauthlib.oauth2.rfc6749.parameters import prepare_token_request

    headers = {
        "accept": "application/json",
        "content-type": "application/x-www-form-urlencoded",
        "user-agent": "crdtsync",
    }
    fields = {**settings.params, "scope": settings.scope or None, **grant}
    if settings.client_secret and settings.client_auth == "basic":
        headers["authorization"] = basic(quote_plus(settings.client_id), quote_plus(settings.client_secret))
    else:
        fields |= {"client_id": settings.client_id, "client_secret": settings.client_secret or None}
    return headers, prepare_token_request(**fields)


def _answer(response: Response) -> dict[str, Any]:
    """oauthlib's parser is not used, since it drops the tokens of an answer with any odd member, such as `error`."""
    text = response.body.decode("utf-8-sig", errors="replace")
    try:
        answer = json.loads(text)
    except ValueError:
        return dict(parse_qsl(text))  # as in drafts of the standard
    return answer if isinstance(answer, dict) else {}
