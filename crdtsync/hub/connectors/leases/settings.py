"""Checks the table `[hub.leases]`, and makes the coordinator that it describes."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from urllib.parse import urlsplit

from msgspec.structs import replace

from crdtsync.errors import ConfigError
from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.connectors.leases.api import Api, urls_of
from crdtsync.hub.connectors.leases.coordinator import Coordinator
from crdtsync.hub.connectors.leases.etcd import WITHOUT_GATEWAY, Etcd
from crdtsync.hub.connectors.leases.kubernetes import Kubernetes
from crdtsync.hub.spec import HubConfig, Leases, Settings
from crdtsync.hub.store.state import short_digest

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
DNS_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
ONLY_FOR = {"user": "etcd", "password": "etcd", "namespace": "kubernetes", "token_file": "kubernetes"}
SECONDS_MIN = 1
TIMEOUT_SHARE = 0.25  # of `failover_after`, for a request.  That leaves time to try another URL


def mistakes(hub: Settings) -> Iterator[tuple[tuple[str, ...], str]]:
    """(keys within `[hub]`, message) for each that shows without a connection."""
    leases = hub.leases
    if hub.coordination == "majority":
        if leases != Leases():
            yield ("leases",), '[hub.leases] needs coordination = "etcd" or "kubernetes" in [hub].'
        return
    if hub.failover_after < SECONDS_MIN:
        yield ("failover_after",), f"A lease lasts `failover_after`, which must be at least {SECONDS_MIN} s."
    if hub.coordination == "etcd" and not urls_of(leases):
        yield ("coordination",), 'Name the members of etcd in [hub.leases], as in url = ["https://etcd-1:2379"].'
    if hub.coordination == "kubernetes" and urls_of(leases) and not leases.namespace:
        yield ("leases", "url"), "With a `url`, set `namespace` too."
    for key, product in ONLY_FOR.items():
        if getattr(leases, key) and hub.coordination != product:
            yield ("leases", key), f'`{key}` is for coordination = "{product}". Remove it.'
    yield from ((("leases", key), message) for key, message in _wrong_values(leases))


def _wrong_values(leases: Leases) -> Iterator[tuple[str, str]]:
    for key, value in (("name", leases.name), ("namespace", leases.namespace or "default")):
        if not DNS_LABEL.fullmatch(value):
            yield key, f"`{key}` takes up to 63 lower-case letters and digits, with - between them."
    for one, other in (("cert_file", "key_file"), ("user", "password")):
        if bool(getattr(leases, one)) != bool(getattr(leases, other)):
            yield one if getattr(leases, one) else other, f"Set both `{one}` and `{other}`."
    for url in urls_of(leases):
        try:
            check_url("url", url, insecure=leases.insecure)
            if "@" in urlsplit(url).netloc:
                raise ValueError("`url` takes no credentials. Use the other keys of [hub.leases]")
        except ValueError as error:
            yield "url", f"{error}."


def coordinator_for(config: HubConfig) -> Coordinator:
    """It is not connected yet.  Raises ConfigError."""
    settings, seconds = config.hub.leases, config.hub.failover_after
    scope = short_digest(config.hub.bucket)[:8]  # the hubs of different buckets have roles of their own
    if config.hub.coordination == "etcd":
        api = Api("etcd", settings, config.folder, seconds * TIMEOUT_SHARE, WITHOUT_GATEWAY)
        return Etcd(api, settings, scope, seconds)
    if not urls_of(settings):  # with a `url`, the pod's token must not be sent there
        try:
            settings = in_pod(settings, os.environ, SERVICE_ACCOUNT)
        except ValueError as error:
            raise ConfigError(f"{config.where('hub', 'coordination')}: {error}", changed="") from None
    api = Api("Kubernetes", settings, config.folder, seconds * TIMEOUT_SHARE)
    return Kubernetes(api, settings, config.folder, scope, seconds)


def in_pod(settings: Leases, environment: Mapping[str, str], account: Path) -> Leases:
    """The settings, completed from a pod's variables and the folder of its service account.  Raises ValueError."""
    host, port = environment.get("KUBERNETES_SERVICE_HOST"), environment.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        raise ValueError("This is not a pod. Set `url`, `namespace`, `ca_file` and `token_file` in [hub.leases].")
    try:
        namespace = settings.namespace or (account / "namespace").read_text().strip()
    except OSError:
        raise ValueError(
            f"The pod has no service account in {account}. Set automountServiceAccountToken, or hub.leases=true in "
            "the Helm chart."
        ) from None
    return replace(
        settings,
        url=f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}",
        namespace=namespace,
        ca_file=settings.ca_file or str(account / "ca.crt"),
        token_file=settings.token_file or str(account / "token"),
    )
