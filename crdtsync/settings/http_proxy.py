"""The setting `connect_proxy`: an HTTP CONNECT proxy, with a user and password that no message may show."""

from __future__ import annotations

import base64
import re
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from crdtsync.errors import ConfigError

# The user and password end at the last "@", so they may contain one. Any other scheme is refused.
FORM = re.compile(
    r"(?:http://|(?!\w+://))(?:(?P<user>.*)@)?(?P<address>(?:[\w.-]+|\[[\w:.%]+\]|[0-9a-f]*::[0-9a-f:]*):\d{1,5})/?",
    re.ASCII | re.IGNORECASE,
)


class HttpProxy(NamedTuple):
    """Where a proxy is, and what a CONNECT request to it must carry."""

    address: str  # "host:port"
    header: str  # the Proxy-Authorization line, or "" without a user


def parse_proxy(setting: str) -> HttpProxy:
    """Parse "[http://][user:password@]host:port". As in a URL, %XX in the user or password is an escape.

    Raises ConfigError, which does not quote the setting: any part of a malformed one may be the password.
    """
    found = FORM.fullmatch(setting)
    if found is None:
        hint = 'Write it as "host:port", or "user:password@host:port". The only scheme is http://.'
        raise ConfigError("connect_proxy is not the address of an HTTP proxy.", hint=hint)
    if not found["user"]:
        return HttpProxy(found["address"], "")
    user, _, password = found["user"].encode(errors="surrogateescape").partition(b":")
    credentials = base64.b64encode(unquote_to_bytes(user + b":" + password)).decode()
    return HttpProxy(found["address"], f"Proxy-Authorization: Basic {credentials}")


def without_password(address: str) -> str:
    """Return an address for a message, with "***" in place of its user and password."""
    _, at, rest = address.rpartition("@")
    return f"***@{rest}" if at else address
