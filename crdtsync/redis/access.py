"""Applies the node's access control to Redis commands. Every decision uses the present policy."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import takewhile
from typing import TYPE_CHECKING, Protocol

from crdtsync.access import READ, WRITE, Principal, Scope, guard_of
from crdtsync.errors import Denied, InvalidKey, StartingOver, Unauthenticated
from crdtsync.redis import names
from crdtsync.redis.commands.spec import Command
from crdtsync.redis.database import Database
from crdtsync.redis.limits import NAME_BYTES_MAX
from crdtsync.redis.parser import Request
from crdtsync.security.loopback import way_in

if TYPE_CHECKING:
    from crdtsync.node.node import Node

CHANNELS = "redis-channels"  # roles treat a channel as a key of this bucket
USE_AUTH = "Give the client a token from `crdtsync access token create USER` as its password."


class Caller(Protocol):
    """This is the part of a session that access control uses."""

    who: Principal
    certified: Principal | None
    certified_until: float
    address: str
    distrust: str
    database: Database
    requests: deque[Request]


class Access:
    """With `needs_login`, which is set beyond loopback, it refuses every client while access control is off."""

    def __init__(self, node: Node, needs_login: bool) -> None:
        self.guard, self._needs_login = guard_of(node), needs_login
        self._way_in = way_in(node.config, "which is the client's password")

    @property
    def is_open(self) -> bool:
        """Whether every client may do everything, unless its session has a `distrust`."""
        return not (self._needs_login or self.guard.enabled)

    # -- authentication

    def log_in(self, session: Caller, user: bytes, token: bytes) -> bool:
        """Make the owner of a token the session's user. Returns False if the token is not valid, or not that user's."""
        self._check_ready()
        try:
            who = self.guard.authenticate(token=token.decode(errors="replace"), address=session.address)
        except Unauthenticated:
            return False
        if self.guard.enabled and user not in (b"", b"default", who.name.encode()):
            self.guard.audit.count(who, "authenticate", "", "denied", detail="The token is another user's.")
            return False
        session.who = who
        return True

    def is_stranger(self, session: Caller) -> bool:
        """Return whether a session has yet to authenticate."""
        return session.who.via == "none" and (bool(session.distrust) or not self.is_open)

    def check_own_user(self, session: Caller) -> None:
        """Raise Denied for another user of the machine, while no login would keep that user out."""
        if session.distrust and not self.guard.enabled:
            raise Denied(session.distrust, hint=self._way_in, changed="")

    def check_user(self, session: Caller) -> None:
        """Raise Denied unless the session may use the commands that name no key."""
        if self.is_open:
            return
        self._check_ready()
        if _has_expired(session):
            raise Unauthenticated("The client certificate has expired.", hint="Renew it with `crdtsync tls client`.")
        try:
            self.guard.check_user(session.who, "redis")
        except Unauthenticated as error:
            message = "Authentication required." if session.who.via == "none" else error.message
            raise Unauthenticated(message, hint=USE_AUTH, changed="") from None

    def _check_ready(self) -> None:
        if self.guard.registry.awaited:
            raise StartingOver("The node is joining a cluster, and does not have its access rules yet.")
        if self._needs_login and not self.guard.enabled:
            raise Denied(
                "Access control is off, so this address, which is not a loopback address, serves no client.",
                hint="Create a user with `crdtsync access user add`, then run `crdtsync access enable`.",
            )

    # -- authorization

    def permitted(self, session: Caller, commands: Iterator[Command]) -> Iterator[Command]:
        """Return the commands of the session's leading requests, and stop before one that may be refused."""
        if not self.guard.enabled or _has_expired(session):
            return iter(())
        database = session.database
        readable, writable = (self.guard.scope(session.who, database.name, action) for action in (READ, WRITE))
        if readable.allows("") and writable.allows(""):
            return commands
        if not (readable.prefixes or writable.prefixes):  # such as before AUTH, when MULTI must be refused too
            return iter(())

        def allows(scope: Scope, keys: list[bytes]) -> bool:
            try:
                return all(scope.allows(_name(database, key)) for key in keys)
            except InvalidKey:
                return False

        def is_permitted(command: Command, request: Request) -> bool:
            is_complete = len(request) in command.lengths
            return (
                is_complete and allows(readable, command.read(request)) and allows(writable, command.written(request))
            )

        pairs = zip(commands, session.requests, strict=False)
        return (command for command, _ in takewhile(lambda pair: is_permitted(*pair), pairs))

    def check_keys(self, session: Caller, command: Command, request: Request) -> None:
        """Raise Denied unless the user may read and write the keys that a command names."""
        database = session.database
        for action, keys in ((WRITE, command.written(request)), (READ, command.read(request))):
            for key in keys:
                self.guard.check(session.who, action, database.name, _name(database, key))

    def allows(self, session: Caller, command: Command, request: Request) -> bool:
        """Return whether the user's roles permit a command. A refusal is no denial for the audit log."""
        database = session.database
        try:
            needs = [(WRITE, _name(database, key)) for key in command.written(request)]
            needs += [(READ, _name(database, key)) for key in command.read(request)]
        except InvalidKey:
            return False
        if command.name in ("FLUSHDB", "FLUSHALL"):
            needs.append((WRITE, ""))
        return all(self.guard.allows(session.who, action, database.name, name) for action, name in needs)

    def check_flush(self, session: Caller, database: Database) -> None:
        """Raise Denied unless the user may delete every key."""
        if not self.guard.allows(session.who, WRITE, database.name, ""):
            raise self.guard.denied(session.who, WRITE, database.name, "*")

    def check_channel(self, session: Caller, action: str, channel: bytes) -> None:
        """Raise Denied unless the user may READ or WRITE a channel, and InvalidKey if its name is too long."""
        self.guard.check(session.who, action, CHANNELS, name := _name(session.database, channel))
        if action == WRITE:
            self.guard.wrote(session.who, CHANNELS, name)

    def check_channels_under(self, session: Caller, start: bytes) -> None:
        """Raise Denied unless the user may read some channel whose name begins with `start`."""
        self.guard.readable(session.who, CHANNELS, names.common_start(start, session.database.name_max).decode())

    def may_hear(self, session: Caller, channel: bytes) -> bool:
        """Return whether a subscriber gets a message. Its roles may have changed since it subscribed."""
        if not self.guard.enabled:
            return self.is_open and not session.distrust
        name = _name(session.database, channel)
        return not _has_expired(session) and self.guard.allows(session.who, READ, CHANNELS, name)

    def readable(self, session: Caller) -> Callable[[str], bool]:
        """Return the filter for a listing of names. Raises Denied if the user may read none."""
        return self.guard.readable(session.who, session.database.name).allows

    def wrote(self, session: Caller, commands: Iterable[tuple[Command, Request]]) -> None:
        """Record commands in the audit log, by the first key that they write, as for a batch."""
        keys = (key for command, request in commands for key in command.written(request))
        if self.guard.enabled and (key := next(keys, None)) is not None:
            self.guard.wrote(session.who, session.database.name, _name(session.database, key[:NAME_BYTES_MAX]))


def _has_expired(session: Caller) -> bool:
    return session.who is session.certified and time.time() > session.certified_until


def _name(database: Database, key: bytes) -> str:
    return names.key_name(key, database.name_max).decode()
