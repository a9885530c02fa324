"""Validation of HTTP listen addresses. It needs no optional package, so settings can be checked without one."""

from __future__ import annotations

from crdtsync.config import is_loopback, split_address
from crdtsync.errors import InsecureAddress


def check_metrics(address: str, insecure: bool) -> None:
    """Reject a non-loopback metrics address unless `insecure` is set. Raises ConfigError or InsecureAddress."""
    if not is_loopback(split_address("metrics", address)[0]) and not insecure:
        raise InsecureAddress(
            f"metrics {address!r} is not a loopback address, and metrics are always plain HTTP.",
            hint="Listen on 127.0.0.1 or [::1], or allow plaintext with insecure=True or --insecure. "
            "If TLS is configured, peer and client connections still use it.",
        )
