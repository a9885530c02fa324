"""How long certificates last, and what to tell an operator when one is near its end."""

from __future__ import annotations

import math
import os
import shlex
import time
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from crdtsync.security.identity import ANY_NODE

if TYPE_CHECKING:
    from crdtsync.security.keypair import Material, Paths

DAY = 86_400.0  # seconds
AUTHORITY_DAYS, LEAF_DAYS = 3650, 365
SITE_DAYS = 36_500  # so it expires with its authority.  A site may be offline for any time, and its removal revokes it
SERVER_SPAN_MAX = 825 * DAY - 1  # Apple's systems refuse a server's certificate whose dates are further apart
WARN_DAYS = (7.0, 30.0)  # days before expiry at which the log warns; the status does so from the earlier one
# The status warns only in this last part of a lifetime.  Tools that rotate short-lived certificates act before it.
WARN_SHARE = 0.1
RENEW_DAYS = 60.0  # days before expiry from which a node renews its certificate, so that only a failure is a warning
AUTHORITY_CERT, AUTHORITY_KEY = "ca.crt", "ca.key"  # a node looks for the key in the folder of tls_ca


def authority_key(tls_ca: str) -> Path:
    """Return the place at which a node may have the key of its authority."""
    return Path(tls_ca).with_name(AUTHORITY_KEY)


def is_too_long(hosts: Iterable[str], start: float, end: float) -> bool:
    """Return whether a browser could open a host of a certificate, and Safari would refuse its lifetime."""
    return end - start > SERVER_SPAN_MAX and any(not host.endswith(ANY_NODE) for host in hosts)


def is_renewal_due(material: Material) -> bool:
    """Return whether a certificate is near its end, and its authority lasts longer.

    One that is too long for Safari is due as soon as a renewal would not bring its end forward.
    """
    now, end = time.time(), material.not_after
    days = LEAF_DAYS if is_too_long(material.hosts, material.not_before, end) else RENEW_DAYS
    return end - now < days * DAY and material.ca_not_after > max(end, now)


def is_near(end: float, start: float = -math.inf) -> bool:
    """Return whether the end of a certificate calls for a warning. The times are in seconds since 1970.

    With its `start`, a short-lived certificate is near its end only in the last WARN_SHARE of its lifetime.
    """
    return end - time.time() < min(max(WARN_DAYS) * DAY, (end - start) * WARN_SHARE)


def ending(end: float) -> str:
    """Return "expires on ..." or "expired on ...". The words do not change from day to day."""
    return time.strftime(f"{'expires' if end > time.time() else 'expired'} on %Y-%m-%d at %H:%M UTC", time.gmtime(end))


def renewal_advice(paths: Paths, file: str) -> str:
    """Return the step that renews `file`, which is one of the two certificate files in `paths`."""
    command, key = f"crdtsync tls renew {shlex.quote(file)} --ca", authority_key(paths.tls_ca)
    if Path(paths.tls_ca).name == AUTHORITY_CERT and os.path.exists(key):
        return f"Run: {command} {shlex.quote(str(key.parent))}"
    return (
        f"With the folder DIR that has the authority's {AUTHORITY_KEY}, run the following. If DIR is on another "
        f"machine, run it there on a copy of the file, and copy that back: {command} DIR"
    )
