"""Validation of HTTP listen addresses. It needs no optional package, so settings can be checked without one."""

from __future__ import annotations

from crdtsync.config import is_loopback, split_address
from crdtsync.errors import InsecureAddress


def check_metrics(address: str, insecure: bool) -> None:
    """Refuse metrics beyond loopback unless plaintext is allowed by name.  Raises ConfigError, InsecureAddress."""
    if not is_loopback(split_address("metrics", address)[0]) and not insecure:
        raise InsecureAddress(
            f"metrics {address!r} is not a loopback address, and metrics are always plain HTTP.",
            hint="Answer on 127.0.0.1 or [::1], or allow plaintext by name: insecure=True, --insecure. "
            "With TLS files nodes and programs have TLS all the same.",
        )
