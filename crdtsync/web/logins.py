"""Finds out who sent a request: from a bearer token, a session cookie or a client certificate, in that order.

A page of another origin has only the bearer token, because a browser adds the other two by itself.
"""

from __future__ import annotations

import hashlib
import secrets
import ssl
import threading
import time
from typing import NamedTuple

from starlette.requests import Request

from crdtsync.access import ANONYMOUS, Guard, Principal, Unauthenticated
from crdtsync.listener.asgi import PEER_CERTIFICATE
from crdtsync.security.identity import Identity, client_in
from crdtsync.web.sites import is_cross_origin

COOKIE = "crdtsync_session"
SESSION_SECONDS = 12 * 3600
SESSIONS_PER_TOKEN = 32  # one more login ends the oldest


class Session(NamedTuple):
    principal: Principal
    ends: float


class Logins:
    """The sessions of one server. They are kept in memory, and hold no rights: each check uses the current policy."""

    def __init__(self) -> None:
        self._sessions: dict[bytes, Session] = {}  # by the hash of the cookie, oldest first
        self._lock = threading.Lock()

    def principal(self, guard: Guard, request: Request) -> Principal:
        """Return the caller, who is anonymous without credentials. Raises Unauthenticated for bad ones."""
        address = address_of(request)
        if token := bearer_token(request):
            return guard.authenticate(token=token, address=address)
        if is_cross_origin(request.headers):
            return ANONYMOUS._replace(address=address)
        session = self._sessions.get(_session_id(request))
        if session is not None and time.time() < session.ends:
            guard.check_valid(who := session.principal._replace(address=address))
            return who
        if (identity := _certified(request)) is not None:
            return guard.authenticate(identity=identity, address=address)
        return ANONYMOUS._replace(address=address)

    def begin(self, who: Principal) -> str:
        """Start a session and return the value of its cookie."""
        secret, now = secrets.token_urlsafe(32), time.time()
        with self._lock:
            kept = {id: session for id, session in self._sessions.items() if now < session.ends}
            same = [id for id, session in kept.items() if session.principal.token_id == who.token_id]
            if len(same) >= SESSIONS_PER_TOKEN:
                del kept[same[0]]
            self._sessions = kept | {_hash(secret): Session(who, now + SESSION_SECONDS)}
        return secret

    def end(self, request: Request) -> Session | None:
        """End the request's session, if it has one, and return it."""
        with self._lock:
            return self._sessions.pop(_session_id(request), None)


def address_of(request: Request) -> str:
    """Return the caller's address, for the audit log."""
    return request.client.host if request.client else ""


def bearer_token(request: Request) -> str:
    """Return the token in the Authorization header, or ""."""
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    return token.strip() if scheme.lower() == "bearer" else ""


def cookie_name(request: Request) -> str:
    """Browsers share cookies between the ports of a host, so the name includes the port, and each node has its own."""
    port = request.headers.get("host", "").rpartition(":")[2]
    return f"{COOKIE}_{port}" if port.isascii() and port.isdigit() else COOKIE


def _session_id(request: Request) -> bytes:
    return _hash(request.cookies.get(cookie_name(request), ""))


def _hash(secret: str) -> bytes:
    return hashlib.sha256(secret.encode()).digest()


def _certified(request: Request) -> Identity | None:
    """Return the identity in the client's certificate. Raises BadIdentity or Unauthenticated."""
    certificate = request.scope["state"].get(PEER_CERTIFICATE)
    if certificate is None:
        return None
    if time.time() > ssl.cert_time_to_seconds(certificate["notAfter"]):  # the connection is older
        raise Unauthenticated("The client certificate has expired.", hint="Renew it with `crdtsync tls client`.")
    return client_in(certificate)
