"""Where traces go, from `[hub.tracing]` and the standard OTEL_* variables.  The hub file takes precedence."""

from __future__ import annotations

import os
from typing import NamedTuple
from urllib.parse import urlsplit

from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.spec import Tracing
from crdtsync.support.extras import install_advice

PATH = "/v1/traces"
# By protocol: the package of its exporter, and the default endpoint.
PROTOCOLS = {
    "http/protobuf": ("opentelemetry-exporter-otlp-proto-http", "http://localhost:4318"),
    "grpc": ("opentelemetry-exporter-otlp-proto-grpc", "http://localhost:4317"),
}


class Destination(NamedTuple):
    protocol: str
    url: str


def destination(tracing: Tracing | None) -> Destination | None:
    """None if tracing is off.  Raises ValueError with a message for the user."""
    exporter = _variable("OTEL_TRACES_EXPORTER").lower() or "otlp"
    if tracing is None or exporter == "none" or _variable("OTEL_SDK_DISABLED").lower() == "true":
        return None
    if "otlp" not in map(str.strip, exporter.split(",")):
        raise ValueError(f"OTEL_TRACES_EXPORTER is {exporter!r}, but the hub exports only OTLP. Use otlp or none.")
    protocol = tracing.protocol or _otlp("PROTOCOL")[1] or "http/protobuf"
    if protocol not in PROTOCOLS:
        raise ValueError(f"{_otlp('PROTOCOL')[0]} is {protocol!r}. Use http/protobuf or grpc.")
    from importlib import metadata  # slow to load, and most hubs do not trace

    package, default = PROTOCOLS[protocol]
    try:
        metadata.version(package)
    except metadata.PackageNotFoundError:
        raise ValueError(f"Tracing needs the package {package}. {install_advice('otel')}") from None
    name, url = ("endpoint", tracing.endpoint) if tracing.endpoint else _otlp("ENDPOINT")
    url = url or default
    if protocol == "grpc" and "://" not in url:
        url = ("http://" if _otlp("INSECURE")[1].lower() == "true" else "https://") + url
    try:
        check_url(name, url, insecure=tracing.insecure)
    except ValueError as error:
        raise ValueError(f"{error}{' in [hub.tracing]' * str(error).endswith('true')}.") from None
    if "@" in urlsplit(url).netloc or urlsplit(url).query:  # the exporter logs its URL
        raise ValueError(f"`{name}` must not have credentials or a query. Put them in OTEL_EXPORTER_OTLP_HEADERS.")
    if protocol != "grpc" and "_TRACES_" not in name:
        url = url.rstrip("/").removesuffix(PATH) + PATH
    return Destination(protocol, url)


def _variable(name: str) -> str:
    return os.environ.get(name, "").strip()


def _otlp(option: str) -> tuple[str, str]:
    """The name and value of an exporter's variable: the one for traces if it is set, else the general one."""
    name = f"OTEL_EXPORTER_OTLP_TRACES_{option}"
    name = name if _variable(name) else f"OTEL_EXPORTER_OTLP_{option}"
    return name, _variable(name)
