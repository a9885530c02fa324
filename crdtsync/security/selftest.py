"""In-memory TLS handshakes, used to validate certificates as a peer would.

One handshake shows whether a key matches its certificate, whether a CA trusts it as a client or as a server, and which
names and dates it has.
"""

from __future__ import annotations

import contextlib
import ssl
from typing import Any

NO_CHECK_TIME = 0x200000  # OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which allows reading an expired certificate
ROUNDS = 10  # maximum flights of a handshake; three are usual
EXPIRED, NOT_YET_VALID, WRONG_PURPOSE = 10, 9, 26  # OpenSSL's X509_V_ERR_*
UNKNOWN_AUTHORITY = frozenset({2, 18, 19, 20, 21})


def client_context(authorities: str | None, verify: bool, flags: int = 0) -> ssl.SSLContext:
    """Return a client context. If `verify`, it checks the server against `authorities` (PEM), but not its name."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED if verify else ssl.CERT_NONE
    context.verify_flags |= ssl.VerifyFlags(flags)
    if authorities is not None:
        context.load_verify_locations(cadata=authorities)
    return context


def server_context(authorities: str | bytes | None, verify: bool, flags: int = 0) -> ssl.SSLContext:
    """Return a server context. If `verify`, it requires a client certificate signed by `authorities` (PEM or DER)."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_mode = ssl.CERT_REQUIRED if verify else ssl.CERT_NONE
    context.verify_flags |= ssl.VerifyFlags(flags)
    if authorities is not None:
        context.load_verify_locations(cadata=authorities)
    return context


def handshake(client: ssl.SSLContext, server: ssl.SSLContext, name: str | None = None) -> dict[str, dict[str, Any]]:
    """Run a handshake. Return {"client": ..., "server": ...} with the peer certificate that each side verified.

    Raises ssl.SSLCertVerificationError if either side distrusts the other, or another ssl.SSLError.
    """
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server, server_hostname=name),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    waiting = list(ends)
    for _ in range(ROUNDS):
        for end in list(waiting):
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
                waiting.remove(end)
        if not waiting:
            return {"client": ends[0].getpeercert() or {}, "server": ends[1].getpeercert() or {}}
    raise ssl.SSLError("the handshake did not complete")
