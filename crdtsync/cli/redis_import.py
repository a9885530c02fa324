"""`crdtsync import redis://HOST`: connects to Redis and to the node's listener, and reports what was copied."""

from __future__ import annotations

import os
import re
from contextlib import closing
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import click

from crdtsync.cli.options import Remote
from crdtsync.cli.output import say
from crdtsync.cli.progress import Progress
from crdtsync.daemon.escape import safe
from crdtsync.errors import InvalidValue, Misuse
from crdtsync.redis.importer import Endpoint, Importer

EVERY_INTERFACE = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}
SECONDS_MIN = 120  # to wait for a reply, since replacing a large key takes long


def run(remote: Remote, url: str, is_dry_run: bool) -> None:
    """Copy the database that the URL names, or all. Raises InvalidValue at the end if a key has met an error."""
    source, database = _source(url, remote.timeout)
    with closing(source), closing(_listener(remote)) as target:
        importer = Importer(source, target, database, is_dry_run)
        total = sum(importer.sizes.values())
        say(f"{source.title} has {total:,} keys to read.")
        try:
            with Progress("Importing", "Would import" if is_dry_run else "Imported", total) as progress:
                importer.run(progress.update)
        finally:
            for reason, omission in importer.left_out.items():
                names = ", ".join(omission.examples) + (
                    " and others" if omission.count > len(omission.examples) else ""
                )
                say(safe(f"Left out {omission.count:,} ({names}), because {reason.rstrip('.')}."))
    if importer.has_field_deadlines:
        say("Warning: some fields of hashes have deadlines of their own, which were left out.")
    if failed := sum(each.count for each in importer.left_out.values() if each.is_failure):
        hint = "Correct the errors above, and repeat the import."
        raise InvalidValue(f"{failed:,} of the keys met an error.", hint=hint, changed="The others were imported.")


def _source(url: str, timeout: float) -> tuple[Endpoint, int | None]:
    """No error quotes the URL, which may have a password."""
    try:
        parts = urlsplit(url)
        number = parse_qs(parts.query).get("db", [parts.path.removeprefix("/")])[0]
        if not parts.hostname or parts.fragment or not re.fullmatch(r"[0-9]*", number):
            raise ValueError
        title, password = f"Redis at {parts.hostname}:{parts.port or 6379}", os.environ.get("REDISCLI_AUTH")
        return Endpoint(title, url, password=password, socket_timeout=timeout), int(number) if number else None
    except (ValueError, TypeError):
        raise click.UsageError("The URL must have the form redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE].") from None


def _listener(remote: Remote) -> Endpoint:
    with remote.operator() as operator:
        status = operator.status()
    server = next((each for each in status["service"] if "redis_address" in each), None)
    if server is None:
        hint = "Start it with --redis HOST:PORT."
        raise Misuse(f"Node {status['node']} has no Redis listener that can take the keys.", hint=hint)
    (node,), (host, _, port) = remote.nodes, server["redis_address"].rpartition(":")
    is_local = node.startswith("unix:") or Path(node).is_dir()
    host = EVERY_INTERFACE.get(host, host) if is_local else node.rpartition(":")[0]
    given, has_tls = remote.security, server["encryption"] == "tls"
    options = {"password": given.get("token"), "socket_timeout": max(remote.timeout, SECONDS_MIN)}
    if has_tls:
        if "tls_ca" not in given:
            raise click.UsageError("The node's Redis listener uses TLS. Pass --tls-ca, --tls-cert and --tls-key.")
        options |= {"ssl_ca_certs": given["tls_ca"], "ssl_check_hostname": not is_local}
        options |= {"ssl_certfile": given.get("tls_cert"), "ssl_keyfile": given.get("tls_key")}
    url = f"{'rediss' if has_tls else 'redis'}://{host}:{port}"
    return Endpoint(f"The node's Redis listener at {host}:{port}", url, **options)
