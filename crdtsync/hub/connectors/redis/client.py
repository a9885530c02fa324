"""One connection of redis-py.  Its pipelines are bypassed, because they cost several times more per command."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import hiredis
import redis

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.httpclient import without_secrets
from crdtsync.hub.connectors.redis.settings import RedisSettings

Command = tuple[str | bytes | int, ...]

PAGE = 1000  # keys of a scan, or entries of a stream
ADVICE = (
    (redis.AuthenticationError, "Check the user and the password."),
    (redis.exceptions.NoPermissionError, "Grant the user this command and these keys with ACL SETUSER."),
    (redis.ReadOnlyError, "Point `url` at the primary."),
    (redis.OutOfMemoryError, "Raise maxmemory, or set an eviction policy."),
    ((redis.exceptions.AskError, redis.exceptions.ClusterCrossSlotError), "Redis Cluster is not supported."),
    ((redis.ConnectionError, redis.TimeoutError), "Check `url`, and that the server runs."),
)

pack: Callable[[Any], bytes] = hiredis.pack_command


def pairs(flat: list[Any]) -> dict[str, Any]:
    """A reply of alternating names and values."""
    return {name.decode(errors="replace"): value for name, value in zip(flat[::2], flat[1::2], strict=True)}


def refused(reply: Any) -> bool:
    return isinstance(reply, redis.ResponseError)


class Client:
    """Connects on first use.  Every failure is raised as Unavailable."""

    def __init__(self, settings: RedisSettings, folder: Path) -> None:
        self.settings, self.folder = settings, folder
        self.connection: Any = None
        self._denied: set[str] = set()  # sections of INFO; each attempt would be an entry in the server's ACL log

    def call(self, *commands: Command) -> list[Any]:
        """The replies to commands that are sent together."""
        return self._exchange([pack(command) for command in commands]) if commands else []

    def attempt(self, *commands: Command) -> list[Any]:
        """Like `call`, but the reply to a command that the server refuses is its error, which `refused` tells."""
        return self._exchange([pack(command) for command in commands], returns_errors=True) if commands else []

    def info(self, section: str) -> dict[str, str]:
        """A section of INFO.  It is empty where an ACL or a managed service denies it."""
        if section in self._denied:
            return {}
        (reply,) = self.attempt(("INFO", section))
        if refused(reply):
            self._denied.add(section)
            return {}
        lines = (line.partition(":") for line in reply.decode(errors="replace").splitlines())
        return {name: value for name, colon, value in lines if colon}

    def transaction(self, packed: list[bytes]) -> list[Any]:
        """The replies to packed commands, with no other client's command between them."""
        if len(packed) < 2:
            return self._exchange(packed) if packed else []
        replies: list[Any] = self._exchange([pack(("MULTI",)), *packed, pack(("EXEC",))])[-1]
        for reply in replies:
            if isinstance(reply, redis.RedisError):
                raise self.failure(reply)
        return replies

    def _exchange(self, packed: list[bytes], *, returns_errors: bool = False) -> list[Any]:
        try:
            self.connection = self.connection or self._connect()
            self.connection.send_packed_command([b"".join(packed)])
            read = self._reply_or_error if returns_errors else self.connection.read_response
            return [read() for _ in packed]
        except redis.RedisError as error:
            raise self.failure(error) from None

    def _reply_or_error(self) -> Any:
        try:
            return self.connection.read_response()
        except redis.ResponseError as error:
            return error

    def _connect(self) -> Any:
        settings = self.settings
        more: dict[str, Any] = {"socket_timeout": settings.timeout, "password": settings.password or None}
        if settings.url.lower().startswith("rediss:"):
            more["ssl_check_hostname"] = True  # off by default before redis-py 6
            more["ssl_ca_certs"] = str(self.folder / settings.ca_file) if settings.ca_file else None
        return redis.ConnectionPool.from_url(settings.url, protocol=2, **more).make_connection()

    def failure(self, error: redis.RedisError) -> Unavailable:
        self.close()  # replies may be unread
        advice = next((text for kind, text in ADVICE if isinstance(error, kind)), "")
        message = f"Redis at {without_secrets(self.settings.url)} failed: {str(error).rstrip('.')}. {advice}"
        return Unavailable(message.strip())

    def close(self) -> None:
        if self.connection is not None:
            self.connection.disconnect()
            self.connection = None
