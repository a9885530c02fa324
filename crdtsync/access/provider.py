"""Verifies the JSON Web Tokens of the application's identity provider. Needs the `login` extra.

No error quotes a token or a part of one, because errors reach the audit log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from crdtsync.access.claims import Claims, values_of
from crdtsync.access.policy import SUBJECT_BYTES, Login
from crdtsync.errors import ConfigError, ProviderUnavailable, Unauthenticated
from crdtsync.support.extras import install_advice

try:
    import jwt

    from crdtsync.access import key_set
except ImportError as missing:
    raise ConfigError(
        "login_keys needs the packages PyJWT and urllib3.",
        hint=install_advice("login"),
    ) from missing

TOKEN_BYTES_MAX = 16 * 1024
CLOCK_SKEW = 60  # seconds by which a token may seem to be from the future
EXPIRY_MAX = 1e11  # a Unix time beyond it is in milliseconds, and would never come
OUTCOMES = ("verified", "invalid", "unavailable")
MALFORMED = "The token is not a valid JSON Web Token."
REASONS: dict[type[Exception], str] = {
    jwt.InvalidIssuerError: "The token's issuer (iss) is not this node's login_issuer.",
    jwt.ImmatureSignatureError: "The token is not valid yet by this node's clock.",
}


class Provider:
    """One identity provider. Its methods run on an event loop. `outcomes` counts the tokens by OUTCOMES."""

    def __init__(self, keys: str, issuer: str, audiences: Sequence[str], role_claims: Sequence[str]) -> None:
        self.keys = key_set.KeySet(keys)
        self.outcomes = dict.fromkeys(OUTCOMES, 0)
        self._issuer, self._audiences, self._role_claims = issuer, set(audiences), role_claims

    async def verify(self, token: str) -> Login:
        """Return what a token says. The guard checks its expiry, as it must again later.

        Raises Unauthenticated, or ProviderUnavailable if the token cannot be judged for lack of keys.
        """
        try:
            login = self._login_of(self._claims_of(token, await self._keys_for(token)))
        except Unauthenticated:
            self.outcomes["invalid"] += 1
            raise
        except ProviderUnavailable:
            self.outcomes["unavailable"] += 1
            raise
        self.outcomes["verified"] += 1
        return login

    async def _keys_for(self, token: str) -> list[key_set.Key]:
        key_id, algorithm = _header_of(token)
        if keys := self.keys.matching(key_id, algorithm):
            return keys
        if (fetch := self.keys.refresh()) is not None:
            try:
                await asyncio.wait_for(asyncio.wrap_future(fetch), 2 * key_set.FETCH_SECONDS)
            except TimeoutError:
                raise ProviderUnavailable("The identity provider has not sent its keys in time.") from None
        if keys := self.keys.matching(key_id, algorithm):
            return keys
        if self.keys.problem:
            raise ProviderUnavailable(self.keys.problem)
        raise Unauthenticated("The token is signed with a key that is not in login_keys.")

    def _claims_of(self, token: str, keys: list[key_set.Key]) -> Claims:
        for key in keys:
            try:
                return jwt.decode(
                    token, key.public, key.algorithms, issuer=self._issuer, leeway=CLOCK_SKEW,
                    options={"require": ["exp", "iss", "sub"], "verify_exp": False, "verify_aud": False},
                )  # fmt: skip
            except jwt.InvalidSignatureError:
                continue
            except jwt.MissingRequiredClaimError as error:
                raise Unauthenticated(f"The token lacks the claim {error.claim}.") from None
            except jwt.PyJWTError as error:
                raise Unauthenticated(REASONS.get(type(error), MALFORMED)) from None
        raise Unauthenticated("The token's signature is wrong.")

    def _login_of(self, claims: Claims) -> Login:
        # Cognito's access tokens have no `aud`, and name the application in `client_id`.
        if self._audiences.isdisjoint(values_of(claims, "aud" if "aud" in claims else "client_id")):
            raise Unauthenticated("The token's audience (aud) is not in this node's login_audience.")
        subject, expires = claims["sub"], claims["exp"]
        if not _is_subject(subject):
            raise Unauthenticated(f"The token's subject (sub) is not printable text of 1 to {SUBJECT_BYTES} bytes.")
        if type(expires) not in (int, float) or not 0 < expires < EXPIRY_MAX:
            raise Unauthenticated("The token's expiry (exp) is not a time in seconds.")
        roles = [role for name in self._role_claims for role in values_of(claims, name)]
        return Login(subject, expires, roles, claims)

    def close(self) -> None:
        """Stop fetching keys."""
        self.keys.close()


def _is_subject(subject: Any) -> bool:
    return isinstance(subject, str) and subject.isprintable() and 1 <= len(subject.encode()) <= SUBJECT_BYTES


def _header_of(token: str) -> tuple[str | None, str]:
    """Return the key id and algorithm that a token names. Raises Unauthenticated."""
    if len(token) > TOKEN_BYTES_MAX:
        raise Unauthenticated(f"The token exceeds {TOKEN_BYTES_MAX:,} bytes.")
    try:
        header = jwt.get_unverified_header(token)
    except (jwt.PyJWTError, ValueError, RecursionError):
        raise Unauthenticated(MALFORMED) from None
    algorithm = header.get("alg")
    if not any(algorithm in each for each in key_set.ALGORITHMS.values()):
        raise Unauthenticated("The token is not signed with an asymmetric algorithm such as RS256 or ES256.")
    return header.get("kid"), str(algorithm)
