"""Checks TLS files the way a node or client loads them."""

from __future__ import annotations

import ssl
import time
from collections.abc import Iterator
from pathlib import Path

from crdtsync.config import Config
from crdtsync.doctor.findings import ERROR, OK, WARNING, Finding, from_error
from crdtsync.errors import BadIdentity, CertificateError
from crdtsync.security.expiry import DAY, WARN_DAYS
from crdtsync.security.identity import EDGE, NODE
from crdtsync.security.keypair import Material, Paths, load
from crdtsync.security.validity import MALFORMED, validity_of
from crdtsync.support.portable.files import is_world_readable

CHECK = "certificate"
RENEW = "Renew it with `crdtsync tls renew FILE --ca DIR`, or replace the files. A node reloads them by itself."


def check_files(config: Config, for_node: bool) -> tuple[Material | None, list[Finding]]:
    """Return the loaded TLS files, or None if they are invalid, and the findings. TLS must be configured."""
    try:
        material = load(Paths(config.tls_ca, config.tls_cert, config.tls_key))
    except CertificateError as error:
        return None, [from_error(CHECK, error, RENEW)]
    identity = material.identity
    days = (min(material.not_after, material.ca_not_after) - time.time()) / DAY
    which = "certificate" if material.not_after <= material.ca_not_after else "CA"
    findings = [check_expiry(f"The {which} of {identity}", days)]
    role = EDGE if config.is_edge and not config.is_site else NODE
    if for_node and (identity.role != role or config.name not in ("", identity.name)):
        wanted = f"{role} {config.name!r}" if config.name else "an edge node" if config.is_edge else "a node"
        message = f"tls_cert: {config.tls_cert!r} is for {identity}, not for {wanted}."
        findings.append(Finding(ERROR, CHECK, message, f"Use this node's files from `crdtsync tls {role} NAME`."))
    if is_world_readable(config.tls_key):
        message = f"Every user of this machine can read the private key {config.tls_key}."
        findings.append(Finding(WARNING, "permissions", message, "Restrict it with chmod 600."))
    return material, findings


def check_https(cert: str, key: str) -> Iterator[Finding]:
    """Yield findings about the HTTP server's own certificate, which any CA may have issued."""
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(cert, key, password="")
        days = (validity_of(Path(cert).read_bytes()).end - time.time()) / DAY
    except OSError as error:
        message = f"http_cert {cert!r} and http_key {key!r} cannot be loaded: {error.strerror or error}."
        yield Finding(ERROR, CHECK, message, "Give a PEM certificate and its unencrypted private key.")
    except BadIdentity as error:
        yield Finding(WARNING, CHECK, f"http_cert {cert!r} {MALFORMED}, so its expiry is unknown.", error.hint)
    else:
        yield check_expiry(f"The HTTPS certificate {cert}", days, "Renew it, and restart the node.")


def check_expiry(subject: str, days: float, fix: str = RENEW) -> Finding:
    """Judge the days until a certificate expires, with the thresholds of a node's log."""
    if days <= 0:
        return Finding(ERROR, CHECK, f"{subject} expired {-days:,.1f} days ago.", fix)
    message = f"{subject} expires in {days:,.1f} days."
    if days > WARN_DAYS[1]:
        return Finding(OK, CHECK, message)
    return Finding(ERROR if days <= WARN_DAYS[0] else WARNING, CHECK, message, fix)
