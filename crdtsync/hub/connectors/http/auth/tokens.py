"""The tokens that a login gives, how long they last, and a server's refusal to give any."""

from __future__ import annotations

import base64
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from typing import Any

from crdtsync.hub.connectors.http.auth.settings import fits_header
from crdtsync.hub.connectors.httpclient import NotSent, Response, without_secrets
from crdtsync.hub.kit import jsontext

RENEW_EARLY_MAX = 60  # seconds before a token expires; at most a quarter of its life


@dataclass(frozen=True)
class Tokens:
    """The vault stores exactly these fields."""

    access: str = field(repr=False)
    refresh: str = field(default="", repr=False)
    issued_at: float = 0  # by the time of day, like the next
    renew_at: float = math.inf
    generation: int = 0  # the number of renewals since the token of the hub file

    @property
    def usable_until(self) -> float:
        """Just before the access token expires, so that a request does not expire on its way."""
        rest = min((self.renew_at - self.issued_at) / 3, RENEW_EARLY_MAX)
        return self.renew_at + max(rest - 1, rest / 2)

    def followed_by(self, access: Any, refresh: str, asked_at: float, life: float) -> Tokens:
        """An access token that cannot be sent is left empty, since the refresh token must be kept anyway."""
        access = access if isinstance(access, str) and fits_header(access) else ""
        return Tokens(access, refresh, asked_at, asked_at + life - min(life / 4, RENEW_EARLY_MAX), self.generation + 1)


class Refused(NotSent):
    """The server has answered without tokens.  Its text is never shown, since some servers quote what they got."""

    def __init__(self, url: str, response: Response, advice: str, code: str = "") -> None:
        """`code` is an error of RFC 6749."""
        self.code, self.is_denial = code, response.status in (400, 401, 403)
        self.answer = f"{without_secrets(url)} answered {response.status}" + (f" ({code})" if code else "")
        if response.status == 429 or response.status >= 500:
            advice = "The server is busy or down"
        super().__init__(
            f"The login failed: {self.answer}, without a token. {advice}.", retry_after=response.retry_after
        )


def life_of(access: Any, answer: Mapping[str, Any], response: Response, now: float) -> float:
    """The seconds for which an access token is valid: as the answer says, or as a JWT says.  Infinite if unknown."""
    stated = _positive(answer.get("expires_in", answer.get("expiresIn")))
    return stated or _life_of_jwt(str(access), response, now) or math.inf


def expiry_of(token: str) -> float:
    """The time at which a JWT expires.  0 for any other token."""
    try:
        _, payload, _ = token.split(".")
        return _positive(jsontext.loads(base64.urlsafe_b64decode(payload + "==")).get("exp"))
    except (ValueError, AttributeError):
        return 0


def _life_of_jwt(token: str, response: Response, now: float) -> float:
    expires_at = expiry_of(token)
    try:  # by the server's clock, which the header has in whole seconds
        return _positive(expires_at - parsedate_to_datetime(response.headers.get("date", "")).timestamp() - 1)
    except ValueError:
        return _positive(expires_at - now)


def _positive(value: Any) -> float:
    """0 for anything but a positive number."""
    try:
        number = float(value)
    except (TypeError, ValueError, OverflowError):
        return 0
    return number if number > 0 else 0
