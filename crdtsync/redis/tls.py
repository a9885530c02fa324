"""The server's side of one TLS connection. It does no I/O."""

from __future__ import annotations

import ssl
from contextlib import suppress
from typing import Any

from crdtsync.redis.limits import READ_BYTES


class Tls:
    """Its methods raise ssl.SSLError, after which the connection cannot go on."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._state = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self.is_established = False
        self.has_ended = False  # the client has said that it sends no more

    @property
    def certificate(self) -> dict[str, Any] | None:
        """The client's verified certificate, once the connection is established."""
        return self._state.getpeercert()

    def decrypt(self, data: bytes) -> bytes:
        """Take bytes from the client, and return the plaintext that they complete. Then send `take_output()`."""
        self._incoming.write(data)
        parts = []
        try:
            if not self.is_established:
                self._state.do_handshake()
                self.is_established = True
            while not self.has_ended:
                parts.append(self._state.read(READ_BYTES))
                self.has_ended = not parts[-1]
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.has_ended = True
        return b"".join(parts)

    def take_output(self) -> bytes:
        """Return what TLS itself has to send, such as its part of the handshake, or an alert after an error."""
        return self._outgoing.read()

    def encrypt(self, data: bytes) -> bytes:
        parts, at = [], 0
        while at < len(data):  # in parts, since the buffer of OpenSSL never shrinks
            at += self._state.write(data[at : at + READ_BYTES])
            parts.append(self._outgoing.read())
        return b"".join(parts)

    def end(self) -> bytes:
        """Return the bytes that tell the client that nothing follows."""
        with suppress(ssl.SSLError):  # it would go on to wait for the client's
            self._state.unwrap()
        return self._outgoing.read()
