"""Validation of HTTP listen addresses. It needs no optional package, so settings can be checked without one."""

from __future__ import annotations

from crdtsync.config import Config, is_loopback, split_address
from crdtsync.errors import ConfigError, InsecureAddress


def check_metrics(address: str, insecure: bool) -> None:
    """Reject a non-loopback metrics address unless `insecure` is set. Raises ConfigError or InsecureAddress."""
    if not is_loopback(split_address("metrics", address)[0]) and not insecure:
        raise InsecureAddress(
            f"metrics {address!r} is not a loopback address, and metrics are always plain HTTP.",
            hint="Listen on 127.0.0.1 or [::1], or allow plaintext with insecure=True or --insecure. "
            "If TLS is configured, peer and client connections still use it.",
        )


def check_http(address: str, config: Config, cert: str, key: str, insecure: bool) -> None:
    """Reject plain HTTP beyond loopback unless `insecure` is set. Raises ConfigError or InsecureAddress."""
    if bool(cert) != bool(key):
        raise ConfigError("http_cert and http_key must be set together.")
    if not (is_loopback(split_address("http", address)[0]) or cert or config.tls_cert or insecure):
        raise InsecureAddress(
            f"http {address!r} is not a loopback address, and traffic is not encrypted.",
            hint="Set tls_ca, tls_cert and tls_key (or http_cert and http_key), listen on 127.0.0.1 or [::1], or allow "
            "plaintext without a login with insecure=True or --insecure.",
        )
