"""The OAuth 2 login of one system: which access token to send, when to renew it, and who may.

A refresh token may be good for one use, and a second use may revoke the whole login.  So:

- Only the node that runs the system renews it, in one thread at a time.  Commands use the hub's access token.
- A renewal begins only after a write has reached the disk and a standby.  Otherwise its result might be lost.
- New tokens are used only once they have got there too.
- A refusal is never stored, since it could replace the later tokens of a node that returns.
"""

from __future__ import annotations

import math
import threading
from dataclasses import dataclass, field, replace
from functools import cached_property

from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors.http.auth import endpoint
from crdtsync.hub.connectors.http.auth.endpoint import Refused, Tokens
from crdtsync.hub.connectors.http.auth.settings import OAuth
from crdtsync.hub.connectors.http.auth.vault import Damaged, Vault
from crdtsync.hub.connectors.httpclient import HttpClient, NotSent
from crdtsync.hub.kit.waiting import pause

FAILURE_SECONDS = 1  # for which the other threads get the error of a failed renewal, and do not ask themselves
REFUSAL_SECONDS = 300  # the same for a refresh token that was refused


class LoginBelongsToHub(NotSent):
    """A command would have to use up the refresh token that the hub needs."""


@dataclass
class _Shared:
    """What a node's instances of the connector know together.  It changes only under the lock."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    tokens: Tokens | None = None
    is_kept: bool = False  # the tokens are in the vault
    failure: str = ""  # of the last attempt to renew them
    failure_until: float = -math.inf  # by the monotonic clock
    server_waits_until: float = -math.inf  # the same, from Retry-After


class Login:
    def __init__(self, connector: Connector, settings: OAuth, client: HttpClient) -> None:
        self._connector, self._settings, self._client, self._clock = connector, settings, client, connector.clock
        self._shared = connector.stored_notes.shared("login", _Shared)

    @property
    def may_renew(self) -> bool:
        return self._runs_system or not (self._settings.refresh_token and self._settings.rotates)

    def tokens(self, instead_of: Tokens | None = None) -> Tokens:
        """Tokens to use now.  `instead_of`: the API may have refused these.  Raises NotSent."""
        with self._shared.lock:
            try:
                if self._is_due(self._shared.tokens, instead_of):
                    self._catch_up()
                if self._is_due(self._shared.tokens, instead_of):
                    self._renew()
                self._keep()
            except NotSent:
                raise
            except Unavailable as error:
                raise NotSent(f"The login cannot be stored. {error}") from None
            tokens = self._shared.tokens
        assert tokens is not None
        if not tokens.access:
            raise NotSent("The login failed: the access token is not printable text. Check `url` in `oauth`.")
        return tokens

    @property
    def _runs_system(self) -> bool:
        term = self._connector.term
        return term is not None and term.name.endswith(f"/{self._connector.system.name}")

    @cached_property
    def _vault(self) -> Vault | None:
        """Client credentials need none: they get another token at any time."""
        first = self._settings.refresh_token
        return Vault(self._connector.stored_notes, first) if first else None

    def _is_due(self, tokens: Tokens | None, refused: Tokens | None) -> bool:
        return tokens is None or tokens == refused or not tokens.access or self._clock.time() >= tokens.renew_at

    def _catch_up(self) -> None:
        """Take the stored tokens if they are later, as after a start or when another node has run the system."""
        shared, settings = self._shared, self._settings
        try:
            stored = self._vault.load() if self._vault else None
        except Damaged:
            raise NotSent(self._asks_for_login("The stored refresh token is damaged.")) from None
        if shared.tokens is None:
            # The hub renews at once, so that a wrong refresh token shows while somebody is watching.
            shared.tokens = Tokens("" if self.may_renew else settings.access_token, settings.refresh_token)
        if stored is not None and stored.generation > shared.tokens.generation:
            self._take(stored)

    def _take(self, tokens: Tokens) -> None:
        self._shared.tokens, self._shared.is_kept, self._shared.failure_until = tokens, False, -math.inf

    def _keep(self) -> None:
        shared = self._shared
        if self._vault and self._runs_system and shared.tokens and shared.tokens.generation and not shared.is_kept:
            self._catch_up()  # a successor may have gone on while this node was frozen
            self._vault.keep(shared.tokens)
            shared.is_kept = True

    def _renew(self) -> None:
        shared, now = self._shared, self._clock.monotonic()
        if not self.may_renew:
            raise LoginBelongsToHub(
                f"{self._connector.system.name} was not read: there is no valid access token, and getting one would "
                "use up the refresh token that the hub needs. Set `access_token` in `oauth`, or rotates = false if the "
                "server keeps its refresh tokens. `hub plan` and `hub reconcile` can also use a running hub's token."
            )
        if now < shared.failure_until:
            raise NotSent(shared.failure, retry_after=max(shared.server_waits_until - now, 0))
        if self._vault and self._runs_system:
            self._keep()
            self._vault.prove_writable(self._clock.time())
            self._catch_up()
            pause(0, self._clock)  # the role may have ended meanwhile
        assert shared.tokens is not None
        try:
            self._take(endpoint.renewed(self._client, self._settings, self._clock, shared.tokens))
        except NotSent as error:
            raise self._failed(error) from None

    def _failed(self, error: NotSent) -> NotSent:
        shared, now = self._shared, self._clock.monotonic()
        assert shared.tokens is not None
        shared.tokens = replace(shared.tokens, renew_at=0)  # or the threads would differ on whether the login works
        shared.failure, seconds = str(error), max(error.retry_after, FAILURE_SECONDS)
        if self._vault and isinstance(error, Refused) and error.status in (400, 401, 403):
            if error.code == "invalid_grant":
                reason = "Its refresh token has expired, was revoked or used elsewhere, or was lost during a renewal"
                shared.failure, seconds = self._asks_for_login(f"{reason}: {error.answer}."), REFUSAL_SECONDS
            elif error.code in ("", "invalid_request"):  # as some servers answer to a revoked token
                shared.failure += f" If nothing has changed there, {self._asks_for_login('')}"
        shared.failure_until, shared.server_waits_until = now + seconds, now + error.retry_after
        return NotSent(shared.failure, retry_after=error.retry_after)

    def _asks_for_login(self, reason: str) -> str:
        name = self._connector.system.name
        remedy = (
            f"Log in at the provider again, set the new `refresh_token` in `oauth` of [systems.{name}], and restart"
        )
        return " ".join(filter(None, (f"{name} needs a new login.", reason, f"{remedy} the hub.")))
